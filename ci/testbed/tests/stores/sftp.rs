//! SSH logins on a real server: passwords in both forms, agents, encrypted key files and default key files, and the
//! error messages of each.

use std::{
    fs,
    os::unix::fs::PermissionsExt,
    path::{Path, PathBuf},
    process::{Child, Command, Stdio},
    sync::{
        Arc,
        atomic::{AtomicUsize, Ordering},
    },
    time::{Duration, Instant},
};

use bytes::Bytes;
use citius_testbed::{
    is_subprocess, open, run_in_subprocess,
    servers::{LoginMethod, Sftp},
};
use citius_understore::{Condition, Error, FileId, MountSpec, StorePath};
use tempfile::TempDir;
use tokio::{
    io::{AsyncReadExt, AsyncWriteExt},
    net::{TcpListener, TcpStream},
    runtime::Runtime,
    time::sleep,
};

use crate::logged::CapturedLog;

const TIMEOUT: Duration = Duration::from_secs(60);

/// A mount without login options.
fn mount_without_credentials(server: &Sftp) -> MountSpec {
    let uri = format!("sftp://{}@{}{}", server.user(), server.address(), server.folder().display());
    MountSpec::new(uri).option("sftp_known_hosts", server.known_hosts().display().to_string())
}

/// Writes a file through a new mount.
async fn check_mount(way: &str, spec: &MountSpec) {
    let store = open(spec).unwrap();
    store.check().await.unwrap_or_else(|error| panic!("{way}: {error}"));
    let mut staged = store.stage(&StorePath::parse(way).unwrap(), FileId([1; 16]), None).await.unwrap();
    staged.write(Bytes::from(way.to_owned())).await.unwrap();
    staged.publish(&Condition::Any).await.unwrap();
}

/// Whether the file arrived on the server.
fn has_file(server: &Sftp, way: &str) -> bool {
    fs::read(server.folder().join(way)).is_ok_and(|content| content == way.as_bytes())
}

/// The error message of a rejected login.
async fn login_error(spec: &MountSpec) -> String {
    let error = open(spec).unwrap().check().await.unwrap_err();
    assert!(matches!(error, Error::WrongKeys { .. }), "{error:?}");
    error.to_string()
}

async fn check_password_login(login: LoginMethod, takes: &str) {
    let log = CapturedLog::of_process();
    let server = Sftp::start_with(login).await.unwrap();
    check_mount("password", &mount_without_credentials(&server).option("sftp_password", server.password())).await;
    assert!(has_file(&server, "password"));
    let words = login_error(&mount_without_credentials(&server).option("sftp_password", "not-the-password")).await;
    assert!(words.contains("root tried the password; the server accepts") && words.contains(takes), "{words}");
    assert!(words.contains("sftp_password") && !words.contains("not-the-password"), "{words}");
    // After a rejected key, the password is tried.
    let both = mount_without_credentials(&server).option("sftp_key_file", server.key_file().display().to_string());
    check_mount("both", &both.clone().option("sftp_password", server.password())).await;
    let words = login_error(&both).await;
    assert!(words.contains("root tried a key") && words.contains("sftp_key_file"), "{words}");
    let text = log.text();
    assert!(!text.contains(server.password()) && !text.contains("not-the-password"), "{text}");
    server.stop().unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn password_login() {
    check_password_login(LoginMethod::Password, "password").await;
}

/// With PAM, servers ask for the password interactively and reject the password method.
#[tokio::test(flavor = "multi_thread")]
async fn keyboard_interactive_login() {
    check_password_login(LoginMethod::KeyboardInteractive, "keyboard-interactive").await;
}

/// The new content would run with the rights of the user that the mount logs in as.
#[tokio::test(flavor = "multi_thread")]
async fn a_replaced_file_keeps_its_mode_without_setuid() {
    let server = Sftp::start().await.unwrap();
    let file = server.folder().join("program");
    fs::write(&file, "old").unwrap();
    fs::set_permissions(&file, fs::Permissions::from_mode(0o6710)).unwrap();
    let spec = mount_without_credentials(&server).option("sftp_key_file", server.key_file().display().to_string());
    check_mount("program", &spec).await;
    assert!(has_file(&server, "program"));
    assert_eq!(fs::metadata(&file).unwrap().permissions().mode() & 0o7777, 0o710);
    server.stop().unwrap();
}

/// `~` is the home folder on the server, whatever `HOME` is in this process.
#[tokio::test(flavor = "multi_thread")]
async fn tilde_is_the_home_of_the_server_user() {
    let server = Sftp::start().await.unwrap();
    let users = fs::read_to_string("/etc/passwd").unwrap();
    let user = users.lines().find(|line| line.split(':').next() == Some(server.user())).unwrap();
    let folder = tempfile::tempdir_in(user.split(':').nth(5).unwrap()).unwrap();
    let name = folder.path().file_name().unwrap().to_str().unwrap();
    let uri = format!("sftp://{}@{}/~/{name}", server.user(), server.address());
    let spec = MountSpec { uri, ..mount_without_credentials(&server) }
        .option("sftp_key_file", server.key_file().display().to_string());
    check_mount("at-home", &spec).await;
    assert_eq!(fs::read(folder.path().join("at-home")).unwrap(), b"at-home");
    server.stop().unwrap();
}

/// Runs a command such as `ssh-keygen` without a terminal.
fn run(command: &mut Command) {
    let output = command.stdin(Stdio::null()).output().unwrap();
    assert!(output.status.success(), "{command:?}: {}", String::from_utf8_lossy(&output.stderr));
}

fn make_key(file: &Path, kind: &str, passphrase: &str) {
    run(Command::new("ssh-keygen").args(["-q", "-t", kind, "-N", passphrase, "-f"]).arg(file));
}

/// Adds the key to the server's authorized keys.
fn authorize_key(server: &Sftp, key: &Path) {
    let known = server.key_file().with_extension("pub");
    let more = fs::read_to_string(key.with_extension("pub")).unwrap();
    fs::write(&known, fs::read_to_string(&known).unwrap() + &more).unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn encrypted_key_file_needs_its_passphrase() {
    let server = Sftp::start().await.unwrap();
    let folder = tempfile::tempdir().unwrap();
    let file = folder.path().join("encrypted");
    make_key(&file, "ed25519", "the-passphrase");
    authorize_key(&server, &file);
    let spec = mount_without_credentials(&server).option("sftp_key_file", file.display().to_string());
    check_mount("passphrase", &spec.clone().option("sftp_key_passphrase", "the-passphrase")).await;
    assert!(has_file(&server, "passphrase"));
    let invalid = |spec: &MountSpec| match open(spec).err().unwrap() {
        error @ Error::InvalidOption { .. } => error.to_string(),
        other => panic!("{other:?}"),
    };
    let words = invalid(&spec);
    assert!(words.contains("is encrypted; set sftp_key_passphrase"), "{words}");
    let words = invalid(&spec.option("sftp_key_passphrase", "another-one"));
    assert!(words.contains("sftp_key_passphrase does not open it") && !words.contains("another-one"), "{words}");
    for kind in ["ecdsa", "rsa"] {
        let file = folder.path().join(kind);
        make_key(&file, kind, "");
        authorize_key(&server, &file);
        let spec = mount_without_credentials(&server).option("sftp_key_file", file.display().to_string());
        match kind {
            "rsa" => {
                let words = invalid(&spec);
                assert!(words.contains("is an RSA key") && words.contains("agent"), "{words}");
            }
            _ => check_mount(kind, &spec).await,
        }
    }
    server.stop().unwrap();
}

/// Regression: a mount kept the key that it had read first, so the next connection after a key rotation was rejected.
#[tokio::test(flavor = "multi_thread")]
async fn replaced_key_file_is_used_by_the_next_connection() {
    let mut server = Sftp::start().await.unwrap();
    let folder = tempfile::tempdir().unwrap();
    let file = folder.path().join("key");
    let next = folder.path().join("next");
    make_key(&file, "ed25519", "");
    authorize_key(&server, &file);
    let store = open(&mount_without_credentials(&server).option("sftp_key_file", file.display().to_string())).unwrap();
    store.check().await.unwrap();
    make_key(&next, "ed25519", "");
    fs::copy(next.with_extension("pub"), server.key_file().with_extension("pub")).unwrap();
    fs::rename(&next, &file).unwrap();
    server.restart().await.unwrap();
    store.check().await.unwrap();
    server.stop().unwrap();
}

/// A mount through a proxy that limits each connection to this rate. The connection that transfers the byte with number
/// `last_byte` stalls after it.
async fn mount_through_slow_proxy(server: &Sftp, bytes_per_second: usize, last_byte: usize) -> MountSpec {
    const STEPS_PER_SECOND: usize = 20;
    let passed = Arc::new(AtomicUsize::new(0));
    let listener = TcpListener::bind(("127.0.0.1", 0)).await.unwrap();
    let address = server.address();
    let port = listener.local_addr().unwrap().port();
    tokio::spawn(async move {
        while let Ok((client, _)) = listener.accept().await {
            let (mut requests, mut answered) = client.into_split();
            let (mut answers, mut asks) = TcpStream::connect(&address).await.unwrap().into_split();
            let passed = Arc::clone(&passed);
            tokio::spawn(async move { tokio::io::copy(&mut answers, &mut answered).await });
            tokio::spawn(async move {
                let mut step = vec![0; bytes_per_second / STEPS_PER_SECOND];
                while let Ok(len @ 1..) = requests.read(&mut step).await {
                    let before = passed.fetch_add(len, Ordering::Relaxed);
                    if (before..before + len).contains(&last_byte) {
                        std::future::pending::<()>().await;
                    }
                    asks.write_all(&step[..len]).await?;
                    sleep(Duration::from_secs_f64(len as f64 / bytes_per_second as f64)).await;
                }
                Ok::<_, std::io::Error>(())
            });
        }
    });
    let with_proxy_port = |text: String| text.replace(&server.port().to_string(), &port.to_string());
    let known_hosts = server.known_hosts().with_extension(port.to_string());
    fs::write(&known_hosts, with_proxy_port(fs::read_to_string(server.known_hosts()).unwrap())).unwrap();
    MountSpec::new(with_proxy_port(mount_without_credentials(server).uri))
        .option("sftp_known_hosts", known_hosts.display().to_string())
        .option("sftp_key_file", server.key_file().display().to_string())
}

/// Regression: each request had a timeout of half a minute, which included the time that it waited behind requests of
/// other files.
#[tokio::test(flavor = "multi_thread")]
async fn concurrent_writes_share_a_slow_connection() {
    const FILES: u8 = 9;
    const LEN: usize = 4 << 20;
    let server = Sftp::start().await.unwrap();
    let store = open(&mount_through_slow_proxy(&server, 1 << 20, usize::MAX).await).unwrap();
    let writes = (0..FILES).map(async |file| {
        let name = StorePath::parse(&format!("slow-{file}")).unwrap();
        let mut staged = store.stage(&name, FileId([file; 16]), None).await.unwrap();
        staged.write(Bytes::from(vec![file; LEN])).await.unwrap();
        staged.publish(&Condition::Any).await.unwrap();
    });
    // A stat in between does not wait for the writes.
    let look = async {
        sleep(Duration::from_secs(2)).await;
        store.stat(&StorePath::root()).await.unwrap();
        Instant::now()
    };
    let (looked, _) = tokio::join!(look, futures::future::join_all(writes));
    assert!(looked.elapsed() > Duration::from_secs(10), "stat waited for the writes");
    for file in 0..FILES {
        assert!(fs::read(server.folder().join(format!("slow-{file}"))).unwrap() == vec![file; LEN], "{file}");
    }
    server.stop().unwrap();
}

/// The client gives up long before TCP does, which takes a quarter of an hour. The next write opens a new connection.
#[tokio::test(flavor = "multi_thread")]
async fn stalled_connection_is_abandoned() {
    const LEN: usize = 64 << 20;
    let server = Sftp::start().await.unwrap();
    let store = open(&mount_through_slow_proxy(&server, 64 << 20, LEN / 4).await).unwrap();
    let began = Instant::now();
    let write = async |name: &str, file_id: FileId| {
        let mut staged = store.stage(&StorePath::parse(name).unwrap(), file_id, None).await?;
        staged.write(Bytes::from(vec![7; LEN])).await?;
        staged.publish(&Condition::Any).await
    };
    let error = write("lost", FileId([1; 16])).await.unwrap_err();
    assert!(matches!(error, Error::Unreachable { .. }), "{error:?}");
    write("next", FileId([2; 16])).await.unwrap();
    assert!(began.elapsed() < 2 * TIMEOUT, "{:?}", began.elapsed());
    assert!(!server.folder().join("lost").exists());
    server.stop().unwrap();
}

/// An SSH agent for this test.
struct Agent {
    process: Child,
    folder: TempDir,
}

impl Agent {
    fn start() -> Self {
        let folder = tempfile::tempdir().unwrap();
        let mut command = Command::new("ssh-agent");
        command.args(["-D", "-a"]).arg(folder.path().join("socket")).stdin(Stdio::null()).stdout(Stdio::null());
        let agent = Self { process: command.spawn().unwrap(), folder };
        let began = Instant::now();
        while !agent.socket().exists() {
            assert!(began.elapsed() < TIMEOUT, "the agent did not create its socket");
            std::thread::sleep(Duration::from_millis(20));
        }
        agent
    }

    fn socket(&self) -> PathBuf {
        self.folder.path().join("socket")
    }

    fn add(&self, key: &Path) {
        run(Command::new("ssh-add").arg("-q").arg(key).env("SSH_AUTH_SOCK", self.socket()));
    }
}

impl Drop for Agent {
    fn drop(&mut self) {
        let _ = self.process.kill();
        let _ = self.process.wait();
    }
}

/// Runs the mount in a subprocess. It must work if `expected` begins with "works"; otherwise its error must contain
/// `expected`.
struct SubprocessMount<'a> {
    server: &'a Sftp,
    test: &'a str,
    home: &'a Path,
}

impl SubprocessMount<'_> {
    fn run(&self, socket: &Path, expected: &str) {
        let variables = [
            ("HOME", self.home.display().to_string()),
            ("SSH_AUTH_SOCK", socket.display().to_string()),
            ("TEST_URI", mount_without_credentials(self.server).uri),
            ("TEST_EXPECTED", expected.to_owned()),
        ];
        run_in_subprocess(self.test, &variables);
    }

    /// The subprocess: a mount with nothing but its URI.
    fn try_mount() {
        let subprocess = |name: &str| std::env::var(name).unwrap();
        let spec = MountSpec::new(subprocess("TEST_URI"));
        let expected = subprocess("TEST_EXPECTED");
        Runtime::new().unwrap().block_on(async {
            if expected.starts_with("works") {
                return check_mount(&expected, &spec).await;
            }
            let words = login_error(&spec).await;
            assert!(words.contains(&expected), "{words} has no {expected}");
        });
    }
}

/// A home folder whose `known_hosts` contains the server.
fn home_with_known_hosts(server: &Sftp) -> TempDir {
    let home = tempfile::tempdir().unwrap();
    fs::create_dir(home.path().join(".ssh")).unwrap();
    fs::copy(server.known_hosts(), home.path().join(".ssh/known_hosts")).unwrap();
    home
}

#[test]
fn agent_login() {
    const THIS: &str = "sftp::agent_login";
    if is_subprocess(THIS) {
        return SubprocessMount::try_mount();
    }
    let server = Runtime::new().unwrap().block_on(Sftp::start()).unwrap();
    let home = home_with_known_hosts(&server);
    let subprocess = SubprocessMount { server: &server, test: THIS, home: home.path() };
    let keys = tempfile::tempdir().unwrap();
    let [stranger, rsa] = ["stranger", "rsa"].map(|name| keys.path().join(name));
    make_key(&stranger, "ed25519", "");
    make_key(&rsa, "rsa", "");

    let agent = Agent::start();
    subprocess.run(&agent.socket(), &format!("root tried the agent at {}, which has no key", agent.socket().display()));
    agent.add(&stranger);
    subprocess.run(&agent.socket(), "root tried the agent's keys (1)");
    agent.add(&server.key_file());
    subprocess.run(&agent.socket(), "works by the second key");
    assert!(has_file(&server, "works by the second key"));

    // RSA keys work with an agent, because the agent signs.
    let agent = Agent::start();
    agent.add(&rsa);
    authorize_key(&server, &rsa);
    subprocess.run(&agent.socket(), "works by RSA");
    let socket = agent.socket();
    drop(agent);
    subprocess.run(&socket, &format!("root tried the agent at {}, which fails: ", socket.display()));
    server.stop().unwrap();
}

#[test]
fn default_key_login() {
    const THIS: &str = "sftp::default_key_login";
    if is_subprocess(THIS) {
        return SubprocessMount::try_mount();
    }
    let server = Runtime::new().unwrap().block_on(Sftp::start()).unwrap();
    let home = home_with_known_hosts(&server);
    let subprocess = SubprocessMount { server: &server, test: THIS, home: home.path() };
    // No agent listens there. The agent is not asked if a key file works.
    let socket = home.path().join("no-agent");
    let key = home.path().join(".ssh/id_ecdsa");
    make_key(&key, "ecdsa", "");
    subprocess.run(&socket, "root tried a key, the agent at");
    authorize_key(&server, &key);
    subprocess.run(&socket, "works by its own key");
    assert!(has_file(&server, "works by its own key"));
    server.stop().unwrap();
}
