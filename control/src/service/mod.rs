//! The metadata service: answers requests from the replicated state and the under-stores.
//!
//! | module | content |
//! |---|---|
//! | `namespace` | resolves paths, lists directories, and carries out batches of changes |
//! | `write` | files that are being written, and the backlog of those that wait for their under-store |
//! | `mounts` | the open under-stores, and which workers can use them |
//! | `cluster` | workers, masters, backups and reports |
//! | `jobs` | jobs and lineage |
//! | `state_machine` | the replicated state machine: decodes commands and applies them to the state |
//! | `failure` | errors of under-stores and log, converted to wire types |
//! | `fault` | crash points for tests |
//!
//! docs/guarantees.md defines how a path is resolved: names in the state take precedence over the under-store, and for
//! persisted files the under-store is the source of truth.

mod access;
pub(crate) mod cluster;
mod failure;
mod fault;
mod jobs;
mod mounts;
mod namespace;
mod state_machine;
mod write;

pub(crate) use access::{Parts, Peer, Principal, Viewer};
pub(crate) use cluster::report::redacted_uri;
pub(crate) use failure::of_mount as store_failure;
pub use fault::{FaultHook, FaultPoint};
pub use mounts::checkup::check_under_store;
pub(crate) use mounts::table::{
    HOME_ROOT, REOPEN_INTERVAL, check_options, folder_of, open as open_unchecked, open_checked, resolve_home_root,
    store_spec,
};
pub(crate) use namespace::listing::PageSink;
pub use state_machine::{Interceptor, StateMachine};

use std::sync::{Arc, Weak};
use std::time::{Duration, Instant};

use bytes::Bytes;
use citius_understore::{Registry, UnderStore};
use citius_wire::{Failure, MountId, Ring, Work};
use tokio::runtime::Handle;
use tokio::sync::Notify;

use crate::raft::Raft;
use crate::state::{Applied, Caller, Change, Command, Effect, Reply, State};
use cluster::Cluster;
use jobs::Jobs;
use mounts::access::StoreAccess;
use mounts::table::{MountTable, Mounted};
use namespace::Namespace;
use namespace::batch_cache::KeyPrefix;
use write::Writes;

/// How long a starting master waits for its mounts to open.
const MOUNT_OPEN_TIMEOUT: Duration = Duration::from_secs(1);
/// Largest size of the commands in one proposal: far below the limit of a log entry.
const PROPOSAL_BYTES_MAX: usize = 8 << 20;
/// Expected size of an encoded command, used to allocate the shared buffer.
const COMMAND_BYTES_EXPECTED: usize = 256;

/// The version of this release.
pub(crate) const RELEASE: &str = env!("CARGO_PKG_VERSION");

/// The part of [`crate::MasterConfig`] that the service uses.
#[derive(Clone)]
pub(crate) struct ServiceConfig {
    /// The cluster's token, from which those of users are derived.
    pub(crate) token: citius_wire::Token,
    pub(crate) lease_ms: u32,
    pub(crate) heartbeat_ms: u32,
    pub(crate) heartbeats_missed_max: u32,
    pub(crate) capability_ms: u64,
    pub(crate) backlog_bytes_max: u64,
    pub(crate) cache_entries_max: usize,
    /// The URI of the folder that [`HOME_ROOT`] stands for.
    pub(crate) home_root: String,
    pub(crate) under_stores: Registry,
    pub(crate) fault: Option<FaultHook>,
}

/// The listen addresses of the master.
#[derive(Clone, Debug, Default)]
pub(crate) struct Addresses {
    pub(crate) rpc: String,
    pub(crate) http: String,
}

/// The metadata service, shared by the RPC server, the HTTP server and the background tasks.
pub(crate) struct Service {
    pub(crate) raft: Raft<StateMachine>,
    pub(crate) config: ServiceConfig,
    pub(crate) addresses: Addresses,
    term: u64,
    /// Whether a recovery was unfinished when the term began.
    began_recovering: bool,
    /// Notified when an under-store has a publication to settle or an aborted write to clean up.
    pub(crate) recovery_needed: Notify,
    pub(crate) started: Instant,
    runtime: Handle,
    /// Itself, for the tasks that requests start.
    weak: Weak<Self>,
    mounts: Arc<MountTable>,
    access: StoreAccess,
    namespace: Namespace,
    pub(crate) writes: Writes,
    pub(crate) cluster: Cluster,
    jobs: Jobs,
}

impl Service {
    /// Creates the service of a term in which this master leads. Its mounts are opened by [`Service::open_mounts`].
    pub(crate) fn new(
        raft: &Raft<StateMachine>,
        term: u64,
        config: ServiceConfig,
        addresses: Addresses,
        runtime: Handle,
    ) -> Arc<Self> {
        Arc::new_cyclic(|weak| Self {
            weak: Weak::clone(weak),
            raft: raft.for_term(term),
            addresses,
            term,
            began_recovering: raft.with_state(|machine| machine.state.is_recovering()),
            recovery_needed: Notify::new(),
            started: Instant::now(),
            runtime,
            mounts: Arc::new(MountTable::new(config.under_stores, config.home_root.clone())),
            access: raft.with_state(|machine| StoreAccess::new(machine.state.ring())),
            namespace: raft.with_state(|machine| Namespace::new(config.cache_entries_max, &machine.state)),
            writes: Writes::default(),
            cluster: Cluster::default(),
            jobs: Jobs::default(),
            config,
        })
    }

    /// The time of the log in milliseconds: for durations, and never to be compared with a wall clock.
    pub(crate) fn now_ms(&self) -> u64 {
        self.raft.now_ms()
    }

    /// Reads the state under a short lock.
    pub(crate) fn state<T>(&self, read: impl FnOnce(&State) -> T) -> T {
        self.raft.with_state(|machine| read(&machine.state))
    }

    /// Checks that reads are linearizable now.
    ///
    /// # Errors
    /// `NotLeader`, or `LogStopped`.
    pub(crate) fn check_read_lease(&self) -> Result<(), Failure> {
        self.raft.read_lease().map_err(|error| failure::of_log(&error))
    }

    /// Whether the term of this service is over. Its successor takes up all unfinished work.
    pub(crate) fn has_ended(&self) -> bool {
        *self.raft.leadership().borrow() != Some(self.term)
    }

    /// Logs one change and applies its effects.
    pub(crate) async fn propose(&self, caller: Option<Caller>, change: Change) -> Result<Reply, Failure> {
        let applied = self.append(caller, change).await;
        self.apply_effects(applied)
    }

    async fn append(&self, caller: Option<Caller>, change: Change) -> Result<Applied, Failure> {
        let _recalled = self.recall_for_changes(std::iter::once(&change)).await;
        let command = Command { caller, change }.encode();
        self.raft.propose(command).await.map_err(|error| failure::of_log(&error))?
    }

    /// Logs changes in order, in as few entries as their size allows, and applies their effects. If the log fails, all
    /// changes without a reply fail with the same error.
    pub(crate) async fn propose_all(&self, commands: &[Command]) -> Vec<Result<Reply, Failure>> {
        let _recalled = self.recall_for_changes(commands.iter().map(|command| &command.change)).await;
        let mut replies = Vec::with_capacity(commands.len());
        let mut commands = encode_all(commands).peekable();
        while commands.peek().is_some() {
            let (mut entry, mut bytes) = (Vec::new(), 0);
            while let Some(command) =
                commands.next_if(|next| entry.is_empty() || bytes + next.len() <= PROPOSAL_BYTES_MAX)
            {
                bytes += command.len();
                entry.push(command);
            }
            let count = entry.len();
            match self.raft.propose_batch(entry).await {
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
    pub(super) async fn propose_mount(
        &self,
        caller: Caller,
        change: Change,
        store: Arc<dyn UnderStore>,
    ) -> Result<Reply, Failure> {
        let applied = self.append(Some(caller), change).await?;
        if let Reply::Mount(id) = applied.reply {
            // Install the store before the effects are applied: they would open a second one.
            self.update_mounts(Some(&(id, store)));
        }
        self.apply_effects(Ok(applied))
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
            Effect::Forget { file, ring } => self.cluster.registry.assign(&ring, &Work::Drop { file }),
            Effect::Rekey { from, to, ring } => self.cluster.registry.assign(&ring, &Work::Rekey { from, to }),
            Effect::Free { mount, path } => {
                self.cluster.registry.assign(&self.current_ring(), &Work::Free { mount, path })
            }
            Effect::OrphanedUpload(_) => self.recovery_needed.notify_one(),
            Effect::Jobs => self.jobs.dispatch.changed.notify_waiters(),
            Effect::View => self.update_mounts(None),
            // The writer learns this from the failure of its next request.
            Effect::Aborted { .. } => {}
        }
    }

    fn current_ring(&self) -> Arc<Ring> {
        self.state(|state| Arc::clone(state.ring()))
    }

    /// Updates the mount table from the state, and opens new mounts in the background.
    fn update_mounts(&self, opened: Option<&(MountId, Arc<dyn UnderStore>)>) {
        let unopened = self.state(|state| self.mounts.update(state.mounts(), opened));
        for mounted in unopened {
            let mounts = Arc::clone(&self.mounts);
            self.runtime.spawn(async move {
                mounted.try_open().await;
                mounts.replace(mounted);
            });
        }
    }

    /// Opens all mounts of the state. Waits up to [`MOUNT_OPEN_TIMEOUT`]; slower mounts go on opening in the background.
    pub(crate) async fn open_mounts(&self) {
        drop(self.state(|state| self.mounts.update(state.mounts(), None)));
        let tasks = self.mounts.all().into_iter().map(|mounted| {
            self.runtime.spawn(async move {
                mounted.try_open().await;
            })
        });
        drop(tokio::time::timeout(MOUNT_OPEN_TIMEOUT, futures::future::join_all(tasks.collect::<Vec<_>>())).await);
    }

    /// The first bytes of the keys of the files that this cluster writes.
    pub(crate) fn key_prefix(&self) -> KeyPrefix {
        self.state(State::key_prefix)
    }

    /// All mounts, open or not.
    pub(crate) fn mounts(&self) -> Vec<Arc<Mounted>> {
        self.mounts.all()
    }

    /// Whether a test crashes the master at this point.
    fn crashes_at(&self, point: FaultPoint) -> bool {
        self.config.fault.as_ref().is_some_and(|hook| hook.should_crash(point))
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
    let (bytes, mut start) = (Bytes::from(bytes), 0);
    ends.into_iter().map(move |end| bytes.slice(std::mem::replace(&mut start, end)..end))
}
