//! Logs the last steps of a file on its way into the under-store, for writers that wait and for background uploads.
//!
//! Before an uploaded file is made visible in the under-store, the master logs that intent. Until the outcome is known,
//! the state machine refuses conflicting changes, such as a rename of the parent directory. So the master holds the
//! lock on the file's path for that time, which makes such changes wait instead of failing.
//!
//! The lock also keeps the stored file from changing between another writer's `stat` and that writer's log entry. For
//! this reason, synchronous writes also hold it while they log their completion.

use std::time::Duration;

use citius_understore::KeptAttributes;
use citius_wire::{Failure, FileKey, Outcome, Status};

use super::Writes;
use super::writing::Published;
use crate::namespace::waits::Turn;
use crate::path_locks::LockGuard;
use crate::state::{Change, Reply, WriteOutcome};
use crate::view::Found;

/// How often an upload that waits for its path checks whether it was cancelled.
const CANCEL_CHECK_INTERVAL: Duration = Duration::from_millis(20);

impl Writes {
    /// Whether `id` identifies a running attempt to persist a file.
    pub(crate) fn is_attempt(&self, id: FileKey) -> bool {
        self.leader.state(|state| state.backlog().attempt(id).is_some())
    }

    /// Locks a file's path for the next step of publishing it to its under-store, or takes over the lock that the
    /// previous step has kept. Returns `None` if the file is gone or was just renamed, or if a rename holds the lock
    /// for it.
    pub(crate) async fn lock_publication(&self, id: FileKey, step: &Change) -> Result<Option<LockGuard>, Failure> {
        if let Some(guard) = self.publication_locks.lock().remove(&id) {
            return Ok(Some(guard));
        }
        let attempted = self.leader.state(|state| state.files().by_key(state.backlog().attempt(id)?.0));
        if attempted.is_some_and(|file| self.leader.state(|state| state.in_flight().rename_awaiting(file).is_some())) {
            return Ok(None);
        }
        // A rename that has cancelled this attempt may hold the lock until the same worker has made another one.
        let cancelled = async {
            while attempted.is_none() || self.is_attempt(id) {
                tokio::time::sleep(CANCEL_CHECK_INTERVAL).await;
            }
        };
        let turn = if matches!(step, Change::PublishDone { .. }) { Turn::Ahead } else { Turn::InLine };
        tokio::select! {
            biased;
            locked = self.resolver.lock_file(attempted.map_or(id, |file| file.key), turn) => Ok(locked?.map(|(_, guard)| guard)),
            () = cancelled => Ok(None),
        }
    }

    /// Logs that a background upload is about to make its file visible in the under-store, or that any kind of write
    /// has done so. The caller holds the path lock from `lock_publication`.
    pub(crate) async fn log_publication_step(
        &self,
        id: FileKey,
        step: Change,
        guard: Option<LockGuard>,
    ) -> Result<Reply, Failure> {
        let mut set_on_files = Vec::new();
        // The metadata cache is updated before the state forgets the file, so that readers never see the previous
        // version again.
        if let Change::PublishDone { token, .. } = &step
            && let Some(Published { file, store_path, found }) = self.published_file(id, token)?
        {
            self.reader.note_published_file(file, &store_path, found.version);
            // If the under-store keeps attributes on its files, the new file's metadata is not cached, because only a
            // stat can tell its mode and time.
            let is_known = self.leader.stores.find(file.mount)?.kept_attributes() == KeptAttributes::Nothing;
            self.resolver.view.changed(file.mount, &store_path, is_known.then_some(Found::File(found)));
            set_on_files.extend(Box::pin(self.restore_directory_time(file, &store_path)).await);
            set_on_files.extend(self.take_staged_attributes(id, file.mount, store_path));
        }
        let reply = self.leader.propose_own([step].into_iter().chain(set_on_files).collect()).await.swap_remove(0);
        self.intents.awaited_uploads.ended.notify_waiters();
        if self.is_attempt(id) {
            self.publication_locks.lock().extend(guard.map(|guard| (id, guard)));
            self.unlock_settled_attempts();
        }
        reply
    }

    /// Releases the path locks of persist attempts that are no longer publishing their file.
    pub(crate) fn unlock_settled_attempts(&self) {
        let mut locks = self.publication_locks.lock();
        self.leader.state(|state| {
            locks.retain(|id, _| state.backlog().attempt(*id).is_some_and(|(_, attempt)| attempt.has_intent))
        });
    }

    pub(crate) async fn persisted_key(&self, file: FileKey) -> Result<Outcome, Failure> {
        self.leader.log_provisional(|new| new.create.file == file).await;
        // Read the state before calling `latest_key`. In the opposite order, both lookups would miss a file that is
        // persisted between them.
        let (found, outcome) =
            self.leader.state(|state| (state.files().by_key(file), state.write_outcomes().get(file)));
        match (self.reader.latest_key(file), found) {
            (Some(file), _) => Ok(Outcome::Persisted { file }),
            (None, Some(found)) if found.is_complete() => Ok(Outcome::Persisted { file }),
            (None, Some(_)) => Err(Failure::new(Status::FileBusy, format!("file {file} is being written"))),
            _ if let Some(WriteOutcome::Aborted(reason)) = outcome => Err(reason.failure()),
            _ if self.completed.lock().contains(&file) => Ok(Outcome::Persisted { file }),
            _ => Err(Failure::new(Status::NotFound, format!("file {file} was not written recently"))),
        }
    }
}
