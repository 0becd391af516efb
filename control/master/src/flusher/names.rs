//! Makes deferred mkdirs and deletes in their buckets.
//!
//! Each change begins with a look at its path, which takes no lock, so an unreachable store blocks no client. An object
//! that another program wrote before that look is left alone, even in stores without conditional requests.
//!
//! Budget: the look is one stat, or one page of a listing for up to `CHANGES_PER_LOOK_MAX` deletes in one directory.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use citius_wire::{Failure, MountId, NamespacePath, Status, shell_operand};
use futures::StreamExt;
use futures::stream::FuturesUnordered;

use super::Flusher;
use crate::changes::intents::Actor;
use crate::join::join_bounded;
use crate::path_locks::{LockRequest, LockScope};
use crate::state::{Pending, PendingChange, Reply, State, Stored};
use crate::stores::table::Mounted;
use crate::view::{Found, Likely};

/// The tolerance for comparing a store's times. Stores report both their clock and the times of objects in whole
/// seconds.
const STORE_CLOCK_ERROR_MS: u64 = 3_000;
const IDLE_INTERVAL: Duration = Duration::from_millis(100);
/// Limit for the changes of one mount that run concurrently.
const CONCURRENT_MAX: usize = 32;
/// Limit for the changes that follow one look. It bounds the gap in stores that ignore the conditions of deletes.
const CHANGES_PER_LOOK_MAX: usize = 4 * CONCURRENT_MAX;
/// Fewer deletes in one directory are not worth a listing.
const LISTED_DELETES_MIN: usize = 3;

/// A file in a bucket: its version token, and its modification time by the bucket's clock.
type StoredFile = (Vec<u8>, u64);

impl Flusher {
    /// Mounts are handled independently, so that a slow bucket does not delay the others.
    pub(super) async fn keep_flushing_names(&self) {
        let mut busy = BTreeSet::new();
        let mut rounds = FuturesUnordered::new();
        loop {
            for mount in self.leader.state(mounts_with_deferred) {
                if self.leader.check_read_lease().is_ok() && busy.insert(mount) {
                    rounds.push(async move {
                        while self.flush_names(mount).await {}
                        mount
                    });
                }
            }
            let mut pause = std::pin::pin!(tokio::time::timeout(IDLE_INTERVAL, self.names_awaited.notified()));
            loop {
                tokio::select! {
                    biased;
                    Some(mount) = rounds.next() => drop(busy.remove(&mount)),
                    _ = &mut pause => break,
                }
            }
        }
    }

    /// Flushes the deferred changes of a mount that are due. Returns whether any of them was completed.
    async fn flush_names(&self, mount: MountId) -> bool {
        let Ok(mounted) = self.leader.stores.find(mount) else { return false };
        let due = {
            let mut plan = self.plan.lock();
            self.leader.state(|state| plan.next_names(state, &mounted.path, self.leader.now_ms()))
        };
        let mut has_progressed = false;
        for due in due.chunks(CHANGES_PER_LOOK_MAX) {
            let listed = list_removed_files(&mounted, due).await;
            let flush = |i: usize| self.flush_name(&mounted, &due[i].0, &due[i].1, listed.get(&due[i].0));
            for ((path, _), result) in due.iter().zip(join_bounded(due.len(), CONCURRENT_MAX, flush).await) {
                has_progressed |= result == Ok(true);
                if let Err(failure) = result
                    && self.plan.lock().record_name_failure(path, failure.clone(), self.leader.now_ms()) == 1
                {
                    tracing::warn!(%path, %failure, "the bucket has not taken a change yet; retrying");
                }
            }
        }
        has_progressed
    }

    /// Makes one deferred change in the bucket. Returns false if the path is locked or the change is no longer due.
    async fn flush_name(
        &self,
        mounted: &Arc<Mounted>,
        path: &NamespacePath,
        deferred: &Pending,
        listed: Option<&StoredFile>,
    ) -> Result<bool, Failure> {
        let (likely, scope) = match deferred.stored {
            Stored::Nothing => (Likely::DirectoryOrNothing, LockScope::Name),
            Stored::File(_) => (Likely::File, LockScope::Tree),
            Stored::Directory => (Likely::DirectoryOrNothing, LockScope::Tree),
        };
        let (file, is_directory) = match listed {
            Some(file) => (Some(file.clone()), false),
            None => match self.resolver.stat_likely(mounted, path, likely).await? {
                Found::File(file) => (Some((file.token.as_bytes().to_vec(), file.modified_ms)), false),
                found => (None, found != Found::Nothing),
            },
        };
        let is_due =
            |state: &State| state.pending().deferred(path.as_str()) == Some(deferred) && state.tree().can_flush(path);
        let guard = self.resolver.locks.lock_if_free(&[&LockRequest { path: path.clone(), scope }]);
        let Some(guard) = guard.filter(|_| self.leader.state(is_due)).map(Arc::new) else { return Ok(false) };
        let is_needed = match (&deferred.stored, &file) {
            (Stored::Nothing, Some(_)) => {
                let text = format!(
                    "another program's file is in its way: `citius mv {} NEW` moves only the directory",
                    shell_operand(&path)
                );
                return Err(Failure::new(Status::NotADirectory, text));
            }
            (Stored::Nothing, None) => true,
            (Stored::Directory, _) => is_directory,
            (Stored::File(_), None) => false,
            (Stored::File(expected), Some((token, modified_ms))) => {
                // Keep an object that another program has written since the delete was acknowledged. If it has the same
                // bytes, its version token (ETag) may be unchanged, so check its modification time too.
                let age_ms = self.leader.now_ms().saturating_sub(deferred.since_ms);
                let is_newer = |now_ms: u64| modified_ms + age_ms > now_ms + STORE_CLOCK_ERROR_MS;
                token == expected && !mounted.store()?.traffic().server_now_ms().is_some_and(is_newer)
            }
        };
        if is_needed {
            let Reply::Intent(id) = self.intents.log_pending(PendingChange::Flush(path.to_string())).await? else {
                unreachable!("a flush begins an intent")
            };
            match self.intents.execute_intents(vec![(id, Actor::default())], Arc::clone(&guard)).await.remove(0) {
                Err(failure) if failure.status == Status::NotEmpty => {}
                executed => return executed.map(|()| true),
            }
        }
        if file.is_some() || is_directory {
            tracing::warn!(%path, "a deleted path comes back, because another program has written there");
        }
        self.resolver.view.changed(mounted.id, mounted.store_path(path)?.as_str(), None);
        self.intents.log_pending(PendingChange::Forget(path.to_string())).await.map(|_| true)
    }
}

/// Looks at the files that are to be removed, with one page of a listing for each directory that has enough of them.
/// The changes are in the order of their names. A file that is not in the result needs a stat.
async fn list_removed_files(
    mounted: &Mounted,
    due: &[(NamespacePath, Pending)],
) -> BTreeMap<NamespacePath, StoredFile> {
    let files: Vec<_> =
        due.iter().filter(|(_, deferred)| deferred.stored.token().is_some()).map(|due| &due.0).collect();
    let siblings = files.chunk_by(|one, next| one.parent_str() == next.parent_str());
    let firsts: Vec<_> =
        siblings.filter(|siblings| siblings.len() >= LISTED_DELETES_MIN).map(|paths| paths[0]).collect();
    let list = async |first: &NamespacePath| {
        let directory = first.parent()?;
        let mut before = first.name()?.to_owned();
        before.pop();
        let page = mounted.open()?.list(&mounted.store_path(&directory).ok()?, &before).next().await?.ok()?;
        let files = page.entries.into_iter().filter(|entry| entry.stat.is_file()).filter_map(|entry| {
            let modified_ms = u64::try_from(entry.stat.mtime_ms).ok()?;
            Some((directory.join(&entry.name).ok()?, (entry.stat.token.as_bytes().to_vec(), modified_ms)))
        });
        Some(files.collect::<Vec<_>>())
    };
    join_bounded(firsts.len(), CONCURRENT_MAX, |i| list(firsts[i])).await.into_iter().flatten().flatten().collect()
}

fn mounts_with_deferred(state: &State) -> Vec<MountId> {
    let (pending, entries) = (state.pending(), state.entries());
    let mounts = state.mounts().iter().filter(|mount| pending.deferred_count() > 0 && entries.is_bucket(mount.id));
    mounts.filter(|mount| pending.deferred_around(&mount.path).next().is_some()).map(|mount| mount.id).collect()
}
