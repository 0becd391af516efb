//! Runs `citius local` for a test, and connects to it through the library.

use citius::*;
use citius_testbed::servers::Ports;
use core::ffi::{CStr, c_int};
use core::ptr::null_mut;
use std::ffi::CString;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant};
use tempfile::TempDir;

/// Timeout for the start: far more than it needs on any machine.
const TIMEOUT: Duration = Duration::from_secs(60);

/// A cluster in one process, with a folder mounted at `/data`. It is killed at the end of the test.
pub(crate) struct Server {
    child: Child,
    dir: TempDir,
    /// No other test gets them, also after the server was killed.
    _ports: Ports<2>,
}

impl Server {
    pub(crate) fn start() -> Self {
        let dir = tempfile::tempdir().unwrap();
        std::fs::create_dir(dir.path().join("folder")).unwrap();
        let mut command = Command::new(citius_testbed::build_dir().join("citius"));
        for name in ["CITIUS_HOME", "CITIUS_MASTER", "CITIUS_TOKEN_FILE", "CITIUS_LOG"] {
            command.env_remove(name);
        }
        let mount = format!("/data={}", dir.path().join("folder").display());
        let ports = Ports::take().unwrap();
        let child = command
            .args([
                "local",
                "--keep-memory=0",
                &format!("--listen=127.0.0.1:{}", ports[0]),
                &format!("--data-listen=127.0.0.1:{}", ports[1]),
                "--http-listen=127.0.0.1:0",
                "--memory",
                "256MiB",
                "--shards",
                "1",
                "--mount",
                &mount,
                "--home",
            ])
            .arg(dir.path().join("home"))
            .stdin(Stdio::null())
            .stdout(Stdio::null())
            .stderr(std::fs::File::create(dir.path().join("log")).unwrap())
            .spawn()
            .unwrap();
        let mut server = Self { child, dir, _ports: ports };
        let deadline = Instant::now() + TIMEOUT;
        while !server.home().join("endpoint").exists() {
            let exited = server.child.try_wait().unwrap();
            assert!(
                exited.is_none() && Instant::now() < deadline,
                "citius is not ready, {exited:?}:\n{}",
                server.log()
            );
            std::thread::sleep(Duration::from_millis(5));
        }
        server
    }

    pub(crate) fn home(&self) -> PathBuf {
        self.dir.path().join("home")
    }

    /// A folder for the test's own files.
    pub(crate) fn scratch(&self) -> &Path {
        self.dir.path()
    }

    /// The file of the mounted folder that is `/data/NAME` in Citius.
    pub(crate) fn stored(&self, name: &str) -> PathBuf {
        self.dir.path().join("folder").join(name)
    }

    fn log(&self) -> String {
        std::fs::read_to_string(self.dir.path().join("log")).unwrap_or_default()
    }

    pub(crate) fn kill(&mut self) {
        self.child.kill().unwrap();
        self.child.wait().unwrap();
    }

    pub(crate) fn connect(&self) -> *mut CitiusClient {
        self.connect_within(0)
    }

    /// Connects with a time limit for calls, in milliseconds.
    pub(crate) fn connect_within(&self, timeout_ms: u32) -> *mut CitiusClient {
        let master = std::fs::read_to_string(self.home().join("endpoint")).unwrap();
        let connected = connect(&self.home(), master.trim(), &self.home().join("token"), timeout_ms);
        connected.unwrap_or_else(|errno| panic!("{errno}: {}", last_error()))
    }
}

/// Connects with all options given, so that the environment of the developer does not matter. Returns the client or the
/// errno number.
pub(crate) fn connect(
    home: &Path,
    master: &str,
    token_file: &Path,
    timeout_ms: u32,
) -> Result<*mut CitiusClient, c_int> {
    let home = text(home.to_str().unwrap());
    let master = text(master);
    let token_file = text(token_file.to_str().unwrap());
    let options = CitiusConnectOptions {
        struct_size: size_of::<CitiusConnectOptions>(),
        home: home.as_ptr(),
        master: master.as_ptr(),
        token_file: token_file.as_ptr(),
        timeout_ms,
        transfer_timeout_ms: timeout_ms,
    };
    let mut client = null_mut();
    match c!(citius_connect(&raw const options, &raw mut client)) {
        0 => Ok(client),
        result => Err(-result),
    }
}

impl Drop for Server {
    fn drop(&mut self) {
        let _ = self.child.kill();
        let _ = self.child.wait();
        if std::thread::panicking() {
            eprintln!("--- log of citius\n{}", self.log());
        }
    }
}

/// Writes a file of an under-store as another program would, and waits until Citius may cache it: a file that was
/// changed within the last 20 ms is read, but not kept in memory.
pub(crate) fn put(path: &Path, bytes: impl AsRef<[u8]>) {
    std::fs::write(path, bytes).unwrap();
    let changed = std::fs::metadata(path).unwrap().modified().unwrap();
    while changed.elapsed().unwrap_or_default() < Duration::from_millis(50) {
        std::thread::sleep(Duration::from_millis(5));
    }
}

pub(crate) fn text(text: &str) -> CString {
    CString::new(text).unwrap()
}

pub(crate) fn last_error() -> String {
    c!(CStr::from_ptr(citius_last_error())).to_str().unwrap().to_owned()
}

pub(crate) fn open(client: *const CitiusClient, path: &str) -> *mut CitiusFile {
    let mut file = null_mut();
    assert_eq!(c!(citius_open(client, text(path).as_ptr(), &raw mut file)), 0, "{}", last_error());
    file
}

/// Reads one range, and returns the bytes or the errno number.
pub(crate) fn pread(file: *const CitiusFile, length: usize, offset: u64) -> Result<Vec<u8>, i64> {
    let mut buffer = vec![0; length];
    let count = c!(citius_pread(file, buffer.as_mut_ptr().cast(), length, offset));
    buffer.truncate(usize::try_from(count).map_err(|_| -count)?);
    Ok(buffer)
}

/// Bytes that differ from those at any other offset nearby.
pub(crate) fn pattern(length: usize) -> Vec<u8> {
    (0..length as u32).flat_map(|i| i.wrapping_mul(2_654_435_761).to_le_bytes()).take(length).collect()
}
