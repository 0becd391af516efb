//! Waits for path locks, and tracks slow operations, so that a client can ask why its request is taking long. An
//! operation waits either for path locks or for its under-store.

use std::collections::BTreeMap;
use std::time::Duration;

use citius_understore::Fence;
use citius_wire::{Failure, FileKey, NamespacePath, Outcome, Status};
use parking_lot::Mutex;
use tokio::time::timeout;

use super::Resolver;
use super::pending_intents::unknown_result;
use crate::path_locks::{LockGuard, LockRequest, LockScope};
use crate::state::{Caller, Intent, IntentId};

/// How long an operation waits for the locks on its paths.
const LOCK_TIMEOUT: Duration = Duration::from_secs(30);
/// A lock wait is recorded only if it lasts longer than this.
const LONG_WAIT_MIN: Duration = Duration::from_millis(500);
/// An under-store change counts as making progress if its last step is at most this old. Waiting clients ask about once
/// a second.
const PROGRESS_AGE_MAX: Duration = Duration::from_secs(3);

/// The under-store changes (intents) that are being carried out. Each is stored with its caller and its `Fence`, the
/// handle that tracks the change's requests to the under-store and so shows whether it makes progress.
#[derive(Default)]
pub(crate) struct RunningIntents(Mutex<BTreeMap<IntentId, (Option<Caller>, Fence)>>);

/// A guard that keeps an under-store change registered in `RunningIntents` until the guard is dropped.
pub(crate) struct Running<'a>(&'a RunningIntents, IntentId);

impl RunningIntents {
    pub(crate) fn insert(&self, intent: &Intent, fence: &Fence) -> Running<'_> {
        self.0.lock().insert(intent.id, (intent.caller, fence.clone()));
        Running(self, intent.id)
    }

    fn is_progressing(&self, caller: Caller) -> bool {
        self.0.lock().values().any(|(of, fence)| *of == Some(caller) && fence.has_progressed_within(PROGRESS_AGE_MAX))
    }
}

impl Drop for Running<'_> {
    fn drop(&mut self) {
        self.0.0.lock().remove(&self.1);
    }
}

/// The number of operations that are in a long wait for path locks, keyed by their first path. The limit on requests in
/// progress bounds its size.
#[derive(Default)]
pub(crate) struct LockWaits(Mutex<BTreeMap<String, usize>>);

/// A guard that counts one operation in `LockWaits` until the guard is dropped.
struct Waiting<'a>(&'a LockWaits, &'a str);

impl Drop for Waiting<'_> {
    fn drop(&mut self) {
        let mut waits = self.0.0.lock();
        if let Some((path, count @ 2..)) = waits.remove_entry(self.1) {
            waits.insert(path, count - 1);
        }
    }
}

/// Whether a request for a path lock queues behind deletes and renames that are waiting to lock an ancestor directory.
#[derive(Clone, Copy)]
pub(crate) enum Turn {
    InLine,
    /// Skips the queue. This is needed to finish publishing a file to its under-store, because the queued changes would
    /// be refused until then.
    Ahead,
}

impl Resolver {
    /// Locks the path of a file, and returns that path. Returns `None` if the file is
    /// gone, or was renamed during the wait.
    pub(crate) async fn lock_file(
        &self,
        file: FileKey,
        turn: Turn,
    ) -> Result<Option<(NamespacePath, LockGuard)>, Failure> {
        let current_path =
            || self.leader.state(|state| state.files().by_key(file).map(|file| state.tree().path_of(file)));
        let Some(path) = current_path() else { return Ok(None) };
        let requests = [LockRequest { path: path.clone(), scope: LockScope::Name }];
        let guard = match turn {
            Turn::InLine => self.wait_for_locks(&path, self.locks.lock(&requests)).await?,
            Turn::Ahead => self.wait_for_locks(&path, self.locks.lock_ahead(&requests)).await?,
        };
        Ok((current_path().as_ref() == Some(&path)).then_some((path, guard)))
    }

    /// Waits at most [`LOCK_TIMEOUT`] to acquire path locks. `path` is the first of the paths to lock.
    pub(crate) async fn wait_for_locks<T>(
        &self,
        path: &NamespacePath,
        locks: impl Future<Output = T>,
    ) -> Result<T, Failure> {
        let mut locks = std::pin::pin!(locks);
        if let Ok(locked) = timeout(LONG_WAIT_MIN, &mut locks).await {
            return Ok(locked);
        }
        *self.lock_waits.0.lock().entry(path.to_string()).or_default() += 1;
        let _waiting = Waiting(&self.lock_waits, path.as_str());
        timeout(LOCK_TIMEOUT - LONG_WAIT_MIN, locks).await.map_err(|_| {
            let pending = self.pending_intents.cause_for(path).map(|cause| unknown_result(&cause));
            let reason = pending.map_or("try again when they have finished".to_owned(), |failure| failure.message);
            let seconds = LOCK_TIMEOUT.as_secs();
            let message = format!("{path} was being changed by other operations for {seconds} s: {reason}");
            Failure::new(Status::Unavailable, message)
        })
    }

    /// Tells a client why its operation on `path` is slow: `Progressing` if the under-store is working on it, a `Busy`
    /// error with the reason if it waits for a lock, and otherwise `Done`. See [`citius_wire::Operation::WaitReason`].
    pub(crate) fn wait_reason(&self, caller: Caller, path: &NamespacePath) -> Result<Outcome, Failure> {
        if self.running_intents.is_progressing(caller) {
            return Ok(Outcome::Progressing);
        }
        if !self.lock_waits.0.lock().contains_key(path.as_str()) {
            return Ok(Outcome::Done);
        }
        let reason = match self.pending_intents.cause_for(path) {
            Some(cause) => format!("{path} is locked by an operation that waits for its under-store: {cause}"),
            None => format!("{path} is locked by other operations, such as the rename or delete of a directory"),
        };
        Err(Failure::new(Status::Busy, reason))
    }
}
