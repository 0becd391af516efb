//! Pauses and kills real servers during a mixed workload. No read may return wrong bytes. Acknowledged writes must be
//! complete. All others must be complete or absent after `settle`. Errors must name their path or server, and retries
//! must stay within their budget.
//!
//! Servers that keep acknowledged data in memory cannot be killed: of Ceph only the gateway is killed, except on
//! Bluestore, and Azurite, which writes its state every few seconds, is only paused.

use std::{
    io,
    sync::{
        Arc, Mutex,
        atomic::{AtomicU64, Ordering::Relaxed},
    },
    time::{Duration, Instant},
};

use bytes::Bytes;
use citius_testbed::servers::{CephFs, Dialect, Minio, Sftp, Swift, Webdav};
use citius_testbed::{
    open,
    servers::{Azurite, CephGateway, CephStore, Emulator, Gluster, Hdfs, SeaweedFs, Server},
};
use citius_understore::{Condition, Error, FileId, MountSpec, Settled, StagedRecord, StorePath, UnderStore};
use futures::StreamExt;
use tokio::task::JoinSet;

/// Size of the file that is read all the time, and of a write with several parts.
const KNOWN_BYTES: usize = 12 << 20;
const LARGE_BYTES: usize = (9 << 20) + 4321;
const SMALL_BYTES: usize = 70_001;
/// Completed operations before and after a fault.
const STEPS: u64 = 25;
/// Files that are verified at the same time. Hundreds would overload a server that has a single process.
const VERIFICATIONS_MAX: usize = 16;
/// Time limit for one round, including the restart of the server.
const ROUND_TIMEOUT: Duration = Duration::from_secs(240);
const PAUSE_TIME: Duration = Duration::from_secs(3);
/// The retry budget (`traffic/retry.rs`): its capacity, and what each request and each second adds.
const RETRIES_HELD: f64 = 100.0;
const RETRIES_PER_REQUEST: f64 = 0.2;
const RETRIES_PER_SECOND: f64 = 1.0;

/// A server that can be restarted.
trait RestartableServer: Server + Sized {
    fn kill_and_restart(&mut self) -> impl Future<Output = io::Result<()>>;
    fn shut_down(self) -> io::Result<()>;
}

macro_rules! restartable {
    ($($system:ty),+ $(,)?) => {
        $(impl RestartableServer for $system {
            fn kill_and_restart(&mut self) -> impl Future<Output = io::Result<()>> {
                self.restart()
            }

            fn shut_down(self) -> io::Result<()> {
                self.stop()
            }
        })+
    };
}

restartable!(SeaweedFs, Emulator, CephGateway, Azurite, Hdfs, Gluster);
restartable!(CephFs, Minio, Swift, Webdav, Sftp);

fn path(text: &str) -> StorePath {
    StorePath::parse(text).unwrap()
}

/// Content that differs at every offset and for every seed.
fn body(len: usize, seed: u64) -> Bytes {
    citius_testbed::noise(len, seed).into()
}

/// A change that is verified after the workload.
#[derive(Debug)]
enum Written {
    Acknowledged {
        name: String,
        len: usize,
        seed: u64,
    },
    Unknown {
        record: StagedRecord,
        len: usize,
        seed: u64,
    },
    /// A rename without a response: the file has the old name, the new one, or both.
    Renaming {
        from: String,
        to: String,
        len: usize,
        seed: u64,
    },
}

/// State that the tasks of a workload share.
struct Workload {
    store: Arc<dyn UnderStore>,
    /// The name of the server in error messages.
    endpoint: String,
    written: Mutex<Vec<Written>>,
    steps: AtomicU64,
    failures: AtomicU64,
    next: AtomicU64,
    /// The tasks end after this number of steps.
    steps_max: AtomicU64,
}

impl Workload {
    fn is_running(&self) -> bool {
        self.steps.load(Relaxed) < self.steps_max.load(Relaxed)
    }

    fn count_step(&self) {
        self.steps.fetch_add(1, Relaxed);
    }

    /// Checks the message and the kind of an error.
    async fn check_error(&self, name: &str, error: &Error) {
        let text = error.to_string();
        // File system stores name their temporary files by the write, not by the path.
        let is_of = [name, &self.endpoint, ".citius-staging/"].iter().any(|what| text.contains(what));
        assert!(is_of, "the error names neither the path nor the server: {text}");
        assert!(
            error.is_transient() || matches!(error, Error::StagedLost { .. } | Error::Conflict { .. }),
            "{error:?}"
        );
        self.failures.fetch_add(1, Relaxed);
        tokio::time::sleep(Duration::from_millis(50)).await;
    }

    async fn read(self: Arc<Self>, known: Bytes) {
        while self.is_running() {
            let number = self.next.fetch_add(1, Relaxed) as usize;
            let start = number.wrapping_mul(1_234_577) % (KNOWN_BYTES - 1);
            let end = KNOWN_BYTES.min(start + 1 + number.wrapping_mul(77_773) % (3 << 20));
            match self.get("known", start as u64..end as u64).await {
                Ok(bytes) => {
                    assert!(bytes == known[start..end], "wrong bytes at {start}..{end}");
                    self.count_step();
                }
                Err(error) => self.check_error("known", &error).await,
            }
        }
    }

    async fn get(&self, name: &str, range: std::ops::Range<u64>) -> Result<Vec<u8>, Error> {
        let stat = self.store.stat(&path(name)).await?;
        let mut bytes = Vec::new();
        let mut sink = |at: u64, part: &[u8]| {
            assert_eq!(at, range.start + bytes.len() as u64, "bytes must arrive in order and only once");
            bytes.extend_from_slice(part);
        };
        self.store.read(&path(name), &stat.token, range.clone(), &mut sink).await?;
        assert_eq!(bytes.len() as u64, range.end - range.start);
        Ok(bytes)
    }

    /// Writes new files, each with different content, and renames every third.
    async fn write(self: Arc<Self>, len: usize) {
        while self.is_running() {
            let seed = self.next.fetch_add(1, Relaxed);
            let name = format!("f{seed}");
            match self.put(&name, len, seed).await {
                Ok(()) if seed.is_multiple_of(3) => self.rename(name, len, seed).await,
                Ok(()) => self.record(Written::Acknowledged { name, len, seed }),
                Err((error, record)) => {
                    if let Some(record) = record {
                        self.record(Written::Unknown { record, len, seed });
                    }
                    self.check_error(&name, &error).await;
                }
            }
        }
    }

    fn record(&self, written: Written) {
        self.written.lock().unwrap().push(written);
        self.count_step();
    }

    #[expect(clippy::result_large_err)]
    async fn put(&self, name: &str, len: usize, seed: u64) -> Result<(), (Error, Option<StagedRecord>)> {
        let mut id = [7; 16];
        id[8..].copy_from_slice(&seed.to_be_bytes());
        let staged = self.store.stage(&path(name), FileId(id), Some(len as u64)).await;
        let mut staged = staged.map_err(|error| (error, None))?;
        let content = body(len, seed);
        let wrote = async {
            for piece in content.chunks(1 << 20) {
                staged.write(content.slice_ref(piece)).await?;
            }
            staged.publish(&Condition::MustNotExist).await
        };
        match wrote.await {
            Ok(_) => Ok(()),
            Err(error) => Err((error, Some(staged.record()))),
        }
    }

    async fn rename(&self, from: String, len: usize, seed: u64) {
        let to = format!("{from}-moved");
        match self.store.rename(&path(&from), &path(&to), &Condition::MustNotExist).await {
            Ok(_) => self.record(Written::Acknowledged { name: to, len, seed }),
            Err(error) => {
                let shown = from.clone();
                self.record(Written::Renaming { from, to, len, seed });
                self.check_error(&shown, &error).await;
            }
        }
    }

    /// Retries an operation that must succeed after the server is back.
    async fn retry_transient<T>(&self, what: &str, call: impl AsyncFn() -> Result<T, Error>) -> Result<T, Error> {
        let deadline = Instant::now() + ROUND_TIMEOUT;
        loop {
            match call().await {
                Err(error) if error.is_transient() => {
                    assert!(Instant::now() < deadline, "{what}: {error}");
                    tokio::time::sleep(Duration::from_millis(500)).await;
                }
                other => return other,
            }
        }
    }

    /// Whether the file exists. If so, it must have exactly these bytes.
    async fn is_whole(&self, name: &str, len: usize, seed: u64) -> bool {
        let got = self.retry_transient(name, async || {
            let there = self.store.stat(&path(name)).await?.len;
            assert_eq!(there, len as u64, "{name} is incomplete");
            self.get(name, 0..there).await
        });
        match got.await {
            Ok(bytes) => {
                assert!(bytes == body(len, seed), "{name} has other content");
                true
            }
            Err(Error::NotFound { .. }) => false,
            Err(other) => panic!("{name}: {other}"),
        }
    }

    async fn verify(&self, written: Written) -> &'static str {
        match written {
            Written::Acknowledged { name, len, seed } => {
                assert!(self.is_whole(&name, len, seed).await, "{name} was acknowledged and does not exist");
                "acknowledged"
            }
            Written::Unknown { record, len, seed } => {
                let name = record.path.to_string();
                let settled = self.retry_transient(&name, async || self.store.settle(&record).await).await;
                let is_published = matches!(settled, Ok(Settled::Published(_)));
                assert_eq!(self.is_whole(&name, len, seed).await, is_published, "{name}: {settled:?}");
                if is_published { "settled as published" } else { "settled as absent" }
            }
            Written::Renaming { from, to, len, seed } => {
                let is_here = self.is_whole(&from, len, seed).await;
                let is_there = self.is_whole(&to, len, seed).await;
                assert!(is_here || is_there, "{from} was lost when it was renamed to {to}");
                "renamed"
            }
        }
    }
}

/// Runs the workload with a fault in the middle.
async fn round(workload: &Arc<Workload>, known: &Bytes, fault: impl AsyncFnOnce() -> io::Result<()>) -> io::Result<()> {
    let begun = workload.steps.load(Relaxed);
    workload.steps_max.store(u64::MAX, Relaxed);
    let mut tasks = JoinSet::new();
    for _ in 0..2 {
        tasks.spawn(Arc::clone(workload).read(known.clone()));
    }
    for len in [LARGE_BYTES, SMALL_BYTES, SMALL_BYTES + 1] {
        tasks.spawn(Arc::clone(workload).write(len));
    }
    let reaches = async |steps: u64| {
        let deadline = Instant::now() + ROUND_TIMEOUT;
        while workload.steps.load(Relaxed) < steps {
            assert!(
                Instant::now() < deadline,
                "the workload makes no progress: {} steps",
                workload.steps.load(Relaxed)
            );
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
    };
    reaches(begun + STEPS).await;
    fault().await?;
    let back = workload.steps.load(Relaxed);
    workload.steps_max.store(back + STEPS, Relaxed);
    while let Some(ended) = tokio::time::timeout(ROUND_TIMEOUT, tasks.join_next()).await.expect("a task hangs") {
        ended.unwrap();
    }
    Ok(())
}

async fn survives_faults(name: &str, mut server: impl RestartableServer, spec: MountSpec, fault: Fault) {
    let start = Instant::now();
    let store = open(&spec).unwrap();
    store.check().await.unwrap();
    let is_endpoint = |name: &str| ["endpoint", "auth_url", "base_url"].iter().any(|end| name.ends_with(end));
    let endpoint = spec.options.iter().find(|(name, _)| is_endpoint(name));
    let is_object_store = endpoint.is_some();
    let endpoint = endpoint.map_or(spec.uri.as_str(), |(_, value)| value.expose());
    let endpoint = url::Url::parse(endpoint).unwrap();
    // Errors of a local mount point name its folder.
    let endpoint = match endpoint.port() {
        Some(port) => format!("{}:{port}", endpoint.host_str().unwrap()),
        None => endpoint.path().to_owned(),
    };
    let workload = Arc::new(Workload {
        store: Arc::clone(&store),
        endpoint,
        written: Mutex::default(),
        steps: AtomicU64::new(0),
        failures: AtomicU64::new(0),
        next: AtomicU64::new(1),
        steps_max: AtomicU64::new(u64::MAX),
    });
    workload.put("known", KNOWN_BYTES, 0).await.unwrap();
    let known = body(KNOWN_BYTES, 0);
    round(&workload, &known, async || {
        server.pause()?;
        tokio::time::sleep(PAUSE_TIME).await;
        server.resume()
    })
    .await
    .unwrap();
    let paused = workload.failures.load(Relaxed);
    if fault == Fault::Kill {
        round(&workload, &known, async || server.kill_and_restart().await).await.unwrap();
    }
    let written = std::mem::take(&mut *workload.written.lock().unwrap());
    let verifications = futures::stream::iter(written).map(|written| workload.verify(written));
    let verified: Vec<_> = verifications.buffer_unordered(VERIFICATIONS_MAX).collect().await;
    let totals = store.traffic().totals();
    let seconds = start.elapsed().as_secs_f64();
    let retries_max = RETRIES_HELD + RETRIES_PER_REQUEST * totals.requests() as f64 + RETRIES_PER_SECOND * seconds;
    assert!(totals.retries as f64 <= retries_max, "{} retries of {} requests", totals.retries, totals.requests());
    // A pause may cause only delays, and clients of mounted file systems retry by themselves without counting.
    let had_effect = totals.retries + workload.failures.load(Relaxed) > 0;
    assert!(
        had_effect || !is_object_store || fault == Fault::None,
        "the fault had no effect, so the test proves nothing"
    );
    let mut outcomes = std::collections::BTreeMap::new();
    for outcome in verified {
        *outcomes.entry(outcome).or_insert(0) += 1;
    }
    println!(
        "{name}: {} steps, {paused} failures when paused, {} when killed, {} retries of {} requests, writes {outcomes:?}, {seconds:.1} s",
        workload.steps.load(Relaxed),
        workload.failures.load(Relaxed) - paused,
        totals.retries,
        totals.requests(),
    );
    server.shut_down().unwrap();
}

/// The second fault of a workload. The first is always a pause.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Fault {
    Kill,
    /// No second fault.
    None,
}

/// Limits retries to the duration of a test.
fn with_short_timeouts(spec: MountSpec) -> MountSpec {
    spec.option("request_timeout", "5s").option("retry_timeout", "15s")
}

macro_rules! systems {
    ($($(#[$attribute:meta])* $name:ident: $start:expr, |$server:ident| $spec:expr, $fault:expr;)+) => {
        $($(#[$attribute])* #[tokio::test(flavor = "multi_thread")]
        async fn $name() {
            let $server = $start.await.unwrap();
            let spec = $spec;
            survives_faults(stringify!($name), $server, spec, $fault).await;
        })+
    };
}

systems! {
    s3_of_seaweedfs: SeaweedFs::start(), |server| with_short_timeouts(server.s3().mount("p")), Fault::Kill;
    s3_of_ceph: CephGateway::start(CephStore::Memory), |server| with_short_timeouts(server.s3().mount("p")), Fault::Kill;
    azurite: Azurite::start(), |server| with_short_timeouts(server.mount("p")), Fault::None;
    hdfs: Hdfs::start(), |server| {
        let spec = MountSpec::new(format!("{}{}", server.name_node(), server.folder()));
        with_short_timeouts(spec.option("hadoop_user", server.user()))
    }, Fault::Kill;
    gluster: Gluster::start(), |server| MountSpec::new(format!("file://{}", server.path().display())), Fault::Kill;
}

systems! {
    webdav_of_seaweedfs: SeaweedFs::start(), |server| {
        with_short_timeouts(MountSpec::new(server.webdav().replace("http:", "webdav:")))
    }, Fault::Kill;
    gcs: Emulator::start(Dialect::Gcs), |server| with_short_timeouts(server.mount("p")), Fault::Kill;
    oss: Emulator::start(Dialect::Oss), |server| with_short_timeouts(server.mount("p")), Fault::Kill;
    swift_of_ceph: CephGateway::start(CephStore::Memory), |server| with_short_timeouts(server.swift_mount("p")), Fault::Kill;
    s3_of_ceph_on_bluestore: CephGateway::start(CephStore::Bluestore), |server| {
        with_short_timeouts(server.s3().mount("p"))
    }, Fault::Kill;
    cephfs: CephFs::start(CephStore::Bluestore), |server| {
        MountSpec::new(format!("file://{}", server.path().display()))
    }, Fault::Kill;
    s3_of_minio: Minio::start(), |server| with_short_timeouts(server.s3().mount("p")), Fault::Kill;
    swift: Swift::start(), |server| with_short_timeouts(server.mount("p")), Fault::Kill;
    webdav_of_apache: Webdav::start(), |server| {
        let (user, password) = server.keys();
        with_short_timeouts(MountSpec::new(server.endpoint()).option("webdav_user", user).option("webdav_password", password))
    }, Fault::Kill;
    sftp: Sftp::start(), |server| {
        let spec = MountSpec::new(format!("sftp://{}{}", server.address(), server.folder().display()))
            .option("sftp_user", server.user())
            .option("sftp_key_file", server.key_file().display().to_string())
            .option("sftp_known_hosts", server.known_hosts().display().to_string());
        with_short_timeouts(spec)
    }, Fault::Kill;
}
