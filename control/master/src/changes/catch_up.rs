//! Applies deferred changes to object stores in the background. A deferred change is a mkdir, rename or delete that was
//! logged and acknowledged before the bucket was updated; see the `deferred` module of `citius_state`.
//!
//! Each change begins with a stat, which takes no lock, so an unreachable store blocks no client. An object that
//! another program wrote before the stat is left alone, even in stores without conditional requests.
//!
//! Deferring a change adds one stat to its cost.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use citius_wire::{Failure, MountId, NamespacePath, Status};
use futures::StreamExt;
use futures::stream::FuturesUnordered;
use hashbrown::HashMap;
use parking_lot::Mutex;

use super::Intents;
use crate::join::join_bounded;
use crate::metadata_cache::Found;
use crate::namespace::resolve::Likely;
use crate::path_locks::{LockRequest, LockScope};
use crate::state::{Change, Deferred, DeferredChange, Lack, Reply, State};

/// How long the master waits before it sends an acknowledged file, mkdir, rename or delete to the under-store. The
/// delay saves requests, because many are renamed or undone within this time.
pub(crate) const REST_MS: u64 = 250;
/// How long a deferred delete waits while a new file is being written at its path. The new file will probably overwrite
/// the object, which makes the delete unnecessary.
const REST_WITH_WRITER_MS: u64 = 10_000;
/// The tolerance for comparing a store's times. Stores report both their clock and the times of objects in whole
/// seconds.
const STORE_CLOCK_ERROR_MS: u64 = 3_000;
const IDLE_INTERVAL: Duration = Duration::from_millis(100);
/// Limits for the deferred changes of one mount: how many one round applies, and how many run concurrently.
const ROUND_CHANGES_MAX: usize = 1024;
const CONCURRENT_MAX: usize = 32;
/// The longest pause before a failed change is retried. Below this limit, the pause is a quarter of the time since the
/// change was acknowledged.
const PAUSE_MS_MAX: u64 = 10_000;

/// For each deferred change (acknowledged, but not yet applied to the bucket) that has failed: its last error and the
/// time of its next attempt. This is not replicated, so a new leader retries immediately.
#[derive(Default)]
pub(crate) struct CatchUpFailures(Mutex<HashMap<NamespacePath, (Failure, u64)>>);

impl CatchUpFailures {
    /// Returns the last error from applying the deferred change at `path`. The caller must not hold the state lock.
    pub(crate) fn of(&self, path: &NamespacePath) -> Option<Failure> {
        self.0.lock().get(path).map(|(failure, _)| failure.clone())
    }
}

impl Intents {
    /// The background task that applies acknowledged mkdirs, renames and deletes to buckets. Mounts are handled
    /// independently, so that a slow bucket does not delay the others.
    pub(crate) async fn keep_catching_up(self: Arc<Self>) {
        let intents = &self;
        let mut busy = BTreeSet::new();
        let mut rounds = FuturesUnordered::new();
        loop {
            for mount in self.leader.state(mounts_with_deferred) {
                if self.leader.check_read_lease().is_ok() && busy.insert(mount) {
                    rounds.push(async move {
                        if !intents.catch_up_round(mount).await {
                            tokio::time::sleep(IDLE_INTERVAL).await;
                        }
                        mount
                    });
                }
            }
            tokio::select! {
                biased;
                Some(mount) = rounds.next() => drop(busy.remove(&mount)),
                () = tokio::time::sleep(IDLE_INTERVAL) => {}
            }
        }
    }

    /// Updates one mount's bucket with up to `ROUND_CHANGES_MAX` deferred changes that are ready to run. Returns
    /// whether any of them was completed.
    async fn catch_up_round(self: &Arc<Self>, mount: MountId) -> bool {
        let due = self.due_changes(mount);
        let results = join_bounded(due.len(), CONCURRENT_MAX, |i| self.catch_up(&due[i].0, &due[i].1)).await;
        let has_progressed = results.iter().any(|result| matches!(result, Ok(true)));
        let now_ms = self.leader.now_ms();
        let mut failures = self.catch_up_failures.0.lock();
        for ((path, deferred), result) in due.into_iter().zip(results) {
            let Err(failure) = result else {
                failures.remove(&path);
                continue;
            };
            if !failures.contains_key(&path) {
                tracing::warn!(%path, %failure, "the bucket has not taken a change yet; retrying");
            }
            let pause_ms = (now_ms.saturating_sub(deferred.since_ms) / 4).clamp(REST_MS, PAUSE_MS_MAX);
            failures.insert(path, (failure, now_ms + pause_ms));
        }
        has_progressed
    }

    fn due_changes(&self, mount: MountId) -> Vec<(NamespacePath, Deferred)> {
        let now_ms = self.leader.now_ms();
        let mut failures = self.catch_up_failures.0.lock();
        self.leader.state(|state| {
            failures.retain(|path, _| state.deferred_at(path.as_str()).is_some());
            let rest_ms = |path| match state.resolve(path).is_ok_and(|found| found.writer.is_some()) {
                true => REST_WITH_WRITER_MS,
                false => REST_MS,
            };
            let all: Vec<_> = state.mount(mount).into_iter().flat_map(|top| state.deferred_around(&top.path)).collect();
            let due = all.iter().filter(|(path, deferred)| {
                deferred.mount == mount
                    && failures.get(path).is_none_or(|(_, retry_ms)| now_ms >= *retry_ms)
                    && now_ms >= deferred.since_ms + rest_ms(path)
                    && state.can_catch_up(path)
            });
            due.take(ROUND_CHANGES_MAX).map(|(path, deferred)| (path.clone(), Deferred::clone(deferred))).collect()
        })
    }

    /// Applies one deferred change to the bucket. Returns false if the path is locked or the change is no longer due.
    async fn catch_up(self: &Arc<Self>, path: &NamespacePath, deferred: &Deferred) -> Result<bool, Failure> {
        let (likely, scope) = match deferred.lack {
            Lack::Directory => (Likely::DirectoryOrNothing, LockScope::Name),
            Lack::RemovalOfFile(_) => (Likely::File, LockScope::Tree),
            Lack::RemovalOfDirectory => (Likely::DirectoryOrNothing, LockScope::Tree),
        };
        let mounted = self.leader.stores.find(deferred.mount)?;
        let found = self.resolver.stat_likely(&mounted, path, likely).await?;
        let is_due = |state: &State| state.deferred_at(path.as_str()) == Some(deferred) && state.can_catch_up(path);
        let guard = self.resolver.locks.lock_if_free(&[&LockRequest { path: path.clone(), scope }]);
        let Some(guard) = guard.filter(|_| self.leader.state(is_due)).map(Arc::new) else { return Ok(false) };
        let is_needed = match (&deferred.lack, &found) {
            (Lack::Directory, Found::File(_)) => {
                let text =
                    format!("another program's file is in its way: `citius mv {path} NEW` moves only the directory");
                return Err(Failure::new(Status::NotADirectory, text));
            }
            (Lack::Directory, _) | (Lack::RemovalOfDirectory, Found::Directory { .. }) => true,
            (Lack::RemovalOfFile(token), Found::File(file)) => {
                // Keep an object that another program has written since the delete was acknowledged. If it has the same
                // bytes, its version token (ETag) may be unchanged, so check its modification time too.
                let age_ms = self.leader.now_ms().saturating_sub(deferred.since_ms);
                let is_newer = |now_ms: u64| file.modified_ms + age_ms > now_ms + STORE_CLOCK_ERROR_MS;
                file.token.as_bytes() == token && !mounted.store()?.traffic().server_now_ms().is_some_and(is_newer)
            }
            _ => false,
        };
        if is_needed {
            let begin = Change::Deferred(Box::new(DeferredChange::CatchUp(path.to_string())));
            let Reply::Intent(id) = self.leader.propose(None, begin).await? else { unreachable!("it is an intent") };
            match self.execute_intents(vec![(id, None)], Arc::clone(&guard)).await.remove(0) {
                Err(failure) if failure.status == Status::NotEmpty => {}
                executed => return executed.map(|()| true),
            }
        }
        if found != Found::Nothing {
            tracing::warn!(%path, "a deleted path comes back, because another program has written there");
        }
        let forget = Change::Deferred(Box::new(DeferredChange::Forget(path.to_string())));
        self.leader.propose(None, forget).await.map(|_| true)
    }
}

fn mounts_with_deferred(state: &State) -> Vec<MountId> {
    let mounts = state.mounts().filter(|mount| state.deferred_count() > 0 && state.takes_deferred(mount.id));
    mounts.filter(|mount| state.deferred_around(&mount.path).next().is_some()).map(|mount| mount.id).collect()
}
