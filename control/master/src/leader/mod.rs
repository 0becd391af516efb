//! This master as the leader of one Raft term: proposes log entries, and updates in-memory tables as they are applied.
//!
//! - `rights` looks up the user of a connection and the effective permissions of a path.
//! - `claims` renews and ends what clients have claimed: writes, locks, write leases, closes and holds.
//! - `leases` lets clients cache metadata, and recalls their leases before a change.
//! - `scratch` serves scratch directories (mounts without an under-store) from unreplicated state.
//! - `registry` tracks the workers that send heartbeats, and their task queues.

mod claims;
pub(crate) mod leases;
pub(crate) mod registry;
mod rights;
mod scratch;

use std::sync::{Arc, OnceLock};
use std::time::{Duration, Instant, UNIX_EPOCH};

use bytes::Bytes;
use citius_shares::SharedPool;
use citius_understore::{Fence, Lease, Registry, UnderStore};
use citius_wire::{Claims, Failure, FileKey, MacKey, MountId, NamespacePath, Ring, Status, Work};
use hashbrown::HashSet;
use parking_lot::Mutex;
use tokio::runtime::Handle;
use tokio::sync::Notify;

use crate::failure;
use crate::fault::{FaultHook, FaultPoint};
use crate::log::Log;
use crate::raft::Raft;
use crate::state::{
    Applied, BucketChange, Caller, Change, Command, Effect, MountSpec, Presence, Reply, State, WrittenFile,
};
use crate::state_machine::StateMachine;
use crate::stores::keyring::Keyring;
use crate::stores::table::{MountTable, Mounted, OpenStore};
pub(crate) use claims::OpenWrite;
use claims::{ClaimsOfClients, Provisional};
use leases::Leases;
use registry::WorkerRegistry;
use scratch::Scratch;

/// How long a starting master waits for its mounts to open.
const MOUNT_OPEN_TIMEOUT: Duration = Duration::from_secs(1);
/// Largest size of the commands in one proposal: far below the limit of a log entry.
const PROPOSAL_BYTES_MAX: usize = 8 << 20;
/// Expected size of an encoded command, used to allocate the shared buffer.
const COMMAND_BYTES_EXPECTED: usize = 256;

/// The version of this release.
pub(crate) const RELEASE: &str = env!("CARGO_PKG_VERSION");

/// The prefix of the ids (file keys) of all files that a cluster writes. If two clusters share an under-store, each
/// recognizes its own temporary files there by this prefix.
pub(crate) type KeyPrefix = [u8; 4];

/// The part of [`crate::MasterConfig`] that the service uses.
#[derive(Clone)]
pub(crate) struct ServiceConfig {
    /// Whether the audit log has a line for each open.
    pub(crate) audits_opens: bool,
    /// The cluster's secret token, from which user tokens are derived.
    pub(crate) token: citius_wire::Token,
    pub(crate) keyring: Arc<Keyring>,
    pub(crate) lease_ms: u32,
    pub(crate) heartbeat_ms: u32,
    pub(crate) heartbeats_missed_max: u32,
    pub(crate) own_worker: Option<u64>,
    pub(crate) capability_ms: u64,
    pub(crate) backlog_bytes_max: u64,
    pub(crate) cache_bytes_max: usize,
    /// Limits the number of open metadata RPC connections.
    pub(crate) connections: SharedPool,
    /// Limits the number of concurrent HTTP API calls. Set when the HTTP server starts.
    pub(crate) http_calls: Arc<OnceLock<SharedPool>>,
    /// The URI of the folder that `HOME_ROOT` stands for.
    pub(crate) home_root: String,
    /// The addresses on which this master listens. Empty in a standby.
    pub(crate) addresses: Addresses,
    pub(crate) under_stores: Registry,
    pub(crate) fault: Option<FaultHook>,
}

/// The listen addresses of the master.
#[derive(Clone, Debug, Default)]
pub(crate) struct Addresses {
    pub(crate) rpc: String,
    pub(crate) http: String,
}

/// Selects the state that a [`Leader`] works on: the replicated state, or the in-memory state of scratch directories
/// (cache-only mounts without an under-store).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Scope {
    Logged,
    Scratch,
}

/// This master's access to the Raft log as the leader, and the in-memory tables that all parts of the metadata service
/// share. It is created anew for each Raft term.
pub(crate) struct Leader {
    pub(crate) log: Log,
    pub(crate) config: ServiceConfig,
    pub(crate) term: u64,
    pub(crate) started: Instant,
    pub(crate) runtime: Handle,
    pub(crate) stores: Arc<MountTable>,
    pub(crate) leases: Leases,
    pub(crate) claims: ClaimsOfClients,
    pub(crate) registry: Arc<WorkerRegistry>,
    pub(crate) scope: Scope,
    pub(crate) scratch: Arc<Scratch>,
    /// Notified when the outcome of an interrupted file commit must be looked up in an under-store, or an aborted write
    /// must be cleaned up.
    pub(crate) recovery_needed: Notify,
    /// Notified when a task may be due, or a job may have ended.
    pub(crate) jobs_changed: Notify,
    /// The [outdated](|state| state.identity().is_outdated()) files that their under-stores do not have either, as found in this term.
    pub(crate) missing_outdated: Mutex<HashSet<FileKey>>,
    /// Held while learned entries are logged. Otherwise a second copy of an entry could land after a change of it.
    logging_learned: tokio::sync::Mutex<()>,
}

impl Leader {
    /// Creates the leader of a term. Call [`Self::open_mounts`] afterwards to open its mounts.
    pub(crate) fn new(log: Log, term: u64, config: ServiceConfig) -> Self {
        Self {
            term,
            started: Instant::now(),
            runtime: Handle::current(),
            stores: Arc::new(MountTable::new(
                config.under_stores,
                config.home_root.clone(),
                Arc::clone(&config.keyring),
                Some(log.clone()),
            )),
            leases: Leases::new(&log),
            claims: ClaimsOfClients::new(Duration::from_millis(config.lease_ms.into())),
            registry: Arc::default(),
            scope: Scope::Logged,
            scratch: Arc::default(),
            recovery_needed: Notify::new(),
            jobs_changed: Notify::new(),
            missing_outdated: Mutex::default(),
            logging_learned: tokio::sync::Mutex::default(),
            config,
            log,
        }
    }

    /// The group of masters.
    ///
    /// # Panics
    /// In a standby, which admits no operation that needs it.
    pub(crate) fn raft(&self) -> &Raft<StateMachine> {
        let Log::Raft(raft) = &self.log else { panic!("a standby answers only reads") };
        raft
    }

    /// Reads the Raft log's own clock, in milliseconds. Use it for durations, and never compare it with a wall clock.
    pub(crate) fn now_ms(&self) -> u64 {
        self.log.now_ms()
    }

    /// Reads the state under a short lock.
    pub(crate) fn state<T>(&self, read: impl FnOnce(&State) -> T) -> T {
        match self.scope {
            Scope::Logged => self.log.state(read),
            Scope::Scratch => read(self.scratch.files.read().state()),
        }
    }

    pub(crate) fn has_writer(&self, path: &NamespacePath) -> bool {
        self.state(|state| state.tree().has_writer(path))
    }

    pub(crate) fn is_bucket(&self, mount: MountId) -> bool {
        self.state(|state| state.entries().is_bucket(mount))
    }

    /// Checks that reads are linearizable now.
    ///
    /// # Errors
    /// `NotLeader`, or `LogStopped`.
    pub(crate) fn check_read_lease(&self) -> Result<(), Failure> {
        self.log.read_lease().map_err(|error| failure::of_log(&error))
    }

    /// Whether this leader's term is over. The next leader resumes all unfinished work. A standby has no term.
    pub(crate) fn has_ended(&self) -> bool {
        matches!(&self.log, Log::Raft(raft) if *raft.leadership().borrow() != Some(self.term))
    }

    /// Returns a fence that stops changes to under-stores when this term ends.
    pub(crate) fn fence(&self) -> Fence {
        let raft = self.raft().clone();
        let term = self.term;
        Fence::new(move || match raft.read_lease() {
            Ok(()) => Lease::Held,
            Err(_) if raft.stopped_by().is_none() && *raft.leadership().borrow() == Some(term) => Lease::Lapsed,
            Err(_) => Lease::Ended,
        })
    }

    /// Logs one change and applies its effects.
    pub(crate) async fn propose(&self, caller: Option<Caller>, change: Change) -> Result<Reply, Failure> {
        let applied = self.append(caller, change).await;
        self.apply_effects(applied)
    }

    async fn append(&self, caller: Option<Caller>, change: Change) -> Result<Applied, Failure> {
        let command = Command { caller, change };
        if self.scope == Scope::Scratch {
            return self.apply_unlogged(&command);
        }
        let change = || std::iter::once(&command.change);
        let _recalled = self.recall_for_changes(change(), &[]).await;
        self.log_learned(|state| state.entries().learned_for(state.in_flight(), change())).await?;
        self.log.propose(&command).await.map_err(|error| failure::of_log(&error))?
    }

    /// Makes reads see what a bucket has said about its paths; see [`State::learn`]. This logs only rights that a later
    /// leader must not miss.
    pub(crate) async fn learn(self: &Arc<Self>, mount: MountId, change: BucketChange) -> Result<(), Failure> {
        let _recalled = self.recall_for_labels(mount, &change).await;
        let urgent = self.log.change_learned(|state| {
            if state.entries().learning_term() != self.term {
                return Err(Failure::new(Status::NotLeader, "this master no longer leads"));
            }
            state.learn(mount, change)
        })?;
        self.log_rights_of(mount, urgent).await
    }

    /// Logs what is learned at and above these paths, even if the caller stops waiting. The next request would find these
    /// rights learned, and see no reason to log them.
    pub(crate) async fn log_rights_of(self: &Arc<Self>, mount: MountId, paths: Vec<String>) -> Result<(), Failure> {
        if paths.is_empty() {
            return Ok(());
        }
        let this = Arc::clone(self);
        let logging = async move { this.log_learned(|state| state.entries().learned_above(mount, &paths)).await };
        self.runtime.spawn(logging).await.map_err(|error| Failure::new(Status::Unavailable, error.to_string()))?
    }

    /// Logs the learned entries that `select` returns.
    async fn log_learned(&self, select: impl Fn(&State) -> Vec<Change>) -> Result<(), Failure> {
        if self.state(&select).is_empty() {
            return Ok(());
        }
        let _turn = self.logging_learned.lock().await;
        let commands = Vec::from_iter(self.state(&select).into_iter().map(|change| Command { caller: None, change }));
        Box::pin(self.append_all(encode_all(&commands))).await.into_iter().try_for_each(|reply| reply.map(drop))
    }

    fn apply_unlogged(&self, command: &Command) -> Result<Applied, Failure> {
        self.scratch.files.write().apply(command, self.now_ms())
    }

    /// Appends commands to the Raft log in order, in as few entries as their size allows, and applies their effects.
    /// Returns one result per command. If an entry cannot be logged, all commands in that entry get the error.
    pub(crate) async fn propose_all(&self, commands: &[Command]) -> Vec<Result<Reply, Failure>> {
        if self.scope == Scope::Scratch {
            return commands.iter().map(|command| self.apply_effects(self.apply_unlogged(command))).collect();
        }
        let create_of = |command: &Command| self.provisional_create(command.change.continued_write()?);
        self.propose_after(&Vec::from_iter(commands.iter().filter_map(create_of)), commands).await
    }

    /// As [`Self::propose_all`], for changes that no client waits for by its request id. Returns the first failure.
    pub(crate) async fn propose_each(&self, changes: Vec<Change>) -> Result<(), Failure> {
        self.propose_own(changes).await.into_iter().try_for_each(|reply| reply.map(drop))
    }

    /// As [`Self::propose_each`], with one result for each change.
    pub(crate) async fn propose_own(&self, changes: Vec<Change>) -> Vec<Result<Reply, Failure>> {
        self.propose_all(&Vec::from_iter(changes.into_iter().map(|change| Command { caller: None, change }))).await
    }

    /// As [`Self::propose_all`], and logs these provisional creates before the commands.
    async fn propose_after(&self, creates: &[Arc<Provisional>], commands: &[Command]) -> Vec<Result<Reply, Failure>> {
        let _recalled = self.recall_for_changes(commands.iter().map(|command| &command.change), creates).await;
        let first = Vec::from_iter(creates.iter().map(|create| create.command()));
        let changes = || first.iter().chain(commands).map(|command| &command.change);
        let mut replies =
            match self.log_learned(|state| state.entries().learned_for(state.in_flight(), changes())).await {
                Ok(()) => self.append_all(encode_all(&first).chain(encode_all(commands))).await,
                Err(failure) => vec![Err(failure); creates.len() + commands.len()],
            };
        creates.iter().for_each(|create| self.remove_provisional(create));
        replies.drain(..creates.len());
        replies
    }

    async fn append_all(&self, commands: impl Iterator<Item = Bytes>) -> Vec<Result<Reply, Failure>> {
        let mut replies = Vec::with_capacity(commands.size_hint().0);
        let mut commands = commands.peekable();
        while commands.peek().is_some() {
            let mut entry = Vec::new();
            let mut bytes = 0;
            while let Some(command) =
                commands.next_if(|next| entry.is_empty() || bytes + next.len() <= PROPOSAL_BYTES_MAX)
            {
                bytes += command.len();
                entry.push(command);
            }
            let count = entry.len();
            match self.log.propose_batch(entry).await {
                Ok(applied) => replies.extend(applied.into_iter().map(|applied| self.apply_effects(applied))),
                Err(error) => {
                    let failure = failure::of_log(&error);
                    replies.extend(std::iter::repeat_n(Err(failure), count));
                }
            }
        }
        replies
    }

    /// Logs a change that adds or reconfigures a mount, whose `store` is already open and checked.
    pub(crate) async fn propose_mount(
        &self,
        caller: Caller,
        mut change: Change,
        store: Arc<dyn UnderStore>,
    ) -> Result<Reply, Failure> {
        if let Change::MountAdd { spec: MountSpec { options, .. }, .. } | Change::MountSet { options, .. } = &mut change
            && self.encrypts()
        {
            self.config.keyring.encrypt_options(options)?;
        }
        let store = OpenStore::locate(store).await?;
        let applied = self.append(Some(caller), change).await?;
        if let Reply::Mount(id) = applied.reply {
            // `store` is already open, so put it into the mount table first. Otherwise applying the command's effects
            // would open the store a second time.
            self.update_mounts(Some(&(id, store)));
        }
        self.apply_effects(Ok(applied))
    }

    /// Whether secrets are encrypted before they are logged. They are not while a master of an earlier release may run.
    pub(crate) fn encrypts(&self) -> bool {
        self.log.state(|state| !state.encryption().shared_keys.is_empty())
    }

    fn apply_effects(&self, applied: Result<Applied, Failure>) -> Result<Reply, Failure> {
        let Applied { reply, effects } = applied?;
        for effect in effects {
            self.apply_effect(effect);
        }
        Ok(reply)
    }

    fn apply_effect(&self, effect: Effect) {
        match effect {
            Effect::Forget { file, ring } => self.registry.assign(&ring, &Work::Drop { file }),
            Effect::Rekey { from, to, ring } => self.registry.assign(&ring, &Work::Rekey { from, to }),
            Effect::OrphanedUpload(_) => self.recovery_needed.notify_one(),
            Effect::Jobs => self.jobs_changed.notify_waiters(),
            Effect::View => self.update_mounts(None),
        }
    }

    pub(crate) fn current_ring(&self) -> Arc<Ring> {
        self.state(|state| Arc::clone(state.workers().ring()))
    }

    /// Updates the mount table from the state, and opens new mounts in the background.
    fn update_mounts(&self, opened: Option<&(MountId, OpenStore)>) {
        let unopened = self.state(|state| self.stores.update(state.mounts().iter(), opened));
        for mounted in unopened {
            let mounts = Arc::clone(&self.stores);
            self.runtime.spawn(async move {
                mounted.try_open().await;
                mounts.replace(mounted);
            });
        }
    }

    /// Opens the mounts of the state that `is_needed` selects. Waits up to [`MOUNT_OPEN_TIMEOUT`]; slower mounts go on
    /// opening in the background.
    pub(crate) async fn open_mounts(&self, is_needed: impl Fn(&Mounted) -> bool) {
        drop(self.state(|state| self.stores.update(state.mounts().iter(), None)));
        let tasks = self.stores.all().into_iter().filter(|mounted| is_needed(mounted)).map(|mounted| {
            self.runtime.spawn(async move {
                mounted.try_open().await;
            })
        });
        drop(tokio::time::timeout(MOUNT_OPEN_TIMEOUT, futures::future::join_all(tasks.collect::<Vec<_>>())).await);
    }

    /// The presence of a file, as users are told. An outdated file is lost once the leader has looked for it in its
    /// under-store without success.
    pub(crate) fn presence(&self, state: &State, file: WrittenFile) -> Presence {
        match state.presence(file) {
            Presence::Outdated if self.missing_outdated.lock().contains(&file.key) => Presence::Lost,
            presence => presence,
        }
    }

    /// Returns the mount that contains `path`.
    ///
    /// # Errors
    /// Those of [`citius_state::Tree::resolve`] and [`MountTable::find`].
    pub(crate) fn find_mount(&self, path: &NamespacePath) -> Result<Arc<Mounted>, Failure> {
        self.stores.find(self.state(|state| state.tree().resolve(path).map(|found| found.mount.id))?)
    }

    /// Returns the failure that a client gets for a read of `path`. Clients retry `Unavailable` until their time limit,
    /// so it becomes a final error if the path's under-store keeps refusing to open. Changes must not use this: they
    /// may be half done, and the master goes on retrying them.
    pub(crate) fn failure_of_read(&self, path: &str, failure: Failure) -> Failure {
        if failure.status == Status::Unavailable
            && let Ok(path) = NamespacePath::parse(path)
            && self.find_mount(&path).is_ok_and(|mounted| mounted.is_refused())
        {
            return Failure { status: Status::UnderStore, ..failure };
        }
        failure
    }

    /// Returns the common prefix of the ids (file keys) of all files that this cluster writes.
    pub(crate) fn key_prefix(&self) -> KeyPrefix {
        self.log.state(|state| state.identity().key_prefix())
    }

    /// Whether a test crashes the master at this point.
    pub(crate) fn crashes_at(&self, point: FaultPoint) -> bool {
        self.config.fault.as_ref().is_some_and(|hook| (hook.0)(point))
    }

    /// The time of day that users are shown, in milliseconds since 1970.
    pub(crate) fn time_of_day_ms(&self) -> u64 {
        self.state(|state| state.time_of_day_ms(self.now_ms()))
    }

    /// The keys that sign capabilities, newest first.
    pub(crate) fn signing_keys(&self, state: &State) -> impl Iterator<Item = MacKey> {
        state.identity().keys().iter().map(|logged| self.config.token.signing_key(logged))
    }

    /// Signs a capability (a token with which a client proves its access rights to workers) with the cluster's newest
    /// key.
    pub(crate) fn sign(&self, claims: &Claims) -> Result<Vec<u8>, Failure> {
        let key = self.state(|state| self.signing_keys(state).next());
        let key = key.ok_or_else(|| Failure::new(Status::Unavailable, "the cluster is being set up: try again"))?;
        Ok(claims.sign(&key))
    }
}

/// Encodes all commands into one shared buffer.
fn encode_all(commands: &[Command]) -> impl Iterator<Item = Bytes> + use<> {
    let mut bytes = Vec::with_capacity(commands.len() * COMMAND_BYTES_EXPECTED);
    let mut ends = Vec::with_capacity(commands.len());
    for command in commands {
        bytes = command.append_to(bytes);
        ends.push(bytes.len());
    }
    let bytes = Bytes::from(bytes);
    let mut start = 0;
    ends.into_iter().map(move |end| bytes.slice(std::mem::replace(&mut start, end)..end))
}

/// The wall clock of this machine, in milliseconds since 1970.
pub(crate) fn wall_ms() -> u64 {
    UNIX_EPOCH.elapsed().unwrap_or_default().as_millis() as u64
}
