//! The metadata service: answers requests from the replicated state and the under-stores.
//!
//! | file | content |
//! |---|---|
//! | `state_machine` | the replicated state machine: decodes commands and applies them to the state |
//! | `mounts`, `mount_changes` | the open under-stores; adding, changing and removing mounts |
//! | `resolve` | path resolution: state first, then the under-store through the metadata cache |
//! | `reading` | `stat`, `open` and `ring` |
//! | `pipelined_stats` | a shortcut for stats that arrive together |
//! | `listing` | directory listings: pages of the under-store merged with names in the state |
//! | `attributes` | owner, mode and times |
//! | `cache_rules` | pins and quotas |
//! | `batch` | batches of operations, executed in groups that share one log entry |
//! | `batch_cache` | parent directories and file keys that the operations of a group share |
//! | `staged_puts` | ids of small files that are being written, which sweeps must not delete |
//! | `create_many` | a shortcut for batches that create many files in one directory |
//! | `join` | a bounded join of futures |
//! | `locks`, `waits` | path locks; operations that wait for them |
//! | `writing` | files being written: create, renew, publish |
//! | `backlog`, `persist_plan` | files that are persisted in the background, and which worker takes which |
//! | `conditions` | what unpersisted files may replace in their under-store; conflicts with other programs |
//! | `markers` | holds back a `_SUCCESS` until the earlier files of its directory are persisted |
//! | `copies`, `copy_plan` | draining and removing workers; which worker copies which unpersisted file |
//! | `jobs`, `task_board`, `job_checks` | requests about jobs; which worker takes which task; checks that keep jobs from losing data |
//! | `ttls` | ends the TTLs of paths that have vanished |
//! | `clocks` | the time of day, and warnings about wall clocks |
//! | `lineage` | lineage records, readers of lost outputs, checkpoints |
//! | `intents` | mkdir, delete and rename: logged as intents, then carried out in the under-store |
//! | `pending_intents` | intents that wait for their under-store, and why |
//! | `workers`, `registry` | registration and heartbeats; the worker registry with its task queues |
//! | `twins` | refuses a second worker with the same id |
//! | `access` | which workers can use each under-store; whether they have the same folders as this master |
//! | `report` | cluster and mount information for clients, HTTP and metrics |
//! | `masters`, `backups`, `recovery` | operations on the masters; backups; the time after a restore or a recovery |
//! | `suspects` | the under-stores and workers from which this leader may be cut off |
//! | `checkup` | diagnosis of an under-store |
//! | `failure`, `traffic` | errors and counters of under-stores and log, converted to wire types |
//! | `fault` | crash points for tests |
//!
//! docs/guarantees.md defines how a path is resolved: names in the state take precedence over the under-store, and for
//! persisted files the under-store is the source of truth.

mod access;
mod attributes;
mod backlog;
mod backups;
mod batch;
mod batch_cache;
mod cache_rules;
mod checkup;
mod clocks;
mod conditions;
mod copies;
mod copy_plan;
mod create_many;
mod failure;
mod fault;
mod intents;
mod job_checks;
mod jobs;
mod join;
mod lineage;
mod listing;
mod locks;
mod markers;
pub(crate) mod masters;
mod mount_changes;
mod mounts;
mod pending_intents;
mod persist_plan;
mod pipelined_stats;
mod reading;
mod recovery;
mod registry;
mod report;
mod resolve;
mod staged_puts;
mod state_machine;
mod suspects;
mod task_board;
mod ttls;
mod twins;
mod waits;
mod workers;
mod writers;
mod writing;

pub use checkup::check_under_store;
pub(crate) use failure::of_mount as store_failure;
pub use fault::{FaultHook, FaultPoint};
pub(crate) use listing::PageSink;
pub(crate) use mounts::{
    HOME_ROOT, REOPEN_INTERVAL, folder_of, open as open_unchecked, open_checked, read_type_of, resolve_home_root,
    store_spec,
};
pub(crate) use report::redacted_uri;
pub(crate) use state_machine::StateMachine;

use std::sync::Arc;
use std::time::{Duration, Instant};

use bytes::Bytes;
use citius_understore::{Registry, Staged, UnderStore};
use citius_wire::{Failure, MountId, Ring, Work};
use hashbrown::HashMap;
use parking_lot::Mutex;
use tokio::runtime::Handle;
use tokio::sync::Notify;

use crate::raft::Raft;
use crate::state::{Applied, Caller, Change, Command, Effect, IntentId, Reply, State};
use crate::sync::MetadataCache;
use access::StoreAccess;
use backlog::Persisting;
use batch_cache::KeyPrefix;
use copies::Copying;
use jobs::Dispatch;
use locks::PathLocks;
use markers::WaitingMarkers;
use mounts::{MountTable, Mounted};
use pending_intents::PendingIntents;
use registry::WorkerRegistry;
use staged_puts::StagedPuts;
use writers::ClientAddresses;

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
    /// Whether this master was the only one when the term began.
    began_alone: bool,
    pub(crate) client_addresses: ClientAddresses,
    /// Notified when an under-store has a publication to settle or an aborted write to clean up.
    pub(crate) recovery_needed: Notify,
    pub(crate) started: Instant,
    runtime: Handle,
    mounts: Arc<MountTable>,
    access: StoreAccess,
    cache: MetadataCache,
    locks: PathLocks,
    lock_waits: waits::LockWaits,
    worker_clocks: clocks::WorkerClocks,
    pending_intents: PendingIntents,
    persisting: Persisting,
    waiting_markers: WaitingMarkers,
    copying: Copying,
    dispatch: Dispatch,
    output_readers: lineage::OutputReaders,
    /// Small files that are staged, by the intent that will publish them.
    staged_files: Mutex<HashMap<IntentId, Box<dyn Staged>>>,
    pub(crate) staged_puts: StagedPuts,
    registry: WorkerRegistry,
    backups: Arc<backups::Backups>,
    recovering: recovery::Recovering,
    /// Why this leader stays, although it is cut off from something that another master reaches.
    pub(crate) cut_off_warning: Mutex<Option<String>>,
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
        Arc::new(Self {
            raft: raft.for_term(term),
            addresses,
            term,
            began_alone: raft.members().len() == 1,
            client_addresses: ClientAddresses::new(),
            recovery_needed: Notify::new(),
            started: Instant::now(),
            runtime,
            mounts: Arc::new(MountTable::new(config.under_stores, config.home_root.clone())),
            access: raft.with_state(|machine| StoreAccess::new(machine.state.ring())),
            cache: MetadataCache::new(config.cache_entries_max),
            locks: PathLocks::default(),
            lock_waits: waits::LockWaits::default(),
            worker_clocks: clocks::WorkerClocks::default(),
            pending_intents: PendingIntents::default(),
            persisting: Persisting::default(),
            waiting_markers: WaitingMarkers::default(),
            copying: Copying::default(),
            dispatch: Dispatch::default(),
            output_readers: lineage::OutputReaders::default(),
            staged_files: Mutex::default(),
            staged_puts: StagedPuts::default(),
            registry: WorkerRegistry::default(),
            backups: Arc::default(),
            recovering: recovery::Recovering::default(),
            cut_off_warning: Mutex::default(),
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
        let command = Command { caller, change }.encode();
        self.raft.propose(command).await.map_err(|error| failure::of_log(&error))?
    }

    /// Logs changes in order, in as few entries as their size allows, and applies their effects. If the log fails, all
    /// changes without a reply fail with the same error.
    pub(crate) async fn propose_all(&self, commands: &[Command]) -> Vec<Result<Reply, Failure>> {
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
            Effect::Forget { file, ring } => self.registry.assign(&ring, &Work::Drop { file }),
            Effect::Rekey { from, to, ring } => self.registry.assign(&ring, &Work::Rekey { from, to }),
            Effect::Free { mount, path } => self.registry.assign(&self.current_ring(), &Work::Free { mount, path }),
            Effect::OrphanedUpload(_) => self.recovery_needed.notify_one(),
            Effect::Jobs => self.dispatch.changed.notify_waiters(),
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
