//! Runs `citius local` for a test.

use bytes::Bytes;
use citius_client::{AsyncClient, Config, Endpoint};
use citius_object_store::CitiusStore;
use futures::TryStreamExt as _;
use object_store::path::Path;
use object_store::{ObjectStore as _, ObjectStoreExt as _};
use std::path::PathBuf;
use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant};
use tempfile::TempDir;

pub(crate) const MIB: u64 = 1 << 20;
/// The time limit for the server's start, which is far more than it should need.
const START_TIMEOUT: Duration = Duration::from_secs(60);

/// A single-process cluster with a 256 MiB cache, and local directories mounted at `/data` and `/other`. It is killed
/// at the end of the test.
pub(crate) struct Server {
    child: Child,
    dir: TempDir,
}

/// `CITIUS_TEST_BIN`, or the binary that cargo has built together with these tests.
fn binary() -> PathBuf {
    std::env::var_os("CITIUS_TEST_BIN").map_or_else(|| citius_testbed::build_dir().join("citius"), PathBuf::from)
}

impl Server {
    pub(crate) fn start() -> Self {
        let dir = tempfile::tempdir().unwrap();
        let mut command = Command::new(binary());
        for name in ["CITIUS_HOME", "CITIUS_MASTER", "CITIUS_TOKEN_FILE", "CITIUS_LOG"] {
            command.env_remove(name);
        }
        command.args(["local", "--keep-memory=0", "--memory=256MiB", "--shards=1"]);
        command.args(["--listen", "--data-listen", "--http-listen"].map(|option| format!("{option}=127.0.0.1:0")));
        for name in ["data", "other"] {
            std::fs::create_dir(dir.path().join(name)).unwrap();
            command.arg(format!("--mount=/{name}={}", dir.path().join(name).display()));
        }
        command.arg("--home").arg(dir.path().join("home"));
        let log = std::fs::File::create(dir.path().join("log")).unwrap();
        let child = command.stdin(Stdio::null()).stdout(Stdio::null()).stderr(log).spawn().unwrap();
        let mut server = Self { child, dir };
        let deadline = Instant::now() + START_TIMEOUT;
        while !server.dir.path().join("home/endpoint").exists() {
            let exited = server.child.try_wait().unwrap();
            assert!(exited.is_none() && Instant::now() < deadline, "citius is not ready: {exited:?}");
            std::thread::sleep(Duration::from_millis(5));
        }
        server
    }

    /// A store with the root `/data`, on a new client.
    pub(crate) async fn store(&self) -> CitiusStore {
        self.store_with(Config::default()).await
    }

    pub(crate) async fn store_with(&self, config: Config) -> CitiusStore {
        let endpoint = Endpoint::from_home(&self.dir.path().join("home")).unwrap();
        CitiusStore::new(AsyncClient::connect(endpoint, config).await.unwrap()).with_root(Path::from("data"))
    }

    /// Returns the path on the local disk of the file that Citius shows as `/data/NAME`.
    pub(crate) fn stored(&self, name: &str) -> PathBuf {
        self.dir.path().join("data").join(name)
    }

    /// Writes a file directly to the under-store, with `bytes` padded by zeros to `length`. Then waits briefly, because
    /// Citius does not cache a file within 20 ms of its last change.
    pub(crate) fn put_cold(&self, name: &str, bytes: &[u8], length: u64) -> Path {
        std::fs::write(self.stored(name), bytes).unwrap();
        std::fs::File::options().write(true).open(self.stored(name)).unwrap().set_len(length).unwrap();
        std::thread::sleep(Duration::from_millis(50));
        Path::from(name)
    }
}

impl Drop for Server {
    fn drop(&mut self) {
        let _ = self.child.kill();
        let _ = self.child.wait();
        if std::thread::panicking() {
            eprintln!(
                "--- log of citius\n{}",
                std::fs::read_to_string(self.dir.path().join("log")).unwrap_or_default()
            );
        }
    }
}

/// Generates pseudo-random test data, so that a read from a wrong offset is detected.
pub(crate) fn pattern(length: u64) -> Bytes {
    let period: Vec<u8> = (0..65_521_u32).map(|index| (index.wrapping_mul(2_654_435_761) >> 24) as u8).collect();
    Bytes::from(period.repeat(length as usize / period.len() + 1)).slice(..length as usize)
}

pub(crate) async fn content(store: &CitiusStore, location: &str) -> Bytes {
    store.get(&Path::from(location)).await.unwrap().bytes().await.unwrap()
}

/// The locations of all objects, sorted.
pub(crate) async fn locations(store: &CitiusStore) -> Vec<String> {
    let mut all: Vec<_> = store.list(None).map_ok(|meta| meta.location.to_string()).try_collect().await.unwrap();
    all.sort();
    all
}
