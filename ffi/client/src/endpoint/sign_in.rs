//! Exchanges an ID token or a local account for a Citius token, and renews that token before it expires.
//!
//! ```text
//!  file with an ID token ── TLS, checked against the cluster's authority ──▶ leader
//!  socket of a worker ── the worker sees the uid, and vouches for it ──────▶ leader
//! ```

use crate::config::Config;
use crate::endpoint::{Endpoint, read_text};
use crate::error::Error;
use citius_rpc::{Address, Backoff, Deadline, Dialer, Fault, Runtime as _, System, block_on, boxed};
use citius_wire::{
    ClientId, FrameBuffer, HELLO_FRAME_BYTES_MAX, KnownMasters, SIGN_IN_TOKEN, SignIn, SignedIn, Status, Target, Token,
};
use core::future::poll_fn;
use core::time::Duration;
use std::os::unix::fs::FileTypeExt as _;
use std::path::{Path, PathBuf};
use std::time::Instant;

/// A client signs in again after `1 / RENEWAL_FRACTION` of its token's lifetime, which leaves time for retries.
const RENEWAL_FRACTION: u32 = 4;
/// How often to check whether a renewal is due. One long timer would not do, because timers stop while a machine is
/// suspended.
pub(crate) const RENEWAL_CHECK_INTERVAL: Duration = Duration::from_secs(1);
const RETRY_INTERVAL: Duration = Duration::from_secs(5);

/// How a user without a Citius token proves their identity.
#[derive(Clone, Debug)]
pub enum Identity {
    /// An ID token of OpenID Connect, such as that of a service account of Kubernetes.
    IdToken {
        /// The file that contains the ID token. It is read again for each renewal.
        file: PathBuf,
        /// The file with the cluster's CA certificate, as `citius tls ca` prints it. The ID token is sent only to
        /// servers that this CA has certified.
        ca_file: PathBuf,
    },
    /// The path of a worker's `--sign-in-socket`. The worker identifies this process by its uid on that Unix socket.
    Socket(PathBuf),
}

/// How and when a token is replaced.
#[derive(Clone, Debug)]
pub(crate) struct Renewal {
    identity: Identity,
    due: Instant,
}

impl Identity {
    /// Returns the identity if `path` is a sign-in socket or contains an ID token. `None` means that the file should be
    /// read as a Citius token.
    pub(crate) fn of_token_file(path: &Path) -> Result<Option<Self>, Error> {
        let (Ok(file), Ok(metadata)) = (std::path::absolute(path), path.metadata()) else { return Ok(None) };
        if metadata.file_type().is_socket() {
            return Ok(Some(Self::Socket(file)));
        }
        // Inspect only regular files. A pipe can be read only once, and the caller still has to read it.
        if !metadata.is_file() || SignIn::with_id_token(&read_text(path).map_err(Error::about_token)?).is_none() {
            return Ok(None);
        }
        let ca_file = std::env::var_os("CITIUS_CA_FILE")
            .and_then(|ca_path| std::path::absolute(ca_path).ok())
            .ok_or_else(|| {
                let advice = "set CITIUS_CA_FILE to a file with the output of `citius tls ca`";
                let message =
                    format!("{} has an ID token, which is sent only to a known cluster: {advice}", path.display());
                Error::new(Status::InvalidArgument, message)
            })?;
        Ok(Some(Self::IdToken { file, ca_file }))
    }

    #[boxed]
    async fn sign_in(self, master: &str, config: &Config) -> Result<Endpoint, Error> {
        let started = System.lease_time();
        let signed_in = match &self {
            Self::IdToken { file, ca_file } => {
                let invalid = || Error::new(Status::Unauthenticated, format!("{} has no ID token", file.display()));
                let request = read_text(file).and_then(|text| SignIn::with_id_token(&text).ok_or_else(invalid));
                let request = request.map_err(Error::about_token)?;
                let mut dialer = config.dialer(SIGN_IN_TOKEN, ClientId([0; 16]));
                dialer.authorities = Some(read_text(ca_file)?.into_bytes());
                ask_leader(&dialer, master, &request, config.timeout).await?
            }
            Self::Socket(path) => {
                let path = path.to_string_lossy();
                let asked = Deadline::after(config.timeout).limit(ask_worker(&path)).await;
                asked.map_err(|fault| Error::from_fault(fault, &path))?
            }
        };
        let token = Token::from_hex(signed_in.token.expose());
        let token = token.ok_or_else(|| Error::new(Status::Protocol, "the reply to a sign-in has no token"))?;
        let due = started + Duration::from_millis(signed_in.lifetime_ms) / RENEWAL_FRACTION;
        let master = if master.is_empty() { signed_in.masters } else { master.to_owned() };
        Ok(Endpoint { master, token, renewal: Some(Renewal { identity: self, due }), masters_file: None })
    }
}

impl Endpoint {
    /// Signs in, blocking until done. Clients that use the returned endpoint renew their token for as long as the
    /// identity is valid. With a socket identity, `master` may be empty.
    ///
    /// # Errors
    /// `Unauthenticated` if the identity is not that of a user, or the server is not trusted; `Unavailable` or
    /// `TimedOut` if no leader answers; as [`Endpoint::token_from_file`] for files.
    pub fn sign_in(master: &str, identity: Identity) -> Result<Self, Error> {
        block_on(identity.sign_in(master, &Config { interface: "", ..Config::default() }))
    }

    /// Lets a server pass a client's sign-in request on to the leader. `self` must have the cluster's token.
    ///
    /// # Errors
    /// As [`Endpoint::sign_in`].
    #[boxed]
    pub async fn forward_sign_in(&self, request: &SignIn, config: &Config) -> Result<SignedIn, Error> {
        let dialer = config.dialer(self.token.clone(), ClientId([0; 16]));
        ask_leader(&dialer, &self.master, request, config.timeout).await
    }

    /// Signs in again if the renewal is due. After a failure the old token is kept, because it may still be valid. If
    /// it has expired, later calls report the error.
    #[boxed]
    pub(crate) async fn renew(&mut self, config: &Config) {
        if let Some(renewal) = self.renewal.as_mut().filter(|renewal| renewal.due <= System.lease_time()) {
            match renewal.identity.clone().sign_in(&self.master, config).await {
                Ok(renewed) => *self = renewed,
                Err(_) => renewal.due = System.lease_time() + RETRY_INTERVAL,
            }
        }
    }
}

/// Sends a sign-in request to each master in turn, and repeats the round while they are electing a leader.
#[boxed]
async fn ask_leader(dialer: &Dialer, masters: &str, request: &SignIn, timeout: Duration) -> Result<SignedIn, Error> {
    let mut known = KnownMasters::new(masters);
    let deadline = Deadline::on(dialer.runtime, timeout);
    let mut backoff = Backoff::new(Duration::from_millis(50), RENEWAL_CHECK_INTERVAL);
    loop {
        let mut tried = Vec::new();
        let mut errors = Vec::new();
        while let Some(master) = known.next(&tried) {
            let asked = async {
                let mut channel = dialer.connect(&Address::Tcp(master.clone()), Target::SignIn, deadline).await?;
                known.learn(&master, channel.welcome_payload())?;
                Ok::<_, Fault>(deadline.limit(channel.call(request)).await)
            };
            match asked.await {
                Ok(Ok(signed_in)) => return Ok(SignedIn { masters: known.addresses().join(","), ..signed_in }),
                Ok(Err(Fault::Failed(refusal))) if refusal.status != Status::NotLeader => return Err(refusal.into()),
                Ok(Err(fault)) | Err(fault) => errors.push(Error::from_fault(fault, &master)),
            }
            tried.push(master);
        }
        if !known.is_admitted() || !backoff.pause(deadline).await {
            let telling = errors.into_iter().min_by_key(|error| error.status() == Status::Unavailable);
            return Err(telling.expect("at least one master is known"));
        }
    }
}

/// Signs in through a worker's socket. No request is sent: the worker answers each new connection with one frame.
async fn ask_worker(path: &str) -> Result<SignedIn, Fault> {
    let mut socket = System.connect(&Address::Unix(path.to_owned())).await.map_err(Fault::Refused)?;
    let mut input = FrameBuffer::new(HELLO_FRAME_BYTES_MAX);
    loop {
        if let Some((head, _)) = input.next_frame()? {
            return Ok(head.read_reply::<SignIn>()?);
        }
        match poll_fn(|context| socket.poll_receive(context, input.spare())).await? {
            0 => return Err(Fault::Broken(std::io::ErrorKind::UnexpectedEof.into())),
            count => input.filled(count),
        }
    }
}
