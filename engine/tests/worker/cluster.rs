//! A worker with a folder as its under-store, and a small master for it.

use crate::peer::Peer;
use citius_engine::cache::policy::{Eviction, NextTier};
use citius_engine::{Worker, WorkerConfig};
use citius_understore::{FOLDERS, MountSpec, Registry, StorePath};
use citius_wire::{
    Access, Claims, ClusterView, Counters, CountersRequest, Encoder, Epoch, Erasure, ErasureCause, Erasures, Failure,
    FileKey, FrameBuffer, Heartbeat, HeartbeatReply, Incarnation, Kind, MacKey, Member, MountId, MountSecret,
    Operation, Origin, Outcome, Place, Register, Registered, Ring, ServerHandshake, Status, Task, Token, Welcome, Work,
    WorkerId, WriteType,
};
use rustix::time::{ClockId, clock_gettime};
use std::io::{Read, Write};
use std::net::{TcpListener, TcpStream};
use std::os::fd::OwnedFd;
use std::os::unix::net::UnixStream;
use std::path::PathBuf;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex};
use std::time::{Duration, UNIX_EPOCH};
use tempfile::TempDir;

pub(crate) const TOKEN: Token = Token([7; 32]);
pub(crate) const KEY: MacKey = MacKey([9; 32]);
/// A mount that the worker knows from the start.
pub(crate) const MOUNT: MountId = MountId(1);
/// A mount that is added after the worker has started.
pub(crate) const LATE_MOUNT: MountId = MountId(2);
pub(crate) const BLOCK_BYTES: u32 = 16 << 20;
pub(crate) const MEMORY_BYTES: u64 = 64 << 20;
/// Enough memory for a worker to lend whole blocks to local writers.
const LENDING_MEMORY_BYTES: u64 = 512 << 20;
pub(crate) const WORKER: WorkerId = WorkerId(5);
pub(crate) const HOUR_MS: u32 = 3_600_000;

/// The replies of the master.
struct MasterState {
    view: ClusterView,
    heartbeat_ms: u32,
    tasks: Vec<Task>,
    has_heartbeat: bool,
    erasures: Vec<Erasure>,
    /// The number of the last erasure that the worker has reported.
    erased_until: u64,
}

pub(crate) struct Cluster {
    runtime: tokio::runtime::Runtime,
    worker: Option<Worker>,
    config: WorkerConfig,
    state: Arc<Mutex<MasterState>>,
    pub(crate) folder: TempDir,
    socket: PathBuf,
}

impl Cluster {
    pub(crate) fn start() -> Self {
        Self::start_with(HOUR_MS, |_| {})
    }

    /// Starts a worker with this heartbeat interval, and with enough memory to lend whole blocks to local writers.
    pub(crate) fn start_with_heartbeat(heartbeat_ms: u32) -> Self {
        Self::start_with(heartbeat_ms, |config| config.memory_bytes = LENDING_MEMORY_BYTES)
    }

    pub(crate) fn start_with(heartbeat_ms: u32, configure: impl FnOnce(&mut WorkerConfig)) -> Self {
        let folder = tempfile::tempdir().unwrap();
        let secret = |mount| MountSecret {
            mount,
            uri: format!("file://{}", folder.path().join("data").display()),
            options: Vec::new(),
            read_only: false,
            generation: 0,
        };
        std::fs::create_dir(folder.path().join("data")).unwrap();
        let view = ClusterView {
            version: 1,
            ring: Ring::default(),
            mounts: vec![secret(MOUNT)],
            keys: vec![KEY],
            rules: Vec::new(),
            digest: None,
            exceptional_users: vec![citius_wire::User::new("test", citius_wire::UserRole::Superuser)],
        };
        let (tasks, erasures) = Default::default();
        let state = MasterState { view, heartbeat_ms, tasks, has_heartbeat: false, erasures, erased_until: 0 };
        let state = Arc::new(Mutex::new(state));
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let master = listener.local_addr().unwrap().to_string();
        let server_state = Arc::clone(&state);
        // The thread ends with the test's process.
        std::thread::spawn(move || {
            for stream in listener.incoming().map_while(Result::ok) {
                let state = Arc::clone(&server_state);
                std::thread::spawn(move || serve_master(stream, &state));
            }
        });
        let socket = folder.path().join("socket");
        let mut config = WorkerConfig {
            io_engine: Some(citius_engine::io_queue::IoEngine::of_environment()),
            keeper: None,
            standby: None,
            worker: WORKER.0,
            incarnation: 1,
            master,
            cluster: None,
            token: TOKEN,
            data_listen: "127.0.0.1:0".into(),
            advertise: None,
            socket_path: Some(socket.clone()),
            journal_dir: folder.path().join("journal"),
            host: "here".into(),
            zone: String::new(),
            shards: 1,
            cores: Vec::new(),
            memory_bytes: MEMORY_BYTES,
            // Tests that run at the same time would take hugepages from each other.
            backing: citius_engine::tier::mem::BackingChoice::OutsidePool,
            eviction: Eviction::LRU,
            tier_choice: &NextTier,
            tiers: Vec::new(),
            under_stores: Registry::new(&[FOLDERS]),
        };
        configure(&mut config);
        let runtime = tokio::runtime::Builder::new_multi_thread().worker_threads(2).enable_all().build().unwrap();
        let worker = runtime.block_on(Worker::start(config.clone())).unwrap();
        // The first heartbeat comes at once, and must not bring the changes that a test makes.
        wait_until("the first heartbeat has come", || state.lock().unwrap().has_heartbeat);
        state.lock().unwrap().view.mounts.push(secret(LATE_MOUNT));
        state.lock().unwrap().view.version += 1;
        Self { runtime, worker: Some(worker), config, state, folder, socket }
    }

    /// Stops the worker, calls `meanwhile`, and starts it again.
    pub(crate) fn restart(&mut self, meanwhile: impl FnOnce(&mut WorkerConfig)) {
        self.runtime.block_on(self.worker.take().unwrap().stop());
        meanwhile(&mut self.config);
        self.worker = Some(self.runtime.block_on(Worker::start(self.config.clone())).unwrap());
    }

    pub(crate) fn devices(&self) -> Vec<citius_wire::DeviceUsage> {
        self.worker.as_ref().unwrap().cache_usage().devices
    }

    pub(crate) fn tcp(&self) -> Peer {
        Peer::connect(self.tcp_socket())
    }

    pub(crate) fn unix(&self) -> Peer {
        Peer::connect(self.unix_socket())
    }

    /// A TCP connection without a hello.
    pub(crate) fn tcp_socket(&self) -> OwnedFd {
        TcpStream::connect(self.data_address()).unwrap().into()
    }

    /// A Unix connection without a hello.
    pub(crate) fn unix_socket(&self) -> OwnedFd {
        UnixStream::connect(&self.socket).unwrap().into()
    }

    pub(crate) fn data_address(&self) -> std::net::SocketAddr {
        self.worker.as_ref().unwrap().data_address()
    }

    /// Creates a file in the folder, and returns the right to read its current version.
    pub(crate) fn put(&self, name: &str, bytes: &[u8]) -> Claims {
        std::fs::write(self.folder.path().join("data").join(name), bytes).unwrap();
        // A file that was just changed is not cached. The worker judges that by the coarse clock, which may lag.
        let rested = UNIX_EPOCH.elapsed().unwrap() + Duration::from_millis(21);
        let coarse_now = || Duration::try_from(clock_gettime(ClockId::RealtimeCoarse)).unwrap();
        wait_until("the file has rested", || coarse_now() >= rested);
        self.claims_for(name)
    }

    /// The right to read the current version of a file.
    pub(crate) fn claims_for(&self, name: &str) -> Claims {
        let store = Registry::new(&[FOLDERS])
            .open(&MountSpec::new(self.folder.path().join("data").display().to_string()))
            .unwrap();
        let stat = self.runtime.block_on(store.stat(&StorePath::parse(name).unwrap())).unwrap();
        let mut file = [0; 16];
        file[..8].copy_from_slice(&crc_of(stat.token.as_bytes()).to_le_bytes());
        Claims {
            file: FileKey(file),
            place: Place(1),
            mount: MOUNT,
            path: name.into(),
            origin: Origin::UnderStore { token: stat.token.as_bytes().to_vec(), is_checked: true },
            length: stat.len,
            block_bytes: BLOCK_BYTES,
            access: Access::Read,
            user: "test".into(),
            expires_ms: u64::MAX,
        }
    }

    /// The right to write a new file.
    pub(crate) fn writing(&self, file: u8, write_type: WriteType) -> Claims {
        Claims {
            file: FileKey([file; 16]),
            place: Place(1),
            mount: MOUNT,
            path: format!("written-{file}"),
            origin: Origin::Writer { write_type, epoch: Epoch(1) },
            length: 0,
            block_bytes: BLOCK_BYTES,
            access: Access::Write,
            user: "test".into(),
            expires_ms: u64::MAX,
        }
    }

    /// Adds another worker to the ring, which then owns about half of all blocks.
    pub(crate) fn add_member(&self) -> Ring {
        let mut state = self.state.lock().unwrap();
        let mut other = state.view.ring.members[0].clone();
        other.worker = WorkerId(WORKER.0 + 1);
        state.view.ring.members.push(other);
        state.view.ring.epoch = Epoch(2);
        state.view.version += 1;
        state.view.ring.clone()
    }

    /// Removes the worker from the ring, as if it had missed its heartbeats.
    pub(crate) fn remove_worker(&self) {
        self.state.lock().unwrap().view.ring.members.clear();
    }

    /// The master answers nothing until the result is dropped.
    pub(crate) fn pause_master(&self) -> impl Sized {
        self.state.lock().unwrap()
    }

    /// Adds a task for the worker's next heartbeat.
    pub(crate) fn add_task(&self, work: Work) {
        self.state.lock().unwrap().tasks.push(Task { number: 1, work });
    }

    /// Adds a task for the worker, and waits until the worker reports it as done.
    pub(crate) fn run_task(&self, work: Work) {
        self.add_task(work);
        wait_until("the worker has done its task", || self.state.lock().unwrap().tasks.is_empty());
    }

    /// Reports that these paths were deleted before the worker cached anything, and waits until it has heard of that.
    pub(crate) fn erase(&self, paths: &[&str]) {
        let erasures = paths.iter().map(|path| Erasure::until(0, MOUNT, path, ErasureCause::Removed));
        self.state.lock().unwrap().erasures.extend(erasures);
        wait_until("the worker has carried out the erasures", || {
            let state = self.state.lock().unwrap();
            state.erased_until == state.erasures.len() as u64
        });
    }

    pub(crate) fn counters(&self) -> Counters {
        self.tcp().ask(&CountersRequest {}).unwrap()
    }

    pub(crate) fn worker_counters(&self) -> Counters {
        self.runtime.block_on(self.worker.as_ref().unwrap().counters())
    }
}

impl Drop for Cluster {
    fn drop(&mut self) {
        if let Some(worker) = self.worker.take() {
            self.runtime.block_on(worker.stop());
        }
    }
}

/// Polls until the condition holds. The time limit is long enough for any machine.
pub(crate) fn wait_until(what: &str, mut condition: impl FnMut() -> bool) {
    for _ in 0..4000 {
        if condition() {
            return;
        }
        std::thread::sleep(Duration::from_millis(5));
    }
    panic!("timed out waiting until {what}");
}

fn crc_of(bytes: &[u8]) -> u64 {
    bytes.iter().fold(0xcbf2_9ce4_8422_2325, |hash, &byte| (hash ^ u64::from(byte)).wrapping_mul(0x0100_0000_01b3))
}

fn serve_master(mut stream: TcpStream, state: &Mutex<MasterState>) {
    if ServerHandshake::new(&TOKEN, [1; 32]).run(&mut stream, |_| Ok((Welcome::default(), Vec::new()))).is_err() {
        return;
    }
    let mut input = FrameBuffer::new(64 << 10);
    let mut encoder = Encoder::default();
    loop {
        match stream.read(input.spare()) {
            Ok(count) if count > 0 => input.filled(count),
            _ => return,
        }
        let mut out = Vec::new();
        while let Some((head, _)) = input.next_frame().unwrap() {
            let id = head.prelude.request_id;
            let mut state = state.lock().unwrap();
            match head.prelude.kind {
                Kind::Register => {
                    let member: Member = head.read::<Register>().unwrap().member;
                    assert_eq!((member.worker, member.incarnation), (WORKER, Incarnation(1)));
                    state.view.ring = Ring { epoch: Epoch(1), members: vec![member] };
                    let registered = Registered {
                        view: state.view.clone(),
                        heartbeat_ms: state.heartbeat_ms,
                        now_ms: now_ms(),
                        last_erasure: state.erasures.len() as u64,
                    };
                    encoder.reply::<Register>(&mut out, id, &Ok(registered));
                }
                Kind::Heartbeat if state.view.ring.members.is_empty() => {
                    encoder.reply::<Heartbeat>(&mut out, id, &Err(Failure::new(Status::NotFound, "unknown worker")));
                }
                Kind::Heartbeat => {
                    let beat: Heartbeat = head.read().unwrap();
                    state.has_heartbeat = true;
                    state.tasks.retain(|task| task.number > beat.task_done);
                    let view = (beat.view_version < state.view.version).then(|| Box::new(state.view.clone()));
                    state.erased_until = beat.erased_until.unwrap_or(state.erased_until);
                    assert!(state.erased_until <= state.erasures.len() as u64, "the worker would skip erasures");
                    let erasures = beat.erased_until.map(|done| Erasures {
                        list: state.erasures.iter().skip(done as usize).cloned().collect(),
                        until: state.erasures.len() as u64,
                        ..Erasures::default()
                    });
                    let reply = HeartbeatReply {
                        view,
                        tasks: state.tasks.clone(),
                        renamed: Vec::new(),
                        has_backlog: false,
                        now_ms: now_ms(),
                        inventory: 0,
                        erasures,
                    };
                    encoder.reply::<Heartbeat>(&mut out, id, &Ok(reply));
                }
                Kind::Batch => {
                    let batch: citius_wire::Batch = head.read().unwrap();
                    let outcome = match &batch.operations[..] {
                        [Operation::AwaitBacklog(_)] => continue,
                        [Operation::WallClock { .. } | Operation::ReportAccess(_)] => Outcome::Done,
                        [Operation::CompareFolder(comparison)] => {
                            Outcome::SameFolder(Some(Box::new(comparison.folder)))
                        }
                        other => panic!("the test's master does not support {other:?}"),
                    };
                    let reply = citius_wire::BatchReply { results: vec![Ok(outcome)] };
                    encoder.reply::<citius_wire::Batch>(&mut out, id, &Ok(reply));
                }
                kind => panic!("the test's master does not support {kind:?}"),
            }
        }
        if stream.write_all(&out).is_err() {
            return;
        }
    }
}

/// Random bytes that no other test in this process uses, for tests that search for them in memory.
pub(crate) fn unique_noise(length: usize) -> Vec<u8> {
    static SEED: AtomicU64 = AtomicU64::new(1 << 32);
    noise(length, SEED.fetch_add(1, Ordering::Relaxed))
}

/// Random bytes that differ between sectors and between seeds.
pub(crate) fn noise(length: usize, seed: u64) -> Vec<u8> {
    let mut state = seed.wrapping_mul(0x9e37_79b9_7f4a_7c15) | 1;
    let mut bytes = Vec::with_capacity(length + 8);
    while bytes.len() < length {
        state ^= state << 13;
        state ^= state >> 7;
        state ^= state << 17;
        bytes.extend_from_slice(&state.to_le_bytes());
    }
    bytes.truncate(length);
    bytes
}

/// A clock that differs from this machine's by two hours. Regression: then every read was refused.
pub(crate) fn now_ms() -> u64 {
    let now = std::time::SystemTime::now().duration_since(std::time::UNIX_EPOCH).unwrap();
    now.as_millis() as u64 - 2 * 3_600_000
}
