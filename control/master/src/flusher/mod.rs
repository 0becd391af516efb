//! The flusher empties the table of pending changes: it gets each under-store to have what the namespace has.
//!
//! - `plan` decides what is due. The order of changes is the state's.
//! - `uploads` assigns files to workers, and `names` makes deferred mkdirs and deletes in buckets.
//! - `indexes` writes changed attributes to buckets.
//! - `conflicts` handles files whose path another program has written, and `parents` those whose directory it has
//!   removed.
//! - `markers` delays a `_SUCCESS` file whose writer waits for the store, until the earlier files are persisted.
//! - `limits` keeps the backlog within its bounds, and `status` reports it.

mod conflicts;
mod indexes;
pub(crate) mod limits;
mod markers;
mod names;
mod parents;
mod plan;
pub(crate) mod status;
pub(crate) mod uploads;

use std::sync::Arc;

use citius_wire::{Failure, NamespacePath, Outcome, WorkerId};
use hashbrown::HashMap;
use parking_lot::Mutex;
use tokio::sync::Notify;

use crate::changes::Intents;
use crate::leader::Leader;
use crate::mounts::Mounts;
use crate::namespace::Resolver;
use crate::namespace::resolve::{PathEntry, not_found};
use crate::part::part;
use crate::state::{Change, State, WrittenFile};
use indexes::WaitingIndexes;
use markers::WaitingMarkers;
use parents::DirectoryModes;
use plan::Plan;
use status::BacklogScope;

/// When a client waits for files to be persisted, workers are woken for at most this many files. They learn of the
/// other files with their next heartbeat.
const WAKING_FILES_MAX: usize = 1024;

part! {
    /// The leader's unreplicated knowledge of pending changes. Lock order: take these mutexes before the lock of the
    /// replicated state.
    pub(crate) struct Flusher {
        uses { leader: Leader, resolver: Resolver, intents: Intents, mounts: Mounts }
        pub(crate) plan: Mutex<Plan>,
        /// A signal for each worker, which is notified when a program waits for a file that the worker should persist.
        urgencies: Mutex<HashMap<WorkerId, Arc<Notify>>>,
        /// Notified when a program waits for deferred changes.
        names_awaited: Notify,
        waiting_markers: WaitingMarkers,
        waiting_indexes: Mutex<WaitingIndexes>,
        directory_modes: DirectoryModes,
    }
}

impl Flusher {
    /// The background task. Uploads need none, because workers ask for them.
    pub(crate) async fn run(self: Arc<Self>) {
        tokio::join!(self.keep_flushing_names(), self.keep_flushing_indexes(), self.keep_hastening_renames());
    }

    pub(crate) async fn request_persist(&self, path: &NamespacePath) -> Result<Outcome, Failure> {
        let is_missing = matches!(self.resolver.resolve(path).await?.entry, PathEntry::Missing);
        if is_missing && self.leader.state(|state| state.pending().deferred(path.as_str()).is_none()) {
            return Err(not_found(path));
        }
        self.forget_resolved_conflicts(path).await?;
        self.leader.propose(None, Change::PersistRequest { path: path.to_string() }).await?;
        let mut plan = self.plan.lock();
        self.leader.state(|state| plan.end_pauses(state, path));
        Ok(Outcome::Done)
    }

    /// Skips the initial delay of the changes at and below a path that were made by `until_ms`.
    pub(crate) fn hasten(&self, path: &NamespacePath, until_ms: u64, scope: BacklogScope) {
        self.hasten_names();
        let mut plan = self.plan.lock();
        self.leader.state(|state| {
            let is_awaited = |file: &WrittenFile| {
                state.backlog().get(file.key).is_some_and(|entry| entry.since_ms <= until_ms) && scope.has(state, *file)
            };
            self.hasten_files(&mut plan, state, &state.tree().files_below(path).filter(is_awaited).collect::<Vec<_>>());
        });
    }

    /// Skips the initial delay of all deferred mkdirs and deletes.
    pub(crate) fn hasten_names(&self) {
        if self.leader.state(|state| state.pending().deferred_count()) > 0 {
            self.plan.lock().hasten_names(self.leader.now_ms());
            self.names_awaited.notify_one();
        }
    }

    /// Skips the initial delay before persisting these files, and wakes the workers that are likely to get them.
    fn hasten_files(&self, plan: &mut Plan, state: &State, files: &[WrittenFile]) {
        plan.hasten_files(state, files.iter().copied());
        let is_new = |file: &&WrittenFile| {
            state.backlog().get(file.key).is_some_and(|entry| entry.attempt.is_none())
                && plan.failures_of(file.key).is_none()
        };
        let ring = state.workers().persisting_ring();
        for owner in files.iter().take(WAKING_FILES_MAX).filter(is_new).filter_map(|file| ring.owner(file.place, 0)) {
            self.urgency_of(ring.members[owner.member].worker).notify_one();
        }
    }

    async fn keep_hastening_renames(&self) {
        loop {
            self.intents.awaited_uploads.begun.notified().await;
            let mut plan = self.plan.lock();
            self.leader.state(|state| {
                for rename in state.intents().iter() {
                    let files = state.in_flight().uploads_of(rename);
                    files.iter().for_each(|file| plan.forget_failures(file.key, rename.began_ms));
                    self.hasten_files(&mut plan, state, &files);
                }
            });
        }
    }

    fn urgency_of(&self, worker: WorkerId) -> Arc<Notify> {
        Arc::clone(self.urgencies.lock().entry(worker).or_default())
    }
}
