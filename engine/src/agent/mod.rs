//! The agent of a worker. It registers with the master, sends heartbeats, passes new views of the cluster to the
//! shards, runs tasks for the master, and publishes written files.
//!
//! It runs on tokio. It reads the memory of a shard only through blocks that the shard shares.

mod access;
mod buffers;
mod clock;
mod copy;
mod dirty_files;
mod drain;
mod group_commit;
mod handover;
mod headers;
mod holders;
mod loads;
mod master;
mod passed_parts;
mod peers;
mod persist;
mod publication;
mod publish;
mod replicas;
mod round_robin;
mod shared_bucket;
mod standby;
mod storage;
mod view;
mod written;

pub(crate) use access::run_access_checks;
pub(crate) use clock::report_wall_clock;
pub(crate) use copy::run_copier;
pub(crate) use handover::HeldBlock;
pub(crate) use headers::{HeaderCache, stored_version};
pub(crate) use holders::Holder;
pub(crate) use persist::run_persister;
pub(crate) use publication::{CopiedRange, CopySource};
pub(crate) use publish::{Publisher, Step};
pub use standby::StandbyLink;
pub use storage::{JournaledBlocks, ReadPiece, SealedBlock, Shards};
pub(crate) use view::View;

use crate::cache::{Cache, Event, FilePath};
use crate::error::{Error, Result};
use crate::shard::SharedCache;
use crate::warm_restart::Keeper;
use citius_rpc::Runtime;
use citius_understore::{Budget, Registry, UnderStore};
use citius_wire::{
    Claims, ClientId, ClusterId, DIRTY_FILES_MAX, Epoch, Failure, FileKey, Heartbeat, Incarnation, MacKey, Member,
    MountId, MountTraffic, Operation, Outcome, Register, Ring, Status, Task, Token, Work, WorkerId,
};
use clock::MasterClock;
use dirty_files::DirtyFiles;
use master::{MasterClient, unexpected_outcome};
use parking_lot::{Mutex, RwLock};
use peers::Peers;
use publication::SharedSyncs;
use round_robin::RoundRobin;
use std::collections::HashMap;
use std::path::PathBuf;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Weak};
use std::time::Duration;
use tokio::runtime::Handle;
use tokio::sync::Notify;
use tokio::time::{Instant, sleep, timeout, timeout_at};

/// Interval between attempts to register.
const RETRY_INTERVAL: Duration = Duration::from_millis(250);
/// Time limit for telling the master that the worker leaves.
const LEAVE_TIMEOUT: Duration = Duration::from_secs(10);
/// Time limit for a read from another worker.
const PEER_TIMEOUT: Duration = Duration::from_secs(30);
/// After a reply with this many tasks, the master probably has more.
const MANY_TASKS: usize = 1_000;
/// Rings of past epochs that are cached.
const RINGS_MAX: usize = 64;
/// Transfers with stores have at most one part in this many of the memory tier in flight.
const IN_FLIGHT_PART: u64 = 2;

/// The state of a worker that its agent's tasks share.
pub(crate) struct SharedWorkerState {
    pub(crate) worker: WorkerId,
    pub(crate) incarnation: Incarnation,
    pub(crate) runtime: Handle,
    pub(crate) master: MasterClient,
    pub(crate) publisher: Publisher,
    passed_parts: passed_parts::PassedParts,
    pub(crate) budget: Budget,
    pub(crate) loads: loads::Loads,
    pub(crate) headers: Arc<HeaderCache>,
    shared_syncs: SharedSyncs,
    pub(crate) cache: Arc<SharedCache>,
    keeper: Weak<Keeper>,
    pub(crate) journal: Box<dyn JournaledBlocks>,
    /// The folder for spilled blocks. It is created with the first.
    pub(crate) spill_dir: PathBuf,
    /// Notified when the master has files to persist.
    has_backlog: Notify,
    /// The same, for the task that copies files.
    should_report_copies: Notify,
    /// Notified when this worker is drained, and should stop.
    pub(crate) released: Notify,
    /// Notified when there may be a mount to check, or a fault to report.
    access_changed: Notify,
    view_installed: Notify,
    pub(crate) epoch: Arc<AtomicU64>,
    pub(crate) shards: Box<dyn Shards>,
    registration: Register,
    /// When this run of the worker started. For a while after that, former owners may still hold its blocks.
    joined: Instant,
    view: RwLock<Arc<View>>,
    /// Held while the next view is built.
    view_update: Mutex<()>,
    rings: Mutex<HashMap<Epoch, Arc<Ring>>>,
    peers: Peers,
    absences: Mutex<holders::Absences>,
    task_done: AtomicU64,
    pub(crate) clock: MasterClock,
    is_leaving: AtomicBool,
    /// When the last refresh of the view ended. Held during a refresh, so that concurrent requests share one.
    last_refresh: tokio::sync::Mutex<Option<Instant>>,
    /// Notified when the next heartbeat should not wait for its time.
    pub(crate) heartbeat_due: Notify,
    heartbeat_turn: tokio::sync::Mutex<()>,
    /// The bytes of scratch files that were written since that happened last.
    pub(crate) scratch_written_bytes: AtomicU64,
    dirty_files: Mutex<DirtyFiles>,
    /// Selects the files in the journal for the next heartbeat.
    journal_round_robin: Mutex<RoundRobin>,
}

pub(crate) struct WorkerStateConfig {
    pub(crate) registration: Register,
    pub(crate) master: String,
    pub(crate) cluster: Option<ClusterId>,
    pub(crate) journal: Box<dyn JournaledBlocks>,
    pub(crate) spill_dir: PathBuf,
    pub(crate) token: Token,
    pub(crate) shards: Box<dyn Shards>,
    pub(crate) cache: Arc<SharedCache>,
    pub(crate) keeper: Weak<Keeper>,
    pub(crate) under_stores: Registry,
    pub(crate) runtime: Handle,
    /// Connects to masters and other workers.
    pub(crate) network: &'static dyn Runtime,
}

impl SharedWorkerState {
    pub(crate) fn new(config: WorkerStateConfig) -> Arc<Self> {
        let Member { worker, incarnation, .. } = config.registration.member;
        let client = ClientId::of_worker(worker, incarnation);
        let zone = config.registration.member.zone.clone();
        let memory = Arc::new(buffers::CacheMemory(Arc::clone(&config.cache)));
        let budget = Budget::new(config.registration.memory_bytes / IN_FLIGHT_PART, Some(memory));
        Arc::new(Self {
            worker,
            incarnation,
            runtime: config.runtime,
            master: MasterClient::new(config.network, config.master, config.cluster, config.token.clone(), client),
            publisher: Publisher::default(),
            passed_parts: Default::default(),
            loads: loads::Loads::new(budget.clone()),
            budget,
            headers: Arc::new(HeaderCache::new(config.registration.memory_bytes)),
            shared_syncs: SharedSyncs::default(),
            cache: config.cache,
            keeper: config.keeper,
            journal: config.journal,
            spill_dir: config.spill_dir,
            has_backlog: Notify::new(),
            should_report_copies: Notify::new(),
            released: Notify::new(),
            access_changed: Notify::new(),
            view_installed: Notify::new(),
            epoch: Arc::new(AtomicU64::new(0)),
            shards: config.shards,
            registration: config.registration,
            joined: Instant::now(),
            view: RwLock::new(Arc::new(View::new(config.under_stores, &zone))),
            view_update: Mutex::default(),
            rings: Mutex::new(HashMap::new()),
            peers: Peers::new(config.network, config.token, worker, zone),
            absences: Mutex::default(),
            task_done: AtomicU64::new(0),
            clock: MasterClock::default(),
            is_leaving: AtomicBool::new(false),
            last_refresh: tokio::sync::Mutex::new(None),
            heartbeat_due: Notify::new(),
            heartbeat_turn: tokio::sync::Mutex::default(),
            scratch_written_bytes: AtomicU64::new(0),
            dirty_files: Mutex::default(),
            journal_round_robin: Mutex::default(),
        })
    }

    /// The zone of this worker; empty if it has none.
    pub(crate) fn zone(&self) -> &str {
        &self.registration.member.zone
    }

    /// The newest view.
    pub(crate) fn view(&self) -> Arc<View> {
        Arc::clone(&self.view.read())
    }

    /// Registers with the master and installs the first view. Waits without a limit for a leader: the cluster may need
    /// the files in this worker's journal, and nobody may be there to start it again.
    ///
    /// # Errors
    /// [`Error::Master`] if the master refuses; [`Error::Twin`].
    pub(crate) async fn join(&self) -> Result<Duration> {
        let mut logged = None;
        loop {
            let failure = match self.register().await {
                Ok(heartbeat) => return Ok(heartbeat),
                Err(failure) => failure,
            };
            if failure.status == Status::AlreadyExists {
                return Err(Error::Twin(failure.message));
            }
            if !master::is_transient(&failure) {
                return Err(Error::Master { address: self.master.address.clone(), reason: failure.to_string() });
            }
            if logged.replace(failure.message.clone()).as_ref() != Some(&failure.message) {
                tracing::warn!(%failure, "cannot register with the master yet; will retry");
            }
            sleep(RETRY_INTERVAL).await;
        }
    }

    async fn register(&self) -> Result<Duration, Failure> {
        let registered = self.master.call(&self.registration).await?;
        self.clock.adjust(registered.now_ms);
        self.cache.resume_erasures(registered.last_erasure);
        self.install_view(registered.view);
        Ok(Duration::from_millis(u64::from(registered.heartbeat_ms.max(10))))
    }

    /// Sends heartbeats until the worker leaves. Registers again if the master does not know this worker (any more).
    pub(crate) async fn run_heartbeats(self: Arc<Self>, mut interval: Duration) {
        let mut version_reported = 0;
        let mut timed_at = Instant::now() + interval;
        while !self.is_leaving.load(Ordering::Relaxed) {
            // A new view is confirmed at once: `citius pin` waits until all workers have its rule.
            if self.view().version == version_reported {
                drop(timeout_at(timed_at, self.heartbeat_due.notified()).await);
            }
            version_reported = self.view().version;
            let is_timed = Instant::now() >= timed_at;
            let is_urgent = self.dirty_files.lock().is_urgent();
            let dirty = if is_timed || is_urgent { self.next_dirty_files().await } else { Vec::new() };
            let sent = self.send_ordered_heartbeat(dirty).await;
            if is_timed {
                timed_at = Instant::now() + interval;
            }
            match sent {
                Ok(()) => {}
                Err(_) if self.is_leaving.load(Ordering::Relaxed) => {}
                Err(failure) if failure.status == Status::NotFound => match self.register().await {
                    Ok(heartbeat) => interval = heartbeat,
                    Err(failure) => tracing::warn!(%failure, "cannot register with the master again; will retry"),
                },
                Err(failure) => tracing::warn!(%failure, "a heartbeat to the master failed; will retry"),
            }
        }
    }

    /// Sends a heartbeat whose reply has renames and erasures. Only one at a time may, because their order matters.
    async fn send_ordered_heartbeat(&self, dirty: Vec<FileKey>) -> Result<(), Failure> {
        let _turn = self.heartbeat_turn.lock().await;
        self.send_heartbeat(dirty, self.cache.erased_until(), false).await
    }

    /// Tells the master that this worker leaves on purpose.
    pub(crate) async fn leave(&self) {
        if self.is_leaving.swap(true, Ordering::Relaxed) {
            return;
        }
        let last_heartbeats = async {
            // The disks would lose the files that were renamed or persisted since the last heartbeat.
            if self.cache.disk_bytes() > 0 {
                drop(self.send_ordered_heartbeat(Vec::new()).await);
            }
            self.send_heartbeat(Vec::new(), None, true).await
        };
        let sent = timeout(LEAVE_TIMEOUT, last_heartbeats).await;
        if let Err(failure) = sent.unwrap_or_else(|_| Err(Failure::new(Status::TimedOut, "it does not answer"))) {
            tracing::warn!(%failure, "cannot tell the master that this worker leaves");
        }
    }

    /// Has the tasks that persist and copy files ask the master for work.
    fn wake_backlog_tasks(&self) {
        self.has_backlog.notify_one();
        self.should_report_copies.notify_one();
    }

    /// Fetches the newest view from the master now, because a request named a mount, key or epoch that this worker does
    /// not know.
    pub(crate) async fn refresh(&self) -> Result<(), Failure> {
        let started = Instant::now();
        let mut last_refresh = self.last_refresh.lock().await;
        if last_refresh.is_some_and(|at| at > started) {
            return Ok(());
        }
        let result = self.send_heartbeat(Vec::new(), None, false).await;
        *last_refresh = Some(Instant::now());
        // The master no longer knows this worker. A client would take that status for a missing file.
        result.map_err(|failure| match failure.status {
            Status::NotFound => Failure::new(Status::Unavailable, "the worker must register with the master again"),
            _ => failure,
        })
    }

    /// The under-store of a mount. The view is refreshed first if the mount is unknown.
    pub(crate) async fn store(&self, mount: MountId) -> Result<Arc<dyn UnderStore>, Failure> {
        match self.view().store(mount) {
            Err(failure) if failure.status == Status::NotFound => {}
            known => return known.cloned(),
        }
        self.refresh().await?;
        self.view().store(mount).cloned()
    }

    async fn send_heartbeat(
        &self,
        dirty: Vec<FileKey>,
        erased_until: Option<u64>,
        is_leaving: bool,
    ) -> Result<(), Failure> {
        let heartbeat = Heartbeat {
            worker: self.worker,
            incarnation: self.incarnation,
            view_version: self.view().version,
            task_done: self.task_done.load(Ordering::Relaxed),
            counters: self.shards.counters().await,
            cache: self.cache.usage(),
            traffic: self.traffic(),
            dirty,
            // After the counters, for which the shards have finished their earlier tasks.
            scratch_excess_bytes: self.cache.ask(Cache::scratch_room).excess_bytes(),
            journaled: self.journaled_files(),
            leaving: is_leaving,
            erased_until,
        };
        // The shards have also taken the erased blocks out of the catalog by now.
        if let Some((keeper, done)) = self.keeper.upgrade().zip(erased_until) {
            keeper.note_erased(done);
        }
        let reply = self.master.call(&heartbeat).await?;
        self.clock.adjust(reply.now_ms);
        // Replies to concurrent heartbeats may arrive out of order. If the master has started to count again, the
        // worker has to register again, and registration accepts any version.
        if let Some(view) = reply.view.filter(|view| view.version > self.view().version) {
            self.install_view(*view);
        }
        if reply.has_backlog {
            self.wake_backlog_tasks();
        }
        // A task that did not reach every shard is sent again with the next reply.
        let has_run_all = reply.tasks.iter().all(|task| self.run_task(task));
        self.dirty_files.lock().follow_master(reply.inventory);
        if has_run_all && (reply.tasks.len() >= MANY_TASKS || self.dirty_files.lock().is_urgent()) {
            self.heartbeat_due.notify_one();
        }
        self.cache.send(reply.renamed.iter().flat_map(|to| {
            let renamed = Event::Renamed(to.file, FilePath::new(to.mount, &to.path), to.at_ms);
            [renamed].into_iter().chain(to.later_key.map(|key| Event::OtherKey(to.file, key)))
        }));
        if let Some(erasures) = reply.erasures {
            if erasures.has_more {
                self.heartbeat_due.notify_one();
            }
            self.cache.erase(erasures, reply.now_ms);
        }
        Ok(())
    }

    /// Has the shards carry out a task. Returns whether all of them got it.
    fn run_task(&self, task: &Task) -> bool {
        if task.number <= self.task_done.load(Ordering::Relaxed) {
            return true;
        }
        let is_sent = match task.work {
            Work::Rekey { from, to } => self.rekey(from, to),
            Work::Drop { file } => {
                self.publisher.forget(file);
                self.journal.remove(file);
                self.shards.drop_file(file)
            }
        };
        if is_sent {
            self.task_done.store(task.number, Ordering::Relaxed);
        }
        is_sent
    }

    /// Releases the copies of a file that is persisted now. Returns whether all shards were told.
    fn rekey(&self, from: FileKey, to: FileKey) -> bool {
        self.journal.remove(from);
        self.shards.rekey(from, to)
    }

    /// Installs a view and notifies the shards. The old view stays in use until the new under-stores are open, because
    /// opening may wait for files, such as certificates.
    fn install_view(&self, cluster: citius_wire::ClusterView) {
        let view_update = self.view_update.lock();
        let next = Arc::new(self.view().next(cluster));
        let epoch = next.ring.epoch.0;
        self.absences.lock().follow(&self.view().zone_ring, &next.zone_ring);
        // Before a heartbeat reports this version, which `citius pin` waits for.
        self.cache.send([Event::Rules(next.rules_of(self.worker))]);
        *self.view.write() = next;
        self.epoch.store(epoch, Ordering::Relaxed);
        drop(view_update);
        self.shards.notify_view();
        self.access_changed.notify_one();
        self.view_installed.notify_waiters();
    }

    async fn next_dirty_files(&self) -> Vec<FileKey> {
        let age = self.dirty_files.lock().age_of_next_round();
        if let Some(age) = age {
            let files = self.shards.dirty_files(age).await;
            self.dirty_files.lock().begin_round(age, files);
        }
        self.dirty_files.lock().next_page()
    }

    fn journaled_files(&self) -> Vec<FileKey> {
        self.journal_round_robin.lock().next_page(self.journal.files(), DIRTY_FILES_MAX)
    }

    fn traffic(&self) -> Vec<MountTraffic> {
        self.view().traffic().map(|(mount, traffic)| MountTraffic { mount, ..traffic.totals() }).collect()
    }

    /// The newest key, which signs capabilities.
    fn signing_key(&self) -> Result<MacKey, Failure> {
        let key = self.view().keys.first().cloned();
        key.ok_or_else(|| Failure::new(Status::Unavailable, "the worker has no signing key yet: try again"))
    }

    /// The ring of an epoch, from the cache or from the master.
    async fn ring_of(&self, epoch: Epoch) -> Result<Arc<Ring>, Failure> {
        let view = self.view();
        if view.ring.epoch == epoch {
            return Ok(Arc::new(view.ring.clone()));
        }
        if let Some(ring) = self.rings.lock().get(&epoch) {
            return Ok(Arc::clone(ring));
        }
        let ring = match self.master.operate(Operation::Ring { epoch }, PEER_TIMEOUT).await? {
            Outcome::Ring(ring) => Arc::new(*ring),
            other => return Err(unexpected_outcome(&other, FileKey([0; 16]))),
        };
        let mut rings = self.rings.lock();
        if rings.len() >= RINGS_MAX {
            rings.clear();
        }
        rings.insert(epoch, Arc::clone(&ring));
        Ok(ring)
    }
}

/// Names a file in the log of slow operations. A worker knows the ids of mounts, but not their paths.
pub(crate) fn subject_of(claims: &Claims) -> String {
    format!("{} in mount {}", claims.path, claims.mount)
}
