//! The test rig: a master in its own home that can be stopped, crashed and restarted.

use crate::client::Client;
use citius_control::{Error, Master, MasterConfig};
use citius_testbed::Bucket;
use citius_understore::{Backend, FOLDERS, MountSpec, Registry, StorePath, UnderStore};
use citius_wire::{Heartbeat, Incarnation, Member, Register, Registered, Token, WorkerId};
use std::collections::BTreeMap;
use std::path::PathBuf;
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};
use tempfile::TempDir;
use tokio::runtime::Runtime;

pub(crate) const TOKEN: Token = Token([7; 32]);

pub(crate) struct Rig {
    pub(crate) home: TempDir,
    pub(crate) runtime: Option<Runtime>,
    pub(crate) master: Option<Master>,
}

impl Rig {
    pub(crate) fn new() -> Self {
        Self::with(|_| {})
    }

    pub(crate) fn with(configure: impl FnOnce(&mut MasterConfig)) -> Self {
        let mut rig = Self { home: tempfile::tempdir().unwrap(), runtime: None, master: None };
        rig.start(configure);
        rig
    }

    pub(crate) fn start(&mut self, configure: impl FnOnce(&mut MasterConfig)) {
        self.try_start(configure).unwrap();
    }

    /// Starts the master. Waits if the previous one has not released the log yet.
    pub(crate) fn try_start(&mut self, configure: impl FnOnce(&mut MasterConfig)) -> Result<(), Error> {
        let mut config = MasterConfig::new(self.home.path(), TOKEN);
        // In most tests the workers send no heartbeats, and test machines can be slow.
        config.heartbeats_missed_max = 3_600;
        config.under_stores = citius_testbed::REGISTRY;
        configure(&mut config);
        let runtime = tokio::runtime::Builder::new_multi_thread().worker_threads(2).enable_all().build().unwrap();
        let deadline = Instant::now() + Duration::from_secs(20);
        let master = loop {
            match runtime.block_on(Master::start(config.clone())) {
                Err(Error::Log(citius_control::raft::Error::InUse { .. })) if Instant::now() < deadline => {
                    std::thread::sleep(Duration::from_millis(20));
                }
                other => break other?,
            }
        };
        assert!(master.ready());
        (self.runtime, self.master) = (Some(runtime), Some(master));
        Ok(())
    }

    /// Shuts the master down as SIGTERM does.
    pub(crate) fn stop(&mut self) {
        let runtime = self.runtime.take().unwrap();
        let master = self.master.take().unwrap();
        runtime.block_on(master.shutdown());
    }

    /// Simulates a crash as far as one process allows: nothing is completed, and no client is notified.
    pub(crate) fn crash(&mut self) {
        drop(self.master.take());
        self.runtime.take().unwrap().shutdown_timeout(Duration::from_secs(5));
        // The log has threads of its own, which end a little later.
        let lock = std::fs::File::open(self.home.path().join("raft/log/LOCK")).unwrap();
        eventually("the log is closed", || lock.try_lock().is_ok());
        lock.unlock().unwrap();
    }

    pub(crate) fn restart(&mut self) {
        self.stop();
        self.start(|_| {});
    }

    pub(crate) fn master(&self) -> &Master {
        self.master.as_ref().unwrap()
    }

    pub(crate) fn client(&self) -> Client {
        self.client_as(1)
    }

    pub(crate) fn client_as(&self, id: u8) -> Client {
        Client::connect(self.master().rpc_address(), &TOKEN, id).unwrap()
    }

    /// The folder that is mounted at `/`.
    pub(crate) fn root(&self) -> PathBuf {
        self.home.path().join("root")
    }

    /// The under-store of `/`, for tests that act as a worker.
    pub(crate) fn root_store(&self) -> Arc<dyn UnderStore> {
        citius_testbed::open(&MountSpec::new(self.root().to_str().unwrap())).unwrap()
    }

    /// The names of staged files in the root folder, which no listing shows.
    pub(crate) fn temporary_files(&self) -> Vec<String> {
        let Ok(folder) = std::fs::read_dir(self.root().join(".citius-staging")) else { return Vec::new() };
        folder.map(|entry| entry.unwrap().file_name().into_string().unwrap()).collect()
    }
}

impl Drop for Rig {
    fn drop(&mut self) {
        if self.runtime.is_some() {
            self.crash();
        }
    }
}

/// The fake buckets, keyed by URI because several tests may share a process.
static BUCKETS: Mutex<BTreeMap<String, Bucket>> = Mutex::new(BTreeMap::new());
const BACKENDS: &[Backend] = &[Backend::new(&["bucket"], |spec| Ok(BUCKETS.lock().unwrap()[&spec.uri].mount("")))];

pub(crate) fn with_buckets(config: &mut MasterConfig) {
    config.under_stores = Registry::new(&[FOLDERS, BACKENDS]);
}

/// Mounts a fake bucket at `/b`. The master must have been configured by `with_buckets`.
pub(crate) fn mount_bucket(client: &mut Client, name: &str, bucket: &Bucket) {
    let uri = format!("bucket://{name}");
    BUCKETS.lock().unwrap().insert(uri.clone(), bucket.clone());
    client.mount("/b", &uri, None).unwrap();
}

pub(crate) fn member(worker: u64, incarnation: u64) -> Member {
    Member {
        worker: WorkerId(worker),
        incarnation: Incarnation(incarnation),
        data_address: "127.0.0.1:1".into(),
        socket_path: String::new(),
        host: "here".into(),
        shards: 2,
        weight: 1 << 30,
        disk_weight: 0,
        zone: String::new(),
    }
}

pub(crate) fn register(client: &mut Client, worker: u64, incarnation: u64) -> Registered {
    let member = member(worker, incarnation);
    client.ask(&Register { member, backing: "small".into(), memory_bytes: 1 << 30 }).unwrap()
}

pub(crate) fn heartbeat(worker: u64, incarnation: u64) -> Heartbeat {
    Heartbeat {
        worker: WorkerId(worker),
        incarnation: Incarnation(incarnation),
        view_version: 0,
        task_done: 0,
        counters: Default::default(),
        cache: citius_wire::CacheUsage::default(),
        traffic: vec![],
        dirty: vec![],
        journaled: Vec::new(),
        leaving: false,
        scratch_excess_bytes: 0,
        erased_until: None,
    }
}

/// Waits until a condition holds. The deadline only makes a failing test end.
pub(crate) fn eventually(what: &str, mut holds: impl FnMut() -> bool) {
    let deadline = Instant::now() + Duration::from_secs(30);
    while !holds() {
        assert!(Instant::now() < deadline, "never: {what}");
        std::thread::sleep(Duration::from_millis(20));
    }
}

pub(crate) fn store_path(path: &str) -> StorePath {
    StorePath::parse(path).unwrap()
}
