//! The master process: starts its components in order, and stops them in order.
//!
//! ```text
//!  start: bind listeners ▶ check the format of the home ▶ replay the log ▶ first start only: check the root store, and
//!         create the cluster ▶ if it leads: begin a term ▶ serve RPC and HTTP ▶ if it is no voter yet: join
//! ```
//! The listeners are bound first, so that a port in use is reported before anything is changed.

use std::convert::Infallible;
use std::fs;
use std::net::{SocketAddr, TcpListener};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use citius_rpc::boxed;
use citius_shares::{Pacer, SharedPool};
use citius_understore::{FOLDERS, Registry, redact};
use citius_wire::{ClusterId, Failure, MacKey, NamespacePath, SCRATCH_URI, Secret, SharedLimit, Token};
use tokio::runtime::Handle;
use tokio::sync::watch;

use crate::callers::Viewer;
use crate::error::Error;
use crate::fault::FaultHook;
use crate::flusher::status::BacklogScope;
use crate::http::{AppState, HttpApplicationFactory, ListenAddresses};
use crate::leader::{Addresses, ServiceConfig};
use crate::member::transport::TcpTransport;
use crate::member::{Member, Term, join};
use crate::raft::Raft;
use crate::rpc::RpcServer;
use crate::schedule::spawn_until_stopped;
use crate::service::Service;
use crate::state::{Change, LOG_FORMAT, MountSpec};
use crate::state_machine::StateMachine;
use crate::stores::keyring::{Keyring, random};
use crate::stores::table::{HOME_ROOT, folder_of, mount_spec, open_checked, resolve_home_root, store_spec};
use crate::view::CACHE_BYTES_DEFAULT;
use crate::{home, http, raft, rpc};

/// Default writer lease: a write is aborted if its client is silent for this long.
const LEASE_MS_DEFAULT: u32 = 60_000;
/// How long a stopping master waits for attributes to be stored in their buckets.
const STORE_ATTRIBUTES_TIMEOUT: Duration = Duration::from_secs(2);
/// Default interval between the heartbeats of a worker.
const HEARTBEAT_MS_DEFAULT: u32 = 1_000;
/// Default number of missed heartbeats after which a worker is removed from the ring.
const HEARTBEATS_MISSED_MAX_DEFAULT: u32 = 10;
/// The metadata RPC may use one in this many of the process's file descriptors. The log, the under-stores and, in a
/// process with a worker, its blocks need the others.
const RPC_CONNECTIONS_DIVISOR: u64 = 8;
/// HTTP may use one in this many file descriptors: it only serves a few browsers and metric scrapers.
const HTTP_CONNECTIONS_DIVISOR: u64 = 16;
/// Limits of the HTTP connections. More than a few hundred are never useful.
const HTTP_CONNECTIONS_RANGE: std::ops::RangeInclusive<u64> = 16..=1_024;
/// Unauthenticated connections may use one in this many file descriptors, separately for RPC and HTTP.
const UNAUTHENTICATED_DIVISOR: u64 = 32;
/// Limits of the unauthenticated connections. With fewer, honest clients could be evicted before they authenticate;
/// more have no benefit.
const UNAUTHENTICATED_RANGE: std::ops::RangeInclusive<u64> = 16..=256;
/// Limits of the RPC connections. A cluster needs at least the minimum, whatever the limit of open files.
const RPC_CONNECTIONS_RANGE: std::ops::RangeInclusive<u64> = 16..=u32::MAX as u64;
/// Default time after which an idle connection of the metadata RPC is closed.
const RPC_IDLE_MS_DEFAULT: u64 = 600_000;
/// Default validity of a capability.
const CAPABILITY_MS_DEFAULT: u64 = 3_600_000;
/// Default limit of the backlog.
const BACKLOG_BYTES_DEFAULT: u64 = 16 << 30;
/// How often a master that was stopped by a full disk checks for free space.
const RESUME_INTERVAL: Duration = Duration::from_millis(500);
/// The upper limit for the interval between checks for free space. The interval doubles each time that a restart fails
/// although there was space.
const RESUME_INTERVAL_MAX: Duration = Duration::from_secs(60);

/// The under-store to mount at `/` when a home is started for the first time.
#[derive(Clone, PartialEq, Eq)]
pub struct RootSpec {
    /// The URI of the under-store.
    pub uri: String,
    /// Its options; values may be secrets.
    pub options: Vec<(String, Secret)>,
    /// How long its metadata may be cached: -1 for ever, 0 never, otherwise milliseconds; `None` for the default of its
    /// scheme.
    pub sync_interval_ms: Option<i64>,
}

/// The configuration of a master.
#[derive(Clone)]
#[non_exhaustive]
pub struct MasterConfig {
    /// The folder with all state of the master. The caller locks it.
    pub home: PathBuf,
    /// The listen address of the metadata RPC; port 0 picks a free port.
    pub rpc_listen: SocketAddr,
    /// The listen address of HTTP; port 0 picks a free port.
    pub http_listen: SocketAddr,
    /// `HOST:PORT` at which others reach the metadata RPC. By default it is the listen address, with the name of this
    /// host instead of an address such as `0.0.0.0`.
    pub advertise: Option<String>,
    /// Masters of a cluster to join, with commas between them. Without any, an empty home founds a new cluster.
    pub join: Option<String>,
    /// Whether an empty home founds a new cluster in spite of `join`, once all other masters there have said that they
    /// have no log.
    pub is_founder: bool,
    /// The token that clients and workers must present.
    pub token: Token,
    /// The certificates of RPC and HTTP, and the connections that must have TLS.
    pub tls: citius_tls::Acceptor,
    /// The under-store of `/`; by default a folder in the home. It can only be chosen at the first start.
    pub root: Option<RootSpec>,
    /// The kinds of under-stores that can be mounted; only folders by default.
    pub under_stores: Registry,
    /// Host names that HTTP clients may use for this machine, besides addresses and `localhost`.
    pub hosts: Vec<String>,
    /// Routes besides health and metrics.
    pub http_application: HttpApplicationFactory,
    /// Where changes and refusals are recorded; nowhere by default.
    pub audit: Option<Arc<crate::AuditLog>>,
    /// The OpenID Connect providers whose ID tokens sign users in.
    pub providers: Vec<crate::Provider>,
    /// The writer lease: a write is aborted if its client is silent for this long.
    pub lease_ms: u32,
    /// The interval between the heartbeats of a worker.
    pub heartbeat_ms: u32,
    /// A worker is removed from the ring after this many missed heartbeats.
    pub heartbeats_missed_max: u32,
    /// The worker in this master's process. It stays in the ring however late its heartbeats are, because it is not dead.
    pub own_worker: Option<u64>,
    /// How long a capability is valid.
    pub capability_ms: u64,
    /// New `async-through` writers wait while this many bytes wait to be persisted.
    pub backlog_bytes_max: u64,
    /// The memory for the cache of under-store metadata, in bytes. Each cached file takes about 512 bytes.
    pub cache_bytes_max: usize,
    /// The number of RPC threads, at most 4; 0 for half the number of cores.
    pub rpc_threads: usize,
    /// Limit for the authenticated connections of the metadata RPC. An eighth of them is reserved for peers that have
    /// the cluster's token, such as workers.
    pub rpc_connections_max: usize,
    /// An idle connection of the metadata RPC is closed after this time.
    pub rpc_idle_ms: u64,
    /// Limit of authenticated HTTP connections.
    pub http_connections_max: usize,
    /// A snapshot is taken after this many bytes of log; `None` for the default of the log.
    pub snapshot_log_bytes: Option<u64>,
    /// Whether `raft/`, `root/` and the store key are deleted at shutdown.
    pub ephemeral: bool,
    /// Crashes the master at a point that a test chooses.
    #[doc(hidden)]
    pub fault: Option<FaultHook>,
}

impl MasterConfig {
    /// The default configuration of a master in `home`, on free ports of the loopback address.
    pub fn new(home: impl Into<PathBuf>, token: Token) -> Self {
        let any_port = SocketAddr::from(([127, 0, 0, 1], 0));
        Self {
            home: home.into(),
            rpc_listen: any_port,
            http_listen: any_port,
            advertise: None,
            join: None,
            is_founder: false,
            tls: citius_tls::Acceptor::new(&token, []),
            token,
            root: None,
            under_stores: Registry::new(&[FOLDERS, crate::SCRATCH]),
            hosts: Vec::new(),
            http_application: HttpApplicationFactory::default(),
            audit: None,
            providers: Vec::new(),
            lease_ms: LEASE_MS_DEFAULT,
            heartbeat_ms: HEARTBEAT_MS_DEFAULT,
            heartbeats_missed_max: HEARTBEATS_MISSED_MAX_DEFAULT,
            own_worker: None,
            capability_ms: CAPABILITY_MS_DEFAULT,
            backlog_bytes_max: BACKLOG_BYTES_DEFAULT,
            cache_bytes_max: CACHE_BYTES_DEFAULT,
            rpc_threads: 0,
            rpc_connections_max: part_of_open_files(RPC_CONNECTIONS_DIVISOR, RPC_CONNECTIONS_RANGE),
            rpc_idle_ms: RPC_IDLE_MS_DEFAULT,
            http_connections_max: part_of_open_files(HTTP_CONNECTIONS_DIVISOR, HTTP_CONNECTIONS_RANGE),
            snapshot_log_bytes: None,
            ephemeral: false,
            fault: None,
        }
    }

    /// Raises the limit for RPC connections to two thirds of the process's file descriptors. Use this if the process
    /// runs no worker, which would need many descriptors itself.
    #[must_use]
    pub fn without_worker(self) -> Self {
        Self { rpc_connections_max: part_of_open_files(1, RPC_CONNECTIONS_RANGE) / 3 * 2, ..self }
    }
}

/// A running master. Dropping it without [`Master::shutdown`] has the effect of a crash.
pub struct Master {
    member: Arc<Member>,
    addresses: ListenAddresses,
    stop: watch::Sender<bool>,
    /// `None` once the master is closed.
    servers: Option<(RpcServer, tokio::task::JoinHandle<()>)>,
    /// The configuration for a start after a full disk.
    config: MasterConfig,
}

impl Master {
    /// Starts a master on the current tokio runtime, and returns once it is a voter. The only master then serves; one
    /// of several may still wait for an election.
    ///
    /// # Errors
    /// Any [`Error`]. Nothing keeps running in that case.
    #[boxed]
    pub async fn start(config: MasterConfig) -> Result<Self, Error> {
        let raft_dir = config.home.join("raft");
        let listen_file = raft_dir.join(home::LISTEN_FILE);
        let (rpc_listener, rpc_address) = listen_for_rpc(config.rpc_listen, &listen_file)?;
        let (http_listener, http_address) = listen("HTTP", config.http_listen)?;
        let addresses = ListenAddresses { rpc: rpc_address, http: http_address };
        let advertised = config.advertise.clone().unwrap_or_else(|| default_advertised(rpc_address));
        let (member, term) = open_member(&config, [&rpc_listener, &http_listener], addresses, &advertised).await?;

        if term.is_some() {
            member.follow_encryption(&raft_dir).await;
        }

        let (stop, stopped) = watch::channel(false);
        let running = Arc::clone(&member);
        spawn_until_stopped(&stop, async move {
            tokio::join!(
                running.run(term),
                running.hand_over_when_cut_off(),
                running.retire_former_masters(),
                running.upgrade_log_format(),
                running.keep_secrets_encrypted(&raft_dir)
            );
        });
        let unauthenticated_max = part_of_open_files(UNAUTHENTICATED_DIVISOR, UNAUTHENTICATED_RANGE);
        let shared = rpc_shared(&config, &member, unauthenticated_max, stopped.clone());
        let rpc = RpcServer::start(rpc_listener, rpc_threads(config.rpc_threads), shared)
            .map_err(Error::listen("the metadata RPC", rpc_address))?;
        let application = (config.http_application.0)(addresses);
        if let Some(calls) = &application.calls {
            member.config.http_calls.get_or_init(|| calls.clone());
        }
        let http_state = AppState {
            application,
            member: Arc::clone(&member),
            tls: config.tls.clone(),
            audit: config.audit.clone(),
            hosts: config.hosts.clone(),
            connections_max: config.http_connections_max,
            unauthenticated_max,
        };
        let http = http::start(http_listener, http_state, stopped).map_err(Error::listen("HTTP", http_address))?;
        let seeds = config.join.clone();
        // Adjust the configuration for a restart after a full disk. The restart keeps the same ports. It does not join
        // the cluster, because a master that was removed meanwhile must not come back.
        let config = MasterConfig { rpc_listen: rpc_address, http_listen: http_address, join: None, ..config };
        let master = Self { member, addresses, stop, servers: Some((rpc, http)), config };
        let member = Arc::clone(&master.member);
        match member.join(seeds.as_deref(), &advertised).await {
            Ok(true) => {}
            Ok(false) => spawn_until_stopped(&master.stop, async move {
                member.confirm_membership(seeds.as_deref(), &advertised).await;
            }),
            Err(failure) => {
                master.shutdown().await;
                return Err(Error::Join(failure));
            }
        }
        master.save_store_keys().await;
        Ok(master)
    }

    /// Called when this master has joined and before it stops, because the next start may have another token, which
    /// does not open the keys in the log.
    async fn save_store_keys(&self) {
        if let Err(error) = self.member.save_store_keys(&self.config.home).await {
            tracing::warn!(%error, "cannot save the store key");
        }
    }

    /// Runs until `end` completes. If a full disk stops the Raft log meanwhile, the master restarts as soon as there is
    /// space again.
    ///
    /// A failed sync cannot safely be retried, so the restart is a full start, which reads the log from disk again. It
    /// happens within this process, because a worker in the same process may hold the only copy of a file.
    pub async fn run_until<T>(&mut self, end: impl Future<Output = T>) -> T {
        tokio::select! {
            result = end => result,
            never = self.resume_after_full_disk() => match never {},
        }
    }

    async fn resume_after_full_disk(&mut self) -> Infallible {
        let mut interval = RESUME_INTERVAL;
        loop {
            tokio::time::sleep(interval).await;
            if !self.member.raft.is_stopped_by_full_disk() {
                continue;
            }
            let raft_dir = self.config.home.join("raft");
            if !tokio::task::spawn_blocking(move || home::has_room(&raft_dir)).await.unwrap_or(false) {
                continue;
            }
            tracing::warn!("the disk has room again, so the master reads its log and goes on");
            self.close().await;
            match Self::start(self.config.clone()).await {
                Ok(resumed) => {
                    *self = resumed;
                    interval = RESUME_INTERVAL;
                }
                Err(error) => {
                    interval = RESUME_INTERVAL_MAX.min(2 * interval);
                    tracing::error!("the master cannot go on, and tries again in {interval:?}: {error}");
                }
            }
        }
    }

    /// The address of the metadata RPC.
    pub fn rpc_address(&self) -> SocketAddr {
        self.addresses.rpc
    }

    /// The address of HTTP.
    pub fn http_address(&self) -> SocketAddr {
        self.addresses.http
    }

    /// Whether the master serves requests: while it leads, and its log works.
    pub fn ready(&self) -> bool {
        self.member.service().is_some_and(|service| service.leader.check_read_lease().is_ok())
    }

    /// The number of files that wait to be persisted.
    pub fn backlog_files(&self) -> u64 {
        self.member.raft.with_state(|machine| machine.state.backlog().files() as u64)
    }

    /// The number of acknowledged mkdirs and deletes that have not been applied to their buckets yet.
    pub fn deferred_changes(&self) -> u64 {
        self.member.raft.with_state(|machine| machine.state.pending().deferred_count() as u64)
    }

    /// The number of paths that have attributes or a recorded modification time in the replicated state.
    pub fn described_paths(&self) -> usize {
        self.member.raft.with_state(|machine| {
            machine.state.mounts().iter().map(|mount| machine.state.entries().described_paths(mount.id)).sum()
        })
    }

    /// Cancels the delay before the first upload for all files that wait to be persisted. Some files are otherwise held
    /// back until their job or multipart upload is committed.
    pub fn hasten_backlog(&self) {
        if let Some(service) = self.member.service() {
            service.flusher.hasten(&citius_wire::NamespacePath::root(), u64::MAX, BacklogScope::All);
        }
    }

    /// The current warnings of the cluster; none on a follower.
    pub fn warnings(&self) -> Vec<String> {
        self.member
            .service()
            .map(|service| service.cluster.cluster_info(Viewer::SUPERUSER).warnings)
            .unwrap_or_default()
    }

    /// Stops accepting, closes all connections, and closes the log with everything that it has acknowledged. When this
    /// returns, another process can start in the same home. Returns the number of changes that their stores still lack:
    /// files, mkdirs, deletes, and directories with changed attributes.
    pub async fn shutdown(mut self) -> u64 {
        let mut unstored = 0;
        if let Some(service) = self.member.service() {
            // Try to write changed attributes to their buckets. Any that are not written stay in the Raft log, but a
            // cluster that later mounts the bucket with another home directory would not see them.
            drop(
                tokio::time::timeout(
                    STORE_ATTRIBUTES_TIMEOUT,
                    service.flusher.flush_indexes_around(&citius_wire::NamespacePath::root()),
                )
                .await,
            );
            unstored = service.flusher.unstored_indexes();
        }
        unstored += self.backlog_files() + self.deferred_changes();
        self.close().await;
        if !self.config.ephemeral {
            self.save_store_keys().await;
            return unstored;
        }
        drop(fs::remove_file(self.config.home.join(home::STORE_KEY_FILE)));
        for folder in ["raft", "root"].map(|name| self.config.home.join(name)) {
            if let Err(error) = fs::remove_dir_all(&folder) {
                tracing::warn!(folder = %folder.display(), %error, "cannot delete an ephemeral folder");
            }
        }
        unstored
    }

    /// Stops the tasks and the servers, and closes the log. It can be repeated.
    async fn close(&mut self) {
        self.stop.send_replace(true);
        if let Some((rpc, http)) = self.servers.take() {
            drop(tokio::task::spawn_blocking(move || rpc.join()).await);
            // An error means a panic, which the panic hook has already reported.
            drop(http.await);
        }
        self.member.raft.shutdown().await;
    }
}

pub(crate) fn rpc_shared(
    config: &MasterConfig,
    member: &Arc<Member>,
    unauthenticated_max: usize,
    stop: watch::Receiver<bool>,
) -> rpc::Shared {
    rpc::Shared {
        member: Arc::clone(member),
        tls: config.tls.clone(),
        providers: config.providers.clone(),
        refusals: rpc::Refusals::default(),
        unauthenticated_max,
        serving: serving(config, Arc::clone(&member.rpc)),
        stop,
    }
}

pub(crate) fn serving(config: &MasterConfig, counters: Arc<rpc::RpcCounters>) -> Arc<rpc::Serving> {
    Arc::new(rpc::Serving {
        audit: config.audit.clone(),
        counters,
        scan_starts: Default::default(),
        pacer: Pacer::new(rpc_threads(config.rpc_threads)),
        idle_timeout: Duration::from_millis(config.rpc_idle_ms),
        background: Handle::current(),
    })
}

pub(crate) fn service_config(config: &MasterConfig, home_root: String) -> ServiceConfig {
    ServiceConfig {
        audits_opens: config.audit.as_ref().is_some_and(|log| log.has_opens),
        home_root,
        addresses: Addresses::default(),
        token: config.token.clone(),
        keyring: Keyring::new(&config.token, config.under_stores).into(),
        lease_ms: config.lease_ms,
        heartbeat_ms: config.heartbeat_ms,
        heartbeats_missed_max: config.heartbeats_missed_max,
        own_worker: config.own_worker,
        capability_ms: config.capability_ms,
        backlog_bytes_max: config.backlog_bytes_max,
        cache_bytes_max: config.cache_bytes_max,
        connections: SharedPool::new(SharedLimit::Connections, config.rpc_connections_max as u64),
        http_calls: Arc::default(),
        under_stores: config.under_stores,
        fault: config.fault.clone(),
    }
}

/// The limit of open files of this process, divided by `divisor` and clamped to a range.
fn part_of_open_files(divisor: u64, range: std::ops::RangeInclusive<u64>) -> usize {
    let open_files_max = rustix::process::getrlimit(rustix::process::Resource::Nofile).current.unwrap_or(u64::MAX);
    (open_files_max / divisor).clamp(*range.start(), *range.end()) as usize
}

fn rpc_threads(configured: usize) -> usize {
    match configured {
        0 => std::thread::available_parallelism().map_or(1, |cores| cores.get() / 2).max(1),
        configured => configured,
    }
}

fn listen(what: &'static str, address: SocketAddr) -> Result<(TcpListener, SocketAddr), Error> {
    let listener = TcpListener::bind(address).map_err(Error::listen(what, address))?;
    let bound = listener.local_addr().map_err(Error::listen(what, address))?;
    Ok((listener, bound))
}

fn async_copy(listener: &TcpListener) -> std::io::Result<tokio::net::TcpListener> {
    listener.set_nonblocking(true)?;
    tokio::net::TcpListener::from_std(listener.try_clone()?)
}

/// Opens the RPC listener. If the configured port is 0, this first tries the port recorded in `listen_file`, because
/// the other masters know this master by that address.
fn listen_for_rpc(wanted: SocketAddr, listen_file: &Path) -> Result<(TcpListener, SocketAddr), Error> {
    let last = home::read(listen_file)?.and_then(|text| text.parse::<SocketAddr>().ok());
    let last = last.filter(|last| wanted.port() == 0 && last.ip() == wanted.ip());
    listen("the metadata RPC", last.unwrap_or(wanted)).or_else(|_| listen("the metadata RPC", wanted))
}

/// Returns the URI that [`HOME_ROOT`] stands for in the cluster that this master has joined or is about to join. All
/// masters must use the same folder. Returns `None` if this master is the founder of its cluster.
async fn inherited_home_root(
    config: &MasterConfig,
    listener: &TcpListener,
    raft_dir: &Path,
) -> Result<Option<String>, Error> {
    let file = raft_dir.join(home::HOME_ROOT_FILE);
    let recorded = home::read(&file)?;
    // Ask the other masters only at the first start. A master that has a Raft log but no `home-root` file has founded
    // its cluster.
    let Some(masters) = config.join.as_ref().filter(|_| recorded.is_none() && !raft_dir.join("log").exists()) else {
        return Ok(recorded);
    };
    let others: Vec<_> = masters.split(',').filter(|address| Some(*address) != config.advertise.as_deref()).collect();
    if config.is_founder && join::are_all_new(&others, &config.token).await {
        return Ok(None);
    }
    let listener = async_copy(listener).map_err(Error::listen("the metadata RPC", config.rpc_listen))?;
    let uri = tokio::select! {
        uri = join::home_root_of(masters, &config.token) => uri.map_err(Error::Join)?.unwrap_or_default(),
        never = join::answer_as_new(&listener) => never,
    };
    if !uri.is_empty() {
        tracing::warn!(
            "the root of the namespace is {uri}, in the home of the first master: paths outside other mounts work only \
             while the leader reaches that folder, and are lost with it"
        );
    }
    home::write(&file, &uri)?;
    Ok(Some(uri))
}

/// Opens the log. If this master is alone, it creates the cluster if necessary, and begins to serve.
async fn open_member(
    config: &MasterConfig,
    [rpc_listener, http_listener]: [&TcpListener; 2],
    addresses: ListenAddresses,
    advertised: &str,
) -> Result<(Arc<Member>, Option<Term>), Error> {
    let raft_dir = config.home.join("raft");
    home::check_format(&raft_dir)?;
    if raft_dir.join(home::RETIRED_FILE).exists() {
        return Err(Error::Retired);
    }
    let http_listener = async_copy(http_listener).map_err(Error::listen("HTTP", addresses.http))?;
    let inherited = tokio::select! {
        biased;
        inherited = inherited_home_root(config, rpc_listener, &raft_dir) => inherited?,
        never = http::answer_while_waiting(&http_listener, &config.tls) => never,
    };
    drop(http_listener);
    let is_joining = inherited.is_some();
    let home_root = inherited.map_or_else(|| home_root(config), Ok)?;
    let root = root_spec(config, &home_root)?;
    let keyring = Keyring::of_home(&config.home, &config.token, config.under_stores)?.into();
    let defaults = raft::Config::default();
    let log = raft::Config {
        address: advertised.to_owned(),
        transport: Some(Arc::new(TcpTransport::new(config.token.clone()))),
        is_joining,
        snapshot_log_bytes: config.snapshot_log_bytes.unwrap_or(defaults.snapshot_log_bytes),
        ..defaults
    };
    let raft = Raft::open(&raft_dir, log, StateMachine::default()).await?;
    let addresses = Addresses { rpc: addresses.rpc.to_string(), http: addresses.http.to_string() };
    let listen_file = raft_dir.join(home::LISTEN_FILE);
    let member =
        Member::new(raft, ServiceConfig { keyring, addresses, ..service_config(config, home_root) }, listen_file);
    let Some(service) = member.new_service() else { return Ok((member, None)) };
    let founded = if config.join.is_some() && !config.is_founder && !is_joining && member.is_alone() {
        let message = "this home holds a cluster of its own: leave out --join, or choose an empty home";
        Err(Error::Join(Failure::invalid(message)))
    } else {
        bootstrap(&service, config, root).await
    };
    if let Err(error) = founded {
        member.raft.shutdown().await;
        return Err(error);
    }
    let term = member.begin(service).await;
    Ok((member, Some(term)))
}

fn default_advertised(listen: SocketAddr) -> String {
    let host = rustix::system::uname();
    if listen.ip().is_unspecified() {
        format!("{}:{}", host.nodename().to_string_lossy(), listen.port())
    } else {
        listen.to_string()
    }
}

/// The URI of the folder `root` in the home, which is created if it is needed.
fn home_root(config: &MasterConfig) -> Result<String, Error> {
    let folder = config.home.join("root");
    if config.root.is_none() {
        fs::create_dir_all(&folder).map_err(Error::home("create", &folder))?;
    }
    let folder = folder.canonicalize().unwrap_or(folder);
    match folder.to_str() {
        Some(path) => Ok(format!("file://{path}")),
        None if config.root.is_some() => Ok(String::new()),
        None => {
            let not_utf8 = std::io::Error::new(std::io::ErrorKind::InvalidInput, "its path is not UTF-8");
            Err(Error::home("use", &folder)(not_utf8))
        }
    }
}

/// The mount for `/`, in case this is the first start.
pub(crate) fn root_spec(config: &MasterConfig, home_root: &str) -> Result<MountSpec, Error> {
    let in_home = || RootSpec { uri: HOME_ROOT.to_owned(), options: Vec::new(), sync_interval_ms: None };
    let spec = config.root.clone().unwrap_or_else(in_home);
    let uri = citius_understore::with_lowercase_scheme(&spec.uri).into_owned();

    if uri == SCRATCH_URI {
        let text = "the root cannot be a scratch directory: add one with `citius mount add /kv scratch: --size SIZE`";
        return Err(Error::Refused(Failure::invalid(text)));
    }
    let checked = mount_spec(resolve_home_root(&uri, home_root), spec.options, false, spec.sync_interval_ms);
    Ok(MountSpec { uri, ..checked.map_err(Error::Refused)? })
}

/// Creates the cluster at the first start. Later, checks that the configured root is the one it was created with.
pub(crate) async fn bootstrap(service: &Service, config: &MasterConfig, mut root: MountSpec) -> Result<(), Error> {
    let home_root = &service.leader.config.home_root;
    let logged =
        service.leader.state(|state| state.tree().mount_of(&NamespacePath::root()).map(|mount| mount.uri.clone()));
    let has = logged.map(|uri| resolve_home_root(&uri, home_root).to_owned());
    if let Some(has) = has {
        return match &config.root {
            Some(asked) if folder_of(&asked.uri) != folder_of(&has) => {
                Err(Error::OtherRoot { has: redact(&has), asked: redact(&asked.uri) })
            }
            _ => Ok(()),
        };
    }
    let store = store_spec(resolve_home_root(&root.uri, home_root), &root.options.0, root.read_only);
    open_checked(config.under_stores, &store, None).await.map_err(|failure| Error::Root { reason: failure.message })?;
    let cluster = ClusterId(random().map_err(|failure| Error::Random(failure.message))?);
    let key = MacKey(random().map_err(|failure| Error::Random(failure.message))?);
    let keyring = &service.leader.config.keyring;
    let sharing = keyring.share(&[]).map_err(Error::Refused)?;
    keyring.encrypt_options(&mut root.options).map_err(Error::Refused)?;
    let init = Change::Init { cluster, keys: vec![key], root };
    let changes = [init].into_iter().chain(sharing).chain([Change::SetLogFormat(LOG_FORMAT)]);
    service.leader.propose_each(changes.collect()).await.map_err(Error::Refused)
}

#[cfg(test)]
mod tests {
    use std::cell::Cell;
    use std::collections::BTreeSet;

    use citius_wire::{
        Batch, Claiming, ClientId, Incarnation, Login, Operation, Outcome, Register, Role, SCRATCH_SIZE_OPTION, Serial,
        WorkerId, WriteType,
    };

    use super::*;
    use crate::callers::Peer;

    fn worker() -> Register {
        let member = citius_wire::Member {
            worker: WorkerId(1),
            incarnation: Incarnation(1),
            data_address: "127.0.0.1:1".into(),
            socket_path: String::new(),
            host: "here".into(),
            shards: 2,
            weight: 1 << 30,
            disk_weight: 0,
            zone: String::new(),
        };
        Register { member, backing: "small".into(), memory_bytes: 1 << 30 }
    }

    /// The test polls the delete by hand, and makes another call in the same scratch directory at each of its pauses. A
    /// delete that removed all files in one step would never be seen halfway.
    #[tokio::test]
    async fn other_calls_are_answered_while_a_large_scratch_tree_is_removed() {
        const FILES: usize = 2_000;
        let home = tempfile::tempdir().unwrap();
        let config = MasterConfig { heartbeats_missed_max: 3_600, ..MasterConfig::new(home.path(), Token([7; 32])) };
        let master = Master::start(config).await.unwrap();
        let service = master.member.service().unwrap();
        let (client, address) = (ClientId([1; 16]), master.rpc_address().ip());
        let peer = Arc::new(Peer { client, role: Role::Administrator, login: Login::default(), address });
        let principal = service.leader.state(|state| peer.principal(state, 0)).unwrap();
        let serial = Cell::new(1);
        let call = async |operation| {
            let batch = Batch { first: Serial(serial.replace(serial.get() + 1)), operations: vec![operation] };
            Box::pin(service.batch(&principal, batch)).await.unwrap().results.remove(0).unwrap()
        };
        call(Operation::MountAdd {
            path: "/kv".into(),
            uri: SCRATCH_URI.into(),
            options: vec![(SCRATCH_SIZE_OPTION.into(), (64 << 20).to_string().into())],
            read_only: false,
            sync_interval_ms: None,
            permissions: None,
        })
        .await;
        service.cluster.register(worker()).await.unwrap();
        call(Operation::Mkdir { path: "/kv/tree".into(), parents: false, attributes: None }).await;
        for path in (0..FILES).map(|number| format!("/kv/tree/{number}")).chain(["/kv/other".into()]) {
            let create = Operation::Create {
                path,
                overwrite: false,
                parents: false,
                write_type: WriteType::MustCache,
                block_bytes: 0,
                terms: None,
                claiming: Claiming::Logged,
            };
            let Outcome::Created(created) = call(create).await else { panic!("no file was created") };
            call(Operation::Complete { file: created.file, length: 1, attributes: None, after: None }).await;
            tokio::task::yield_now().await;
        }

        let tree = NamespacePath::parse("/kv/tree").unwrap();
        let files_left = || service.leader.scratch.files.read().state().tree().files_below(&tree).count();
        assert_eq!(files_left(), FILES);
        let mut delete = Box::pin(call(Operation::Delete { path: tree.to_string(), recursive: true }));
        let mut seen = BTreeSet::new();
        while futures::poll!(&mut delete).is_pending() {
            call(Operation::Stat { path: "/kv/other".into() }).await;
            seen.insert(files_left());
            tokio::task::yield_now().await;
        }
        assert!(seen.range(1..FILES).count() >= 4, "calls were answered only with {seen:?} files left");
        assert_eq!(files_left(), 0);
        master.shutdown().await;
    }
}
