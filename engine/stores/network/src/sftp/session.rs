//! One connection: checks the host key, logs in, and starts SFTP.

use std::{
    borrow::Cow,
    path::{Path, PathBuf},
    sync::Arc,
    time::Duration,
};

use russh::{
    MethodKind, MethodSet,
    client::{self, AuthResult, Handle, KeyboardInteractiveAuthResponse},
    kex,
    keys::{
        Algorithm, HashAlg, PrivateKeyWithHashAlg, PublicKeyOrCertificate,
        agent::{AgentIdentity, client::AgentClient},
    },
};
use russh_sftp::{
    client::{Config, RawSftpSession, error::Error as SftpError, rawsession::Limits},
    extensions,
    protocol::{Packet, StatusCode},
};
use rustix::net::sockopt::set_tcp_user_timeout;
use tokio::net::TcpStream;

use super::{
    keys::KeyFiles,
    known_hosts::{HostKeys, Verdict},
};
use crate::tree::{ADVICE_UNREACHABLE, change_timeout};
use citius_understore::{Error, Result, Secret, shell_word, time_to_send};

/// Advice if the login fails.
const ADVICE_WRONG_CREDENTIALS: &str =
    "check the user in the URI, sftp_key_file and sftp_password, or the keys of the agent";
/// Rounds of a keyboard-interactive login. A password needs one round, and servers may add some without a question.
const PROMPT_ROUNDS_MAX: usize = 4;

/// Time limit of the login after the connection is open.
const LOGIN_TIMEOUT: Duration = Duration::from_secs(20);
/// The number of bytes that may be queued on the connection ahead of a request, because several files may be written
/// concurrently. The SFTP client's timeout is derived from this. That timeout is only a fallback: callers have their
/// own, and keepalives detect a dead server earlier.
const QUEUED_BYTES_MAX: u64 = 64 << 20;
/// Interval of keepalive requests to a silent server, and how many may stay unanswered.
const KEEPALIVE_INTERVAL: Duration = Duration::from_secs(15);
const KEEPALIVES_UNANSWERED_MAX: usize = 2;
/// TCP user timeout in milliseconds: the time for which the server may accept no data. Keepalives cannot be sent while
/// the send buffer is full.
const SEND_TIMEOUT_MS: u32 = 45_000;
/// The SSH receive window.
const WINDOW_BYTES: u32 = 8 << 20;
/// The largest SSH packet that the protocol allows.
const PACKET_BYTES: u32 = 65_535;
/// Bytes of one read or write if the server reports no limit. Every server must support this size.
const TRANSFER_BYTES_DEFAULT: u32 = 32 << 10;
/// Upper bound for the limits of the server, so that an answer fits into a packet of the client.
const TRANSFER_BYTES_MAX: u32 = 255 << 10;
pub(super) const POSIX_RENAME: &str = "posix-rename@openssh.com";
pub(super) const COPY_DATA: &str = "copy-data";

/// The server, the user and the credentials.
pub(super) struct Target {
    pub(super) host: String,
    pub(super) port: u16,
    pub(super) user: String,
    pub(super) known_hosts: PathBuf,
    pub(super) keys: Arc<KeyFiles>,
    pub(super) password: Option<Secret>,
    /// The socket of the SSH agent.
    pub(super) agent: Option<PathBuf>,
    /// The name of the server in errors.
    pub(super) endpoint: String,
    /// The name of the mount in errors.
    pub(super) uri: String,
    pub(super) connect_timeout: Duration,
    pub(super) request_timeout: Duration,
}

/// An open connection.
pub(super) struct Session {
    pub(super) sftp: RawSftpSession,
    ssh: Handle<HostVerifier>,
    pub(super) read_bytes: u32,
    pub(super) write_bytes: u32,
    pub(super) extensions: Extensions,
}

/// The extensions that a server supports.
#[derive(Debug, Clone, Copy, Default)]
pub(super) struct Extensions {
    /// Whether a rename can replace an existing file.
    pub(super) has_posix_rename: bool,
    /// Whether files can be synced to disk.
    pub(super) has_fsync: bool,
    /// Whether the server can copy from one open file to another.
    pub(super) has_copy_data: bool,
}

impl Session {
    /// Sends a request of an extension that is answered by a status.
    pub(super) async fn extended(&self, request: &str, data: Vec<u8>) -> Result<(), SftpError> {
        match self.sftp.extended(request, data).await? {
            Packet::Status(status) if status.status_code == StatusCode::Ok => Ok(()),
            Packet::Status(status) => Err(SftpError::Status(status)),
            _ => Err(SftpError::UnexpectedPacket),
        }
    }

    /// Whether the connection is closed.
    pub(super) fn is_closed(&self) -> bool {
        self.ssh.is_closed()
    }

    /// Connects, checks the host key, logs in, and starts SFTP.
    pub(super) async fn open(target: &Arc<Target>) -> Result<Self> {
        let timed_out = |_| target.unreachable(format!("no connection within {:?}", target.connect_timeout));
        let address = (target.host.as_str(), target.port);
        let stream =
            tokio::time::timeout(target.connect_timeout, TcpStream::connect(address)).await.map_err(timed_out)?;
        let stream = stream.map_err(|error| target.unreachable(error.to_string()))?;
        // Disable Nagle's algorithm, because requests are small and their senders wait for the answers.
        stream.set_nodelay(true).map_err(|error| target.unreachable(error.to_string()))?;
        // A request that was given up must not be delivered after the socket is closed.
        stream.set_zero_linger().map_err(|error| target.unreachable(error.to_string()))?;
        set_tcp_user_timeout(&stream, SEND_TIMEOUT_MS).map_err(|error| target.unreachable(error.to_string()))?;
        let timed_out = |_| target.unreachable(format!("no login within {} s", LOGIN_TIMEOUT.as_secs()));
        tokio::time::timeout(LOGIN_TIMEOUT, Self::begin(target, stream)).await.map_err(timed_out)?
    }

    async fn begin(target: &Arc<Target>, stream: TcpStream) -> Result<Self> {
        let mut config = client::Config::default();
        config.window_size = WINDOW_BYTES;
        config.maximum_packet_size = PACKET_BYTES;
        config.keepalive_interval = Some(KEEPALIVE_INTERVAL);
        config.keepalive_max = KEEPALIVES_UNANSWERED_MAX;
        config.preferred.key = target.host_key_algorithms(&config.preferred.key);
        // Some hardened servers offer nothing but these.
        config.preferred.kex.to_mut().extend([kex::DH_G16_SHA512, kex::DH_G18_SHA512]);
        let host = HostVerifier { target: Arc::clone(target) };
        let mut ssh = client::connect_stream(Arc::new(config), stream, host).await.map_err(|error| error.0)?;
        target.log_in(&mut ssh).await?;
        let failed = |error: russh::Error| target.unreachable(error.to_string());
        let channel = ssh.channel_open_session().await.map_err(failed)?;
        channel.request_subsystem(true, "sftp").await.map_err(failed)?;
        let request_timeout = change_timeout(target.request_timeout) + time_to_send(QUEUED_BYTES_MAX);
        let config = Config { request_timeout_secs: request_timeout.as_secs(), ..Config::default() };
        let mut sftp = RawSftpSession::new_with_config(channel.into_stream(), config);
        let failed =
            |error: SftpError| target.unreachable(format!("it does not offer SFTP to {}: {error}", target.user));
        let version = sftp.init().await.map_err(failed)?;
        let has = |extension: &str| version.extensions.contains_key(extension);
        let mut read_bytes = TRANSFER_BYTES_DEFAULT;
        let mut write_bytes = TRANSFER_BYTES_DEFAULT;
        if has(extensions::LIMITS) {
            let limits = Limits::from(sftp.limits().await.map_err(failed)?);
            let bytes = |limit: Option<u64>| {
                limit.map_or(TRANSFER_BYTES_DEFAULT, |limit| limit.min(u64::from(TRANSFER_BYTES_MAX)) as u32)
            };
            (read_bytes, write_bytes) = (bytes(limits.read_len), bytes(limits.write_len));
            sftp.set_limits(limits);
        }
        let extensions = Extensions {
            has_posix_rename: has(POSIX_RENAME),
            has_fsync: has(extensions::FSYNC),
            has_copy_data: has(COPY_DATA),
        };
        Ok(Self { sftp, ssh, read_bytes, write_bytes, extensions })
    }
}

impl Target {
    pub(super) fn unreachable(&self, reason: String) -> Error {
        Error::Unreachable { endpoint: self.endpoint.clone(), reason, advice: ADVICE_UNREACHABLE }
    }

    /// The key algorithms in order of preference: first those of the known keys of this host. Otherwise the server
    /// might present a key that is not in the file.
    fn host_key_algorithms(&self, usual: &[Algorithm]) -> Cow<'static, [Algorithm]> {
        let known = HostKeys::read(&self.known_hosts, &self.host, self.port);
        let is_known = |algorithm: &Algorithm| {
            known.as_ref().is_ok_and(|keys| keys.known().iter().any(|key| key.algorithm() == *algorithm))
        };
        let (first, rest): (Vec<_>, Vec<_>) = usual.iter().cloned().partition(is_known);
        first.into_iter().chain(rest).collect()
    }

    /// Checks the host key against the known hosts.
    fn check_host(&self, shown: &PublicKeyOrCertificate) -> Result<()> {
        let refused = |reason: String| Error::InvalidOption {
            uri: self.uri.clone(),
            option: super::connect::KNOWN_HOSTS.to_owned(),
            reason,
        };
        let file = self.known_hosts.display();
        let PublicKeyOrCertificate::PublicKey { key, .. } = shown else {
            return Err(refused(
                "the server presents a certificate, but only plain host keys are supported".to_owned(),
            ));
        };
        let fingerprint = key.fingerprint(HashAlg::Sha256);
        let known = HostKeys::read(&self.known_hosts, &self.host, self.port);
        match known.map(|known| known.check(key)) {
            Ok(Verdict::Known) => Ok(()),
            Ok(Verdict::Revoked) => Err(refused(format!(
                "{} presents the key {fingerprint}, which is marked as revoked in {file}",
                self.endpoint
            ))),
            Ok(Verdict::Unknown) => Err(refused(format!(
                "{} presents the key {fingerprint}, which is not in {file}; if it is the right one, add it: \
                 `ssh-keyscan -p {} {} >> {}`",
                self.endpoint,
                shell_word(&self.port),
                shell_word(&self.host),
                shell_word(&file)
            ))),
            Ok(Verdict::Changed) => Err(refused(format!(
                "{} presents the key {fingerprint}, but {file} has another key for it: it may be another server",
                self.endpoint
            ))),
            Err(error) => Err(refused(format!("{file} cannot be read: {error}"))),
        }
    }

    /// Logs in with the key files, the agent, or the password, in this order.
    async fn log_in(&self, ssh: &mut Handle<HostVerifier>) -> Result<()> {
        let mut tried = Vec::new();
        let failed = |error: russh::Error| self.unreachable(error.to_string());
        let files = Arc::clone(&self.keys);
        let keys = tokio::task::spawn_blocking(move || files.keys()).await;
        for key in keys.map_err(|error| self.unreachable(error.to_string()))? {
            let key = PrivateKeyWithHashAlg::new(key, None);
            tried.push("a key".to_owned());
            if ssh.authenticate_publickey(&self.user, key).await.map_err(failed)?.success() {
                return Ok(());
            }
        }
        if let Some(socket) = &self.agent {
            match self.log_in_with_agent(ssh, socket).await {
                Ok(()) => return Ok(()),
                Err(reason) => tried.push(reason),
            }
        }
        let mut accepted = String::new();
        if let Some(password) = &self.password {
            tried.push("the password".to_owned());
            match self.log_in_with_password(ssh, password).await.map_err(failed)? {
                None => return Ok(()),
                Some(methods) => {
                    let methods: Vec<&str> = methods.iter().map(Into::into).collect();
                    accepted = format!("; the server accepts {}", methods.join(", "));
                }
            }
        }
        let reason = match tried.as_slice() {
            [] => "no key and no password is available; set sftp_key_file or sftp_password".to_owned(),
            tried => format!("{} tried {}{accepted}", self.user, tried.join(", ")),
        };
        Err(Error::WrongKeys { endpoint: self.endpoint.clone(), reason, advice: ADVICE_WRONG_CREDENTIALS })
    }

    /// Logs in with the password, directly or as the answer to a keyboard-interactive prompt. Returns the methods that
    /// the server accepts instead if it refuses.
    async fn log_in_with_password(
        &self,
        ssh: &mut Handle<HostVerifier>,
        password: &Secret,
    ) -> Result<Option<MethodSet>, russh::Error> {
        let remaining = match ssh.authenticate_password(&self.user, password.expose()).await? {
            AuthResult::Success => return Ok(None),
            // The password was correct, but the server requires a second factor, which a mount cannot provide.
            AuthResult::Failure { remaining_methods, partial_success: true } => return Ok(Some(remaining_methods)),
            AuthResult::Failure { remaining_methods, .. } => remaining_methods,
        };
        if remaining.contains(&MethodKind::Password) || !remaining.contains(&MethodKind::KeyboardInteractive) {
            return Ok(Some(remaining));
        }
        let mut says = ssh.authenticate_keyboard_interactive_start(&self.user, None).await?;
        for _ in 0..PROMPT_ROUNDS_MAX {
            let answers = match says {
                KeyboardInteractiveAuthResponse::Success => return Ok(None),
                KeyboardInteractiveAuthResponse::Failure { remaining_methods, .. } => {
                    return Ok(Some(remaining_methods));
                }
                // Any other prompt, such as one for a one-time code, cannot be answered.
                KeyboardInteractiveAuthResponse::InfoRequest { prompts, .. } => match prompts.as_slice() {
                    [] => Vec::new(),
                    [only] if !only.echo => vec![password.expose().to_owned()],
                    _ => return Ok(Some(remaining)),
                },
            };
            says = ssh.authenticate_keyboard_interactive_respond(answers).await?;
        }
        Ok(Some(remaining))
    }

    /// Logs in with the keys of the SSH agent. On failure, returns a phrase for the error message that lists all failed
    /// login methods.
    async fn log_in_with_agent(&self, ssh: &mut Handle<HostVerifier>, socket: &Path) -> Result<(), String> {
        let failed = |error: russh::keys::Error| format!("the agent at {}, which fails: {error}", socket.display());
        let mut agent = AgentClient::connect_uds(socket).await.map_err(failed)?;
        let identities = agent.request_identities().await.map_err(failed)?;
        let mut keys = 0;
        for identity in identities {
            let AgentIdentity::PublicKey { key, .. } = identity else { continue };
            keys += 1;
            let hash = if key.algorithm().is_rsa() { Some(HashAlg::Sha512) } else { None };
            match ssh.authenticate_publickey_with(&self.user, key, hash, &mut agent).await {
                Ok(answer) if answer.success() => return Ok(()),
                Ok(_) => {}
                // For example, the owner did not confirm the use of this key. Others may work.
                Err(error) => tracing::warn!(%error, "the SSH agent did not sign with one of its keys"),
            }
        }
        Err(match keys {
            0 => format!("the agent at {}, which has no key", socket.display()),
            keys => format!("the agent's keys ({keys})"),
        })
    }
}

/// Checks the host key during the handshake.
struct HostVerifier {
    target: Arc<Target>,
}

/// Carries an [`Error`] through `russh`, which requires a type that it can convert its own errors to.
#[derive(Debug)]
struct HostError(Error);

impl From<russh::Error> for HostError {
    fn from(error: russh::Error) -> Self {
        Self(Error::Unreachable {
            endpoint: "the SFTP server".into(),
            reason: error.to_string(),
            advice: ADVICE_UNREACHABLE,
        })
    }
}

impl client::Handler for HostVerifier {
    type Error = HostError;

    async fn check_server_key(&mut self, shown: &PublicKeyOrCertificate) -> Result<bool, HostError> {
        self.target.check_host(shown).map(|()| true).map_err(HostError)
    }
}
