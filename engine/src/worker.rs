//! Starts and stops a worker: its shards, listeners and agent.
//!
//! The start order matters. The cache and the shards start first, because the ring needs to know the memory. The
//! listeners are bound next, so that a port in use is found before the worker registers. Then the agent registers.
//! Connections are accepted only after that, so every client finds a worker that knows its cluster.

use crate::agent::{
    SharedWorkerState, StandbyLink, WorkerStateConfig, report_wall_clock, run_access_checks, run_copier, run_persister,
};
use crate::cache::policy::{Eviction, TierChoice};
use crate::cache::{Cache, Event, PinListing, PinState};
use crate::error::{Error, Result};
use crate::executor::ShardThread;
use crate::io_queue::IoEngine;
use crate::journal::Journal;
use crate::net::acceptor::{Acceptor, bind_unix, remove_stale_sockets};
use crate::shard::{self, Fallback, Inboxes, ShardConfig, ShardInbox, ShardMessage, SharedCache};
use crate::tier::disk::TierConfig;
use crate::tier::mem::{BackingChoice, Grant, Limits};
use crate::warm_restart::{Keeper, KeeperConfig, KeptMemory, Label, Takeover};
use citius_rpc::{Standby, boxed};
use citius_shares::ConnectionSlots;
use citius_understore::{Bridge, Registry};
use citius_wire::units::{PAGE_BYTES, room_bytes};
use citius_wire::{
    CacheUsage, ClusterId, Counters, FileKey, Incarnation, Member, MountId, Register, Ring, Token, WorkerId,
};
use futures::future::BoxFuture;
use std::net::SocketAddr;
use std::os::unix::fs::{DirBuilderExt, MetadataExt};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;
use tokio::net::TcpListener;
use tokio::runtime::Handle;
use tokio::task::JoinHandle;

/// Concurrent fetches from remote under-stores, for each shard.
const FETCHES_PER_SHARD: usize = 64;
/// A worker with few shards still has as many fetches as a store allows by default.
const FETCHES_MIN: usize = 256;
/// Minimum age of a socket that may be removed as stale. A younger one may be bound and not listen yet.
const SOCKET_AGE_MIN: Duration = Duration::from_secs(60);
/// Descriptors of the process for each client connection that may be open.
const DESCRIPTORS_PER_CONNECTION: u64 = 8;
/// Descriptors of the process for each unauthenticated connection that a listener may have. The range below limits the
/// result: with fewer slots, peers would have to be quick; more slots help nobody.
const DESCRIPTORS_PER_HANDSHAKE: u64 = 32;
const HANDSHAKES_RANGE: std::ops::RangeInclusive<u64> = 16..=256;
/// Smallest and largest limit on the connections of a worker. Each may touch a receive buffer of 64 KiB.
const CONNECTIONS_RANGE: std::ops::RangeInclusive<u64> = 16..=131_072;
/// The limit for one shard, where each connection needs one queued operation for receiving and one for sending.
const SHARD_CONNECTIONS_MAX: u64 = 16_384;
/// Connections that the kernel holds until they are accepted. It drops further ones, whose clients then pause for seconds.
const ACCEPT_QUEUE_MAX: i32 = 4096;

/// Configuration of a worker.
#[derive(Clone)]
pub struct WorkerConfig {
    /// The worker's id, which stays the same over restarts.
    pub worker: u64,
    /// Number of this run of the worker, greater than those of all earlier runs.
    pub incarnation: u64,
    /// `HOST:PORT` of the master's metadata RPC.
    pub master: String,
    /// The cluster that the worker belongs to; it refuses all others. `None` for the first one that answers.
    pub cluster: Option<ClusterId>,
    /// The cluster's token.
    pub token: Token,
    /// `HOST:PORT` to listen on for reads and writes. Port 0 picks a free port.
    pub data_listen: String,
    /// `HOST:PORT` under which others reach this worker. `None` for the address that it listens on.
    pub advertise: Option<String>,
    /// Path of the Unix socket for local clients. `None` for no such socket.
    pub socket_path: Option<PathBuf>,
    /// Folder for the journal of `async-through` files, and for spilled blocks. Each worker uses subfolders of its own.
    pub journal_dir: PathBuf,
    /// Name of this host.
    pub host: String,
    /// Name of its zone; empty for none.
    pub zone: String,
    /// Number of shards.
    pub shards: u16,
    /// The CPU core of each shard. Shards beyond the list are not pinned.
    pub cores: Vec<usize>,
    /// `None` for io_uring where it is allowed, and epoll elsewhere.
    pub io_engine: Option<IoEngine>,
    /// Size of the memory tier, in bytes.
    pub memory_bytes: u64,
    /// The kind of its pages.
    pub backing: BackingChoice,
    /// The policy of the memory tier.
    pub eviction: Eviction,
    /// The tiers below memory, the fastest first.
    pub tiers: Vec<TierConfig>,
    /// Chooses among them for each evicted block.
    pub tier_choice: &'static dyn TierChoice,
    /// `None` if the memory tier has nothing to do with earlier and later workers.
    pub keeper: Option<KeeperConfig>,
    /// The kinds of under-stores that can be mounted.
    pub under_stores: Registry,
    /// Answers the reads of clients that reach no master. Without one, the worker takes no part in fallback.
    pub standby: Option<Arc<dyn Standby>>,
}

/// The memory that a worker got.
#[derive(Clone, Debug)]
pub struct MemoryGrant {
    /// Bytes, over all shards.
    pub bytes: u64,
    /// The part of `bytes` that came filled from the previous worker.
    pub taken_over_bytes: u64,
    /// Kind of memory page: `hugetlb`, `thp` or `small`.
    pub backing: &'static str,
    /// Advice for the operator, if the worker got less or slower memory than possible, or no io_uring.
    pub notes: Vec<String>,
}

/// A running worker.
pub struct Worker {
    worker_state: Arc<SharedWorkerState>,
    shards: Vec<Arc<ShardInbox>>,
    threads: Vec<ShardThread>,
    tasks: Vec<JoinHandle<()>>,
    data_address: SocketAddr,
    socket_path: Option<PathBuf>,
    memory: MemoryGrant,
    uses_glommio: bool,
    keeper: Option<Arc<Keeper>>,
}

/// The pins of a worker, for the task that compares them with the namespace.
pub struct Pins(Arc<SharedWorkerState>);

impl Pins {
    /// The version of the worker's view of the cluster, which changes with pins, mounts and the ring; `None` if nothing
    /// is pinned.
    pub fn view_version(&self) -> Option<u64> {
        let view = self.0.view();
        view.rules.iter().any(|rule| rule.is_pinned).then_some(view.version)
    }

    /// The counters of changes to pinned blocks.
    pub fn state(&self) -> PinState {
        self.0.cache.ask(Cache::pin_state)
    }

    /// The current ring of this worker's zone, and this worker.
    pub fn ring(&self) -> (Ring, WorkerId) {
        (self.0.view().zone_ring.clone(), self.0.worker)
    }

    /// Takes the pin from the blocks that the listing lacks.
    pub fn apply(&self, listing: PinListing) {
        self.0.cache.send([Event::Listed(Box::new(listing))]);
    }
}

/// The files in the cache of a worker, for a task that inspects them.
pub struct CachedFiles(Arc<SharedWorkerState>);

impl CachedFiles {
    /// The files whose first block this worker owns and has cached with at least `bytes_min` bytes, in the mounts whose
    /// URIs have this prefix. Each has its version, its mount, and its path in that.
    ///
    /// # Panics
    /// If `bytes_min` is less than 1 MiB.
    pub fn beginning_here(&self, uri_prefix: &str, bytes_min: u64) -> Vec<(FileKey, MountId, Arc<str>)> {
        let view = self.0.view();
        let mounts = view.uris().filter(|(_, uri)| uri.starts_with(uri_prefix));
        let files = mounts.flat_map(|(mount, _)| self.0.cache.ask(|cache| cache.first_blocks(mount, bytes_min)));
        files.map(|(version, file)| (version, file.mount, file.path)).collect()
    }
}

impl Worker {
    /// Starts a worker on the calling tokio runtime and registers it.
    ///
    /// # Errors
    /// If a port is in use, descriptors or memory are not available, or the master refuses the worker.
    #[boxed]
    pub async fn start(config: WorkerConfig) -> Result<Self> {
        if config.shards == 0 {
            return Err(Error::Config("a worker needs at least one shard".into()));
        }
        let journal = open_journal(&config)?;
        let listen_failed = |source| Error::Listen { address: config.data_listen.clone(), source };
        let listener = TcpListener::bind(&config.data_listen).await.map_err(listen_failed)?;
        rustix::net::listen(&listener, ACCEPT_QUEUE_MAX).map_err(|error| listen_failed(error.into()))?;
        let data_address = listener.local_addr().map_err(listen_failed)?;
        let (unix, socket_path) = match config.socket_path.as_deref().map(open_socket).transpose() {
            Ok(unix) => (unix, config.socket_path.clone()),
            Err(error) => {
                tracing::warn!(%error, "clients on this machine are served over TCP, without mapped memory");
                (None, None)
            }
        };

        let takeover = start_keeper(&config).await;
        let keeper = takeover.as_ref().map(|takeover| Arc::clone(&takeover.keeper));
        let hugepages_kept = takeover.as_ref().map_or(0, Takeover::hugepages);
        let grant = Grant::take_with_kept(config.backing, config.memory_bytes, hugepages_kept)
            .map_err(|error| Error::Memory(error.to_string()))?;
        let Shards { threads, inboxes: shards, mut memory, cache, uses_glommio } =
            start_shards(&config, &grant, &journal).await?;
        let disk_weight = (room_bytes(memory.bytes, cache.disk_bytes()) - memory.bytes) / PAGE_BYTES as u64;
        let member = Member {
            worker: WorkerId(config.worker),
            incarnation: Incarnation(config.incarnation),
            data_address: config
                .advertise
                .clone()
                .unwrap_or_else(|| reachable_address(data_address, &config.master).to_string()),
            socket_path: socket_path.as_deref().and_then(Path::to_str).unwrap_or_default().to_owned(),
            host: config.host.clone(),
            shards: config.shards,
            weight: (memory.bytes / PAGE_BYTES as u64).max(1) + disk_weight,
            disk_weight,
            zone: config.zone.clone(),
        };
        let worker_state = SharedWorkerState::new(WorkerStateConfig {
            spill_dir: clear_spill_dir(&config),
            registration: Register { member, backing: memory.backing.to_owned(), memory_bytes: memory.bytes },
            master: config.master,
            cluster: config.cluster,
            journal: Box::new(journal),
            token: config.token.clone(),
            shards: Box::new(Inboxes(shards.clone())),
            cache: Arc::clone(&cache),
            keeper: keeper.as_ref().map(Arc::downgrade).unwrap_or_default(),
            under_stores: config.under_stores,
            runtime: Handle::current(),
            network: &citius_rpc::Tokio,
        });
        for shard in &shards {
            shard.send_unbounded(ShardMessage::SharedWorkerState(Arc::clone(&worker_state)));
        }
        let heartbeat = match worker_state.join().await {
            Ok(heartbeat) => heartbeat,
            Err(error) => {
                stop_shards(&shards, threads).await;
                return Err(error);
            }
        };

        let standby = config.standby.map(|standby| StandbyLink::new(&worker_state, standby));
        let acceptor = new_acceptor(config.token, &worker_state, &shards, standby.clone());
        let mut tasks =
            vec![tokio::spawn(cache.run_clock()), tokio::spawn(report_wall_clock(Arc::clone(&worker_state)))];
        tasks.push(tokio::spawn(Arc::clone(&worker_state).run_heartbeats(heartbeat)));
        restore_devices(&worker_state).await;
        if let Some(takeover) = takeover {
            memory.taken_over_bytes = take_over(takeover, grant, &worker_state, &shards).await;
        }
        worker_state.cache.end_restoring();
        tasks.push(tokio::spawn(Arc::clone(&acceptor).serve_tcp(listener)));
        if let Some(unix) = unix {
            tasks.push(tokio::spawn(acceptor.serve_unix(unix)));
        }
        tasks.push(run_access_checks(Arc::clone(&worker_state)).await);
        tasks.extend(standby.map(|standby| tokio::spawn(standby.run())));
        tasks.extend([
            tokio::spawn(run_persister(Arc::clone(&worker_state))),
            tokio::spawn(run_copier(Arc::clone(&worker_state))),
        ]);
        Ok(Self { worker_state, shards, threads, tasks, data_address, socket_path, memory, uses_glommio, keeper })
    }

    /// The address that it listens on for reads and writes.
    pub fn data_address(&self) -> SocketAddr {
        self.data_address
    }

    /// The cluster that it has joined, as its leader has named it.
    pub fn cluster(&self) -> Option<ClusterId> {
        *self.worker_state.master.named_cluster.borrow()
    }

    /// Number of shards.
    pub fn shards(&self) -> usize {
        self.shards.len()
    }

    /// Whether all shards run on glommio. Those on epoll never do.
    pub fn uses_glommio(&self) -> bool {
        self.uses_glommio
    }

    /// The memory that the worker got.
    pub fn memory(&self) -> &MemoryGrant {
        &self.memory
    }

    /// The counters of all shards, summed.
    pub async fn counters(&self) -> Counters {
        self.worker_state.shards.counters().await
    }

    /// The use of its devices, pins and quotas.
    pub fn cache_usage(&self) -> CacheUsage {
        self.worker_state.cache.usage()
    }

    /// The files in its cache.
    pub fn cached_files(&self) -> CachedFiles {
        CachedFiles(Arc::clone(&self.worker_state))
    }

    /// Its pins.
    pub fn pins(&self) -> Pins {
        Pins(Arc::clone(&self.worker_state))
    }

    /// Waits until `citius workers drain` has saved all files of this worker, and hands its cache on to the others. The
    /// worker should then stop.
    pub async fn released(&self) {
        self.worker_state.released.notified().await;
        // Memory is listed first, because its blocks may be moving to a device. It is handed on last, so that they are
        // the newest at their next owners too.
        let in_memory = Inboxes(self.shards.clone()).blocks_to_hand_on().await;
        let mut blocks = self.worker_state.cache.blocks_to_hand_on();
        blocks.extend(in_memory);
        self.worker_state.hand_on(blocks).await;
    }

    /// Has the files that only this worker holds copied or persisted, until `limit` ends; not at all without one. Then
    /// waits, however long, until no acknowledged `async-through` block depends on its memory. Logs the files that it
    /// could not save, and returns the number of those that are lost.
    pub async fn drain(&self, limit: Option<BoxFuture<'_, ()>>) -> u64 {
        self.worker_state.drain(limit).await
    }

    /// Tells the master that the worker leaves, finishes running operations, and stops. Returns what stays for the next
    /// worker. Without [`Worker::drain`] first, it loses what a crash would lose.
    pub async fn stop(self) -> Option<KeptMemory> {
        self.worker_state.leave().await;
        for task in &self.tasks {
            task.abort();
        }
        self.worker_state.cache.stop_devices().await;
        stop_shards(&self.shards, self.threads).await;
        if let Some(path) = self.socket_path {
            // If another process has replaced the socket, that process will bind its own again.
            let _ = std::fs::remove_file(path);
        }
        self.keeper?.measure().await
    }
}

async fn restore_devices(worker_state: &SharedWorkerState) {
    let cache = Arc::clone(&worker_state.cache);
    let cluster = worker_state.view().cluster_digest();
    tokio::task::spawn_blocking(move || cache.restore(cluster))
        .await
        .expect("errors of a device only take it out of use");
}

/// Starts the keeper, if the worker is to have one. A worker also runs without.
async fn start_keeper(config: &WorkerConfig) -> Option<Takeover> {
    let keeper = config.keeper.clone()?;
    let memory_bytes = config.memory_bytes;
    let started = tokio::task::spawn_blocking(move || Keeper::start(&keeper, memory_bytes)).await.ok()?;
    started
        .inspect_err(|error| {
            tracing::warn!("memory will be empty after a restart, because the keeper cannot start: {error}")
        })
        .ok()?
}

/// Gives the shards their keeper and the memory of the previous worker. Returns the bytes of that memory.
async fn take_over(
    takeover: Takeover,
    grant: Grant,
    worker_state: &SharedWorkerState,
    shards: &[Arc<ShardInbox>],
) -> u64 {
    let view = worker_state.view();
    let keeper = Arc::clone(&takeover.keeper);
    let count = shards.len() as u16;
    let worker = worker_state.worker;
    let last_erasure = worker_state.cache.last_erasure();
    let divide = move || {
        let member = view.ring.member(worker);
        let shard_of = |label: &Label| member.map_or(0, |member| member.shard_of(label.place, label.block.index));
        takeover.divide(view.cluster_digest(), last_erasure, &grant, count, shard_of)
    };
    let (mut shares, joined_pages) = tokio::task::spawn_blocking(divide).await.unwrap_or_default();
    worker_state.cache.resume_erasures(keeper.erased_until());
    if !worker_state.cache.reserve_kept(u64::from(joined_pages) * PAGE_BYTES as u64).await {
        shares.iter_mut().for_each(|share| share.parts.clear());
    }
    // When the keeper answers, it has closed the memfds that do not stay.
    let kept = keeper.measure().await;
    for (mut share, shard) in shares.into_iter().zip(shards) {
        if !worker_state.cache.reserve_kept(u64::from(share.pages) * PAGE_BYTES as u64).await {
            (share.memfds, share.pages) = (Vec::new(), 0);
        }
        worker_state.cache.begin_restoring();
        shard.send_unbounded(ShardMessage::Adopt(share));
    }
    kept.map_or(0, |kept| kept.bytes)
}

/// The shards that have started.
struct Shards {
    threads: Vec<ShardThread>,
    inboxes: Vec<Arc<ShardInbox>>,
    memory: MemoryGrant,
    cache: Arc<SharedCache>,
    uses_glommio: bool,
}

/// Opens the devices, and starts the shards one by one. If one fails, the earlier ones are stopped.
async fn start_shards(config: &WorkerConfig, grant: &Grant, journal: &Arc<Journal>) -> Result<Shards> {
    let bridge = Bridge::new(&Handle::current(), FETCHES_MIN.max(FETCHES_PER_SHARD * usize::from(config.shards)));
    let bytes = u64::from(grant.pages) * PAGE_BYTES as u64;
    let cache = SharedCache::open(
        &config.tiers,
        config.eviction,
        config.tier_choice,
        bytes,
        Limits::of_process().blocks_max(1) as u64,
    )?;
    let (mut threads, mut inboxes) = (Vec::new(), Vec::new());
    let mut notes = Vec::from_iter(grant.note.clone());
    let mut io_engine = config.io_engine;
    let mut uses_glommio = io_engine != Some(IoEngine::Epoll);
    for number in 0..config.shards {
        let parts = ShardConfig {
            number,
            shards: config.shards,
            core: config.cores.get(usize::from(number)).copied(),
            io_engine,
            grant: grant.clone(),
            cache: Arc::clone(&cache),
            bridge: bridge.clone(),
            journal: Arc::clone(journal),
        };
        let (thread, inbox, fallback) = match shard::start(parts) {
            Ok(started) => started,
            Err(source) => {
                stop_shards(&inboxes, threads).await;
                return Err(Error::Shard { shard: number, source });
            }
        };
        threads.push(thread);
        inboxes.push(inbox);
        let Some(fallback) = fallback else { continue };
        // The locked memory may have been enough for the first ones.
        let which = if number == 0 { "shards".to_owned() } else { format!("all shards but {number}") };
        match fallback {
            Fallback::NoIoUring(refusal) => {
                notes.push(format!("{which} use epoll, because {refusal}"));
                io_engine = Some(IoEngine::Epoll);
            }
            Fallback::NoGlommio(reason) if uses_glommio => notes.push(format!("{which} run without glommio: {reason}")),
            Fallback::NoGlommio(_) => {}
        }
        uses_glommio = false;
    }
    let memory = MemoryGrant { bytes, taken_over_bytes: 0, backing: grant.backing.name(), notes };
    Ok(Shards { threads, inboxes, memory, cache, uses_glommio })
}

async fn stop_shards(shards: &[Arc<ShardInbox>], threads: Vec<ShardThread>) {
    for shard in shards {
        shard.send_unbounded(ShardMessage::Stop);
    }
    let join = move || {
        for thread in threads {
            if let Err(reason) = thread.join() {
                tracing::error!(reason, "a shard failed");
            }
        }
    };
    let joined = tokio::task::spawn_blocking(join).await;
    if let Err(error) = joined {
        tracing::error!(%error, "cannot wait for the threads of the shards");
    }
}

fn new_acceptor(
    token: Token,
    worker_state: &SharedWorkerState,
    shards: &[Arc<ShardInbox>],
    standby: Option<Arc<StandbyLink>>,
) -> Arc<Acceptor> {
    let descriptors = Limits::of_process().descriptors;
    let share = |descriptors_each: u64, range: &std::ops::RangeInclusive<u64>| {
        (descriptors / descriptors_each).clamp(*range.start(), *range.end())
    };
    Arc::new(Acceptor {
        tls: citius_tls::Acceptor::new(&token, []),
        token,
        worker: worker_state.worker,
        zone: worker_state.zone().to_owned(),
        epoch: Arc::clone(&worker_state.epoch),
        shards: shards.iter().map(|shard| (Arc::clone(shard), ConnectionSlots::new(SHARD_CONNECTIONS_MAX))).collect(),
        standby,
        connections: ConnectionSlots::new(share(DESCRIPTORS_PER_CONNECTION, &CONNECTIONS_RANGE)),
        handshakes_max: share(DESCRIPTORS_PER_HANDSHAKE, &HANDSHAKES_RANGE) as usize,
    })
}

fn open_journal(config: &WorkerConfig) -> Result<Arc<Journal>> {
    let path = config.journal_dir.join(WorkerId(config.worker).to_string());
    Journal::open(&path, Handle::current()).map_err(|source| Error::Journal { path, source })
}

/// Removes the spilled blocks of the previous run, whose writes have ended with it. Returns their folder.
fn clear_spill_dir(config: &WorkerConfig) -> PathBuf {
    let path = config.journal_dir.join(format!("{}.spill", WorkerId(config.worker)));
    if let Some(error) =
        std::fs::remove_dir_all(&path).err().filter(|error| error.kind() != std::io::ErrorKind::NotFound)
    {
        tracing::warn!(path = %path.display(), %error, "cannot remove the spilled blocks of the previous run");
    }
    path
}

fn open_socket(path: &Path) -> Result<tokio::net::UnixListener> {
    let failed = |source| Error::Socket { path: path.to_owned(), source };
    if let Some(dir) = path.parent() {
        std::fs::DirBuilder::new().recursive(true).mode(0o700).create(dir).map_err(failed)?;
        check_private(dir).map_err(failed)?;
        remove_stale_sockets(dir, SOCKET_AGE_MIN);
    }
    bind_unix(path).map_err(failed)
}

/// Refuses a folder in which other users can replace the socket by their own.
fn check_private(dir: &Path) -> std::io::Result<()> {
    let metadata = std::fs::symlink_metadata(dir)?;
    let is_own = metadata.is_dir() && metadata.uid() == rustix::process::geteuid().as_raw();
    if is_own && metadata.mode() & 0o022 == 0 {
        return Ok(());
    }
    let reason = "other users can write to this folder: set XDG_RUNTIME_DIR to a folder of your own";
    Err(std::io::Error::new(std::io::ErrorKind::PermissionDenied, reason))
}

/// Replaces a listen address such as `0.0.0.0` by the address from which this machine reaches the master.
fn reachable_address(listen: SocketAddr, master: &str) -> SocketAddr {
    // Connecting a datagram socket looks up the route, and sends nothing.
    let routed = || {
        let socket = std::net::UdpSocket::bind((listen.ip(), 0)).ok()?;
        master.split(',').find_map(|master| socket.connect(master).ok())?;
        Some(SocketAddr::new(socket.local_addr().ok()?.ip().to_canonical(), listen.port()))
    };
    listen.ip().is_unspecified().then(routed).flatten().unwrap_or(listen)
}
