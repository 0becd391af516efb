//! The client, and the state that it shares with its files, writers and listings.

use crate::activity::counts::Counts;
use crate::calls::retry::{Retry, is_retryable};
use crate::cluster::fallback::Fallback;
use crate::cluster::routes::Rings;
use crate::cluster::session::Session;
use crate::config::Config;
use crate::endpoint::Endpoint;
use crate::endpoint::sign_in::{RENEWAL_CHECK_INTERVAL, Renewal};
use crate::error::Error;
use crate::freshness::{EarlierReads, ReadBoard, Scans};
use crate::mapped::blocks::BlockCache;
use crate::mapped::file_map::FileMaps;
use crate::metadata::MetadataCache;
use crate::metadata::stale_versions::StaleVersions;
use crate::read::ahead::planner::Planner;
use crate::stats::{ClientStats, Stats};
use citius_rpc::{Deadline, Dialer, Fault, Masters, Peers, Runtime, Usage, boxed, race};
use citius_wire::{ClientId, LEADER_PROBE_INTERVAL, MountId, Serial, Status};
use core::fmt;
use core::sync::atomic::{AtomicU64, Ordering};
use core::time::Duration;
use parking_lot::Mutex;
use std::collections::{BTreeSet, HashSet};
use std::sync::{Arc, OnceLock, Weak};

const CONNECT_INTERVAL: Duration = Duration::from_millis(100);

/// A connection to one Citius cluster, for async code. It works with every executor.
///
/// Cloning is cheap, and all clones share connections, mapped blocks and counters. Any number of calls can be in flight
/// at the same time, and none waits for another; a program needs only one client per cluster.
///
/// Dropping a future cancels its call, like a time limit: a change may still take effect.
#[derive(Clone)]
pub struct AsyncClient(pub(crate) Arc<ClientInner>);

/// State shared by all clones of a client and by the files, writers and listings that it opened.
pub(crate) struct ClientInner {
    pub(crate) config: Config,
    pub(crate) dialer: Arc<Dialer>,
    pub(crate) renewal: Mutex<Option<Renewal>>,
    pub(crate) masters: Arc<Masters>,
    pub(crate) fallback: Arc<Fallback>,
    pub(crate) metadata: Arc<Mutex<MetadataCache>>,
    pub(crate) scans: Mutex<Scans>,
    pub(crate) earlier_reads: Arc<Mutex<EarlierReads>>,
    pub(crate) read_board: Mutex<ReadBoard>,
    pub(crate) peers: Peers,
    pub(crate) rings: Rings,
    /// Each query for the reason of a wait holds a clone, so that they can be counted.
    pub(crate) questions: Arc<()>,
    pub(crate) stale_versions: StaleVersions,
    /// Mounts of a source and a target, between which no under-store copies files by itself.
    pub(crate) mounts_without_copy: Mutex<BTreeSet<[MountId; 2]>>,
    pub(crate) stats: Stats,
    pub(crate) counts: OnceLock<Arc<Counts>>,
    pub(crate) blocks: BlockCache,
    /// Each unfinished block holds a clone, so that they can be counted.
    pub(crate) unfinished_blocks: Arc<()>,
    pub(crate) file_maps: FileMaps,
    pub(crate) session: Arc<Session>,
    pub(crate) planner: Planner,
    /// The sockets of the workers whose recalls of mapped blocks a task waits for.
    pub(crate) recall_listeners: Mutex<HashSet<String>>,
    pub(crate) host: String,
    serial_next: AtomicU64,
}

impl AsyncClient {
    /// Connects to the master and authenticates.
    ///
    /// Asks each master once, so that a wrong address is reported at once. A master that takes the connection but is too
    /// busy to answer is waited for, up to [`Config::timeout`]. If a worker on this host has lost the masters too, the client starts in fallback. Otherwise workers are
    /// connected to when they are first needed.
    ///
    /// # Errors
    /// `Unavailable` or `TimedOut` if no master answers at the address; `Unauthenticated` if the token is not the
    /// cluster's.
    pub async fn connect(endpoint: Endpoint, config: Config) -> Result<Self, Error> {
        Self::connect_as(None, endpoint, config).await
    }

    /// With the id of a dead client it may only repeat changes of that one, whose serials it does not know.
    #[boxed]
    pub(crate) async fn connect_as(
        dead: Option<ClientId>,
        mut endpoint: Endpoint,
        mut config: Config,
    ) -> Result<Self, Error> {
        if config.consistency.asks_store {
            config.cached_names_max = 0;
        }
        endpoint.renew(&config).await;
        let mut id = [0; 16];
        config.runtime.fill_random(&mut id).map_err(|error| Error::new(Status::Internal, error.to_string()))?;
        let (known, mut file) = endpoint.read_masters();
        let dialer = Arc::new(config.dialer(endpoint.token, dead.unwrap_or(ClientId(id))));
        let masters = Arc::new(Masters::new(Arc::clone(&dialer), known));
        let metadata = Arc::new(Mutex::new(MetadataCache::new(config.cached_names_max)));
        let fallback = Fallback::new(&masters, &config);
        let shared = Arc::new(ClientInner {
            renewal: Mutex::new(endpoint.renewal),
            session: Session::new(Arc::clone(&masters), Arc::clone(&fallback), Arc::clone(&metadata), config.runtime),
            masters,
            fallback,
            metadata,
            scans: Mutex::default(),
            earlier_reads: config
                .shared_reads
                .clone()
                .map_or_else(|| Arc::new(Mutex::new(EarlierReads::new(config.is_posix_mount()))), |shared| shared.0),
            read_board: Mutex::default(),
            peers: Peers::new(Arc::clone(&dialer)),
            rings: Rings::default(),
            questions: Arc::default(),
            stale_versions: StaleVersions::default(),
            mounts_without_copy: Mutex::default(),
            stats: Stats::default(),
            counts: OnceLock::new(),
            blocks: BlockCache::new(config.mapped_blocks_max.max(1)),
            unfinished_blocks: Arc::default(),
            file_maps: FileMaps::default(),
            planner: Planner::default(),
            recall_listeners: Mutex::default(),
            host: config
                .host_name
                .clone()
                .unwrap_or_else(|| rustix::system::uname().nodename().to_string_lossy().into_owned()),
            serial_next: AtomicU64::new(1),
            config,
            dialer,
        });
        if shared.renewal.lock().is_some() {
            let renew = keep_signed_in(Arc::downgrade(&shared), shared.config.clone());
            shared.config.runtime.spawn(renew).map_err(|error| Error::new(Status::Internal, error.to_string()))?;
        }
        shared.meet_cluster(&endpoint.master).await?;
        if shared.config.stays_connected {
            // A write that fails is repeated at the next check.
            let mut remember =
                move |masters: &Masters| drop(file.as_mut().map(|file| file.update(masters.addresses())));
            remember(&shared.masters);
            // A process that cannot start a thread can still make blocking calls.
            drop(shared.masters.stay_connected(remember));
        }
        Ok(Self(shared))
    }

    /// The endpoint for a further client, with all masters that this one has learnt of.
    pub fn endpoint(&self) -> Endpoint {
        let renewal = self.0.renewal.lock().clone();
        Endpoint { renewal, ..Endpoint::new(self.0.masters.addresses().join(","), self.0.dialer.token()) }
    }

    /// The masters that this client has learnt of, in the form of [`Endpoint::master`]. This is the only method that a
    /// forked process may call on a client of its parent. Returns `None` if another thread was using the addresses.
    pub fn masters_after_fork(&self) -> Option<String> {
        Some(self.0.masters.try_addresses()?.join(","))
    }

    /// Lets this client also try the masters that `other` knows, whenever it has lost the leader. In a server with a
    /// client for each user, only the server's own client then has to [stay connected](Config::stays_connected). The
    /// clients also tell each other when no master answers.
    #[must_use]
    pub fn with_masters_of(self, other: &Self) -> Self {
        self.0.masters.fall_back_on(&other.0.masters);
        self.0.fallback.join(&other.0.fallback);
        self
    }

    /// The random id of this client. Each [`AsyncClient::connect`] generates a new one.
    pub fn id(&self) -> ClientId {
        self.0.dialer.client
    }

    /// A snapshot of the client's counters.
    pub fn stats(&self) -> ClientStats {
        let opens_ahead_used = self.0.metadata.lock().used_opens;
        ClientStats { connects: self.0.dialer.connects(), opens_ahead_used, ..self.0.stats.snapshot() }
    }

    /// `HOST:PORT` of the master that led at the last call.
    pub fn master(&self) -> String {
        self.0.masters.leader().name().to_owned()
    }

    /// The configuration that was passed to [`AsyncClient::connect`].
    pub fn config(&self) -> &Config {
        &self.0.config
    }
}

/// Repeats `connect` while it fails for lack of a master, as `is_absence` tells, for at most `limit`.
///
/// # Errors
/// The last error of `connect`.
pub async fn connect_patiently<T, E, Attempt: Future<Output = Result<T, E>>>(
    runtime: &'static dyn Runtime,
    limit: Duration,
    connect: impl Fn() -> Attempt,
    is_absence: impl Fn(&E) -> bool,
) -> Result<T, E> {
    let began = runtime.now();
    loop {
        match connect().await {
            Err(error) if is_absence(&error) && runtime.elapsed(began) < limit => runtime.sleep(CONNECT_INTERVAL).await,
            connected => return connected,
        }
    }
}

impl fmt::Debug for AsyncClient {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Client({} of {})", self.id(), self.master())
    }
}

impl ClientInner {
    /// Connects to a master or, if none answers, to the standby of a worker on this host.
    async fn meet_cluster(&self, masters: &str) -> Result<(), Error> {
        let deadline = self.deadline();
        let meet_master = async {
            let mut retry = Retry::new(deadline, self);
            loop {
                let Some(fault) = self.masters.checkout(Usage::Small, deadline).await.err() else { return Ok(()) };
                // Without a leader, the first call waits for the election.
                if fault.status() == Status::NotLeader
                    || matches!(fault, Fault::Refused(_) | Fault::Broken(_)) && self.fallback.connect().await
                {
                    return Ok(());
                }
                // In a crowd, a master is silent, closes the oldest handshakes, or has no free connection.
                let is_busy = is_retryable(&fault) && !matches!(fault, Fault::Refused(_));
                let error = Error::from_fault(fault.within(deadline), masters);
                if !is_busy {
                    return Err(error);
                }
                retry.wait(error).await?;
            }
        };
        let meet_standby = async {
            loop {
                self.config.runtime.sleep(LEADER_PROBE_INTERVAL).await;
                if self.fallback.connect().await {
                    return Ok(());
                }
            }
        };
        race(meet_master, meet_standby).await
    }

    /// Deadline for a call that starts now.
    pub(crate) fn deadline(&self) -> Deadline {
        self.deadline_after(self.config.timeout)
    }

    /// Deadline for a call that starts now and waits for whole blocks.
    pub(crate) fn transfer_deadline(&self) -> Deadline {
        self.deadline_after(self.config.transfer_timeout.max(self.config.timeout))
    }

    /// Deadline for a writer that starts to wait for its turn now.
    pub(crate) fn wait_deadline(&self) -> Deadline {
        self.transfer_deadline().at_most(self.config.wait_timeout.unwrap_or(Duration::MAX))
    }

    /// Reserves consecutive serials for `count` operations and returns the first.
    pub(crate) fn reserve_serials(&self, count: usize) -> Serial {
        Serial(self.serial_next.fetch_add(count as u64, Ordering::Relaxed))
    }

    /// A deadline `allowed` from now.
    pub(crate) fn deadline_after(&self, allowed: Duration) -> Deadline {
        Deadline::on(self.config.runtime, allowed)
    }
}

/// Renews a client's token in the background until the client is dropped.
#[boxed]
async fn keep_signed_in(client: Weak<ClientInner>, config: Config) {
    loop {
        config.runtime.sleep(RENEWAL_CHECK_INTERVAL).await;
        let Some(mut endpoint) = client.upgrade().map(|inner| AsyncClient(inner).endpoint()) else { return };
        endpoint.renew(&config).await;
        let Some(client) = client.upgrade() else { return };
        if !endpoint.token.matches(&client.dialer.token()) {
            client.masters.replace_token(endpoint.token).await;
        }
        *client.renewal.lock() = endpoint.renewal;
    }
}
