//! OpenSSH's SFTP server with one user, who logs in with a key or a password.

use std::{
    io::{self, Write},
    path::PathBuf,
    process::{Command, Stdio},
};

use tempfile::TempDir;

use super::{
    install::{Installed, install},
    ports::Ports,
    server::{Processes, Server},
    server_process::{Isolation, ServerProcess},
    setup,
};

/// The login method that the server accepts.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum LoginMethod {
    /// Public key.
    Key,
    /// Password.
    Password,
    /// Keyboard-interactive: PAM asks for the password. Most servers that accept passwords use this method.
    KeyboardInteractive,
}

/// A running OpenSSH with one folder. Needs root.
///
/// OpenSSH uses the users of the machine, so root logs in. Key and password are valid only for this server: it runs in
/// its own mount namespace, where other files define root's password and the PAM rules.
#[derive(Debug)]
pub struct Sftp {
    process: ServerProcess,
    folder: TempDir,
    installed: Installed,
    ports: Ports<1>,
    password: String,
}

impl Sftp {
    /// Starts the server with new keys.
    ///
    /// # Errors
    /// If it cannot be installed or does not become ready. The error shows the end of its log.
    pub async fn start() -> io::Result<Self> {
        Self::start_with(LoginMethod::Key).await
    }

    /// Starts a server that accepts only this login method.
    ///
    /// # Errors
    /// As [`Sftp::start`].
    pub async fn start_with(login: LoginMethod) -> io::Result<Self> {
        let installed = install("sftp").await?;
        let folder = setup::temp_folder("sftp")?;
        let ports = Ports::take()?;
        let password = setup::random_key()?;
        configure(&folder, ports[0], login, &password)?;
        let process = launch(&folder)?;
        let mut sftp = Self { process, folder, installed, ports, password };
        sftp.wait().await?;
        Ok(sftp)
    }

    /// Host and port.
    pub fn address(&self) -> String {
        format!("127.0.0.1:{}", self.ports[0])
    }

    /// The port.
    pub fn port(&self) -> u16 {
        self.ports[0]
    }

    /// The user who logs in.
    pub fn user(&self) -> &'static str {
        "root"
    }

    /// The file with the user's private key.
    pub fn key_file(&self) -> PathBuf {
        self.folder.path().join("user_key")
    }

    /// The password, for servers that accept one.
    pub fn password(&self) -> &str {
        &self.password
    }

    /// The file with the server's public key, in the format of `known_hosts`.
    pub fn known_hosts(&self) -> PathBuf {
        self.folder.path().join("known_hosts")
    }

    /// The absolute path of the test folder on the server.
    pub fn folder(&self) -> PathBuf {
        served_of(&self.folder)
    }

    /// The installed version.
    pub fn version(&self) -> &str {
        &self.installed.version
    }

    /// Kills the server with SIGKILL and starts it again with the same port, keys and data.
    ///
    /// # Errors
    /// As [`Sftp::start`].
    pub async fn restart(&mut self) -> io::Result<()> {
        self.process.kill();
        self.process = launch(&self.folder)?;
        self.wait().await
    }

    /// Stops the server.
    ///
    /// # Errors
    /// If one of its processes is still running.
    pub fn stop(mut self) -> io::Result<()> {
        self.process.stop()
    }

    async fn wait(&mut self) -> io::Result<()> {
        let address = self.address();
        self.process.wait_until_ready(async || tokio::net::TcpStream::connect(&address).await.map(drop)).await
    }
}

impl Server for Sftp {
    fn processes(&self) -> Processes<'_> {
        Processes(vec![&self.process])
    }
}

fn served_of(folder: &TempDir) -> PathBuf {
    folder.path().join("served")
}

fn configure(folder: &TempDir, port: u16, login: LoginMethod, password: &str) -> io::Result<()> {
    std::fs::create_dir(served_of(folder))?;
    for key in ["host_key", "user_key"] {
        let mut command = Command::new("ssh-keygen");
        let status = command.args(["-q", "-t", "ed25519", "-N", "", "-f"]).arg(folder.path().join(key)).status()?;
        if !status.success() {
            return Err(io::Error::other(format!("ssh-keygen ended with {status}")));
        }
    }
    let host_key = std::fs::read_to_string(folder.path().join("host_key.pub"))?;
    std::fs::write(folder.path().join("known_hosts"), format!("[127.0.0.1]:{port} {host_key}"))?;
    std::fs::write(folder.path().join("shadow"), format!("root:{}:20000:0:99999:7:::\n", password_hash(password)?))?;
    std::fs::write(folder.path().join("pam"), "auth required pam_unix.so\naccount required pam_unix.so\n")?;
    let folder = folder.path().display();
    let answer = |is_taken| if is_taken { "yes" } else { "no" };
    let [key, word, dialogue] =
        [LoginMethod::Key, LoginMethod::Password, LoginMethod::KeyboardInteractive].map(|way| answer(way == login));
    let exchanges = if login == LoginMethod::Password { "diffie-hellman-group16-sha512" } else { "curve25519-sha256" };
    // StrictModes would reject the permissions of the parent folders, which are outside our control.
    let conf = format!(
        "ListenAddress 127.0.0.1\nPort {port}\nHostKey {folder}/host_key\nPidFile none\nKexAlgorithms {exchanges}\n\
         AuthorizedKeysFile {folder}/user_key.pub\nStrictModes no\nPermitRootLogin yes\n\
         PubkeyAuthentication {key}\nPasswordAuthentication {word}\n\
         KbdInteractiveAuthentication {dialogue}\nUsePAM {dialogue}\n\
         Subsystem sftp internal-sftp\nForceCommand internal-sftp\n"
    );
    std::fs::write(format!("{folder}/sshd.conf"), conf)
}

/// The password's hash for `/etc/shadow`.
fn password_hash(password: &str) -> io::Result<String> {
    let mut command = Command::new("openssl");
    let mut openssl = command.args(["passwd", "-6", "-stdin"]).stdin(Stdio::piped()).stdout(Stdio::piped()).spawn()?;
    // Closes standard input at once: `openssl` reads to its end.
    openssl.stdin.take().map_or(Ok(()), |mut stdin| stdin.write_all(password.as_bytes()))?;
    let output = openssl.wait_with_output()?;
    if !output.status.success() {
        return Err(io::Error::other(format!("openssl ended with {}", output.status)));
    }
    Ok(String::from_utf8_lossy(&output.stdout).trim().to_owned())
}

fn launch(folder: &TempDir) -> io::Result<ServerProcess> {
    // Service managers create /run/sshd at boot, but none runs here.
    const SCRIPT: &str = r#"mount -t tmpfs -o size=1m tmpfs /run && mkdir -m 0755 /run/sshd && \
        mount --bind "$0/shadow" /etc/shadow && mount --bind "$0/pam" /etc/pam.d/sshd && \
        exec "$(command -v sshd)" -D -e -f "$0/sshd.conf""#;
    let mut command = Command::new("sh");
    command.args(["-c", SCRIPT]).arg(folder.path());
    ServerProcess::start(folder.path(), "sshd", Isolation::PROCESSES, &command)
}
