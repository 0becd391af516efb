//! Writes changed attributes back to their buckets in the background, and evicts the attributes of idle directories
//! when the replicated state caches too many.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use citius_wire::{Failure, MountId};
use futures::StreamExt;
use futures::stream::FuturesUnordered;

use super::{CONCURRENT_MAX, MountedBucket, StoredAttributes};
use crate::join::join_bounded;
use crate::path_locks::{LockRequest, LockScope, PathLocks};
use crate::state::{BucketChange, State, Unstored, split};

const UPKEEP_INTERVAL: Duration = Duration::from_millis(100);
/// A directory's attributes are due to be written to the bucket after `REST_MS` without a change, or `DELAY_MS_MAX`
/// after the first change, whichever comes first.
const REST_MS: u64 = 1000;
const DELAY_MS_MAX: u64 = 5000;
/// The write-back delay for a directory in which only automatically recorded modification times (stamps) have changed.
/// Most temporary files of a job are gone by then, so their times are never written.
const STAMP_DELAY_MS: u64 = 60_000;
/// The pause between two writes of an attribute object, as a multiple of the last write's duration. This throttles
/// large directories, because each write sends the attributes of all children.
const PAUSE_FACTOR: u64 = 4;
/// The pause after a failed write.
const RETRY_INTERVAL_MS: u64 = 5000;
/// Limit for the paths of one bucket whose attributes or times stay cached in the replicated state. Paths that are in
/// use or not yet written back may exceed it. A smaller metadata cache lowers this limit.
const RESIDENT_PATHS_MAX: usize = 1 << 16;
/// A directory's attributes are not evicted for this long after their last use, so that a request still finds the
/// attributes that it has loaded.
const IDLE_MS_MIN: u64 = 10_000;
/// How many entries one round scans to find directories to evict.
const EVICTION_SCAN_PATHS_MAX: usize = 1 << 14;

/// The write-back timer of a directory with changed attributes. Times use the Raft log's clock.
#[derive(Clone, Copy, Default)]
struct Waiting {
    last_change: u64,
    first_ms: u64,
    last_ms: u64,
    paused_until_ms: u64,
}

impl Waiting {
    /// Updates the timer from a directory's unwritten changes, and returns whether to write them to the bucket now. If
    /// too many entries are cached (`is_overfull`), even changes of timestamps are urgent, because only written entries
    /// can be evicted.
    fn observe(&mut self, unstored: &Unstored, is_overfull: bool, now_ms: u64) -> bool {
        if self.last_change == 0 {
            self.first_ms = now_ms;
        }
        if std::mem::replace(&mut self.last_change, unstored.last) != unstored.last {
            self.last_ms = now_ms;
        }
        let due_ms = match unstored.last_urgent > 0 || is_overfull {
            true => (self.last_ms + REST_MS).min(self.first_ms + DELAY_MS_MAX),
            false => self.first_ms + STAMP_DELAY_MS,
        };
        now_ms >= due_ms.max(self.paused_until_ms)
    }
}

/// The state that one bucket's write-back and eviction task keeps between rounds.
#[derive(Default)]
struct Upkeep {
    waiting: BTreeMap<String, Waiting>,
    /// The path after which the search for idle directories goes on.
    eviction_cursor: String,
    /// The message of the last logged write failure, kept so that the same warning is not repeated.
    failure: Option<String>,
}

impl StoredAttributes {
    /// The background task that stores and evicts attributes. Each bucket has rounds of its own, so that a slow one
    /// does not delay the others.
    pub(crate) async fn keep_up(&self, locks: &PathLocks) {
        let mut tended = BTreeSet::new();
        let mut tasks = FuturesUnordered::new();
        loop {
            // Also check mounts that have attributes but are not yet known to be buckets. A mount can get permissions
            // when it is added. They should be written to the bucket even if nobody uses the mount.
            let is_due = |state: &State, id| !tended.contains(&id) && (state.is_bucket(id) || state.has_attributes(id));
            let mounts: Vec<MountId> = self
                .leader
                .state(|state| state.mounts().map(|mount| mount.id).filter(|id| is_due(state, *id)).collect());
            for mount in mounts {
                if self.leader.check_read_lease().is_ok() && matches!(self.bucket(mount).await, Ok(Some(_))) {
                    tended.insert(mount);
                    tasks.push(self.tend(mount, locks));
                }
            }
            tokio::select! {
                biased;
                Some(()) = tasks.next() => {}
                () = tokio::time::sleep(2 * UPKEEP_INTERVAL) => {}
            }
        }
    }

    /// Stores and evicts the attributes of one bucket, until its mount is removed.
    async fn tend(&self, mount: MountId, locks: &PathLocks) {
        let mut upkeep = Upkeep::default();
        while self.leader.state(|state| state.is_bucket(mount)) {
            let mut pause = UPKEEP_INTERVAL;
            if self.leader.check_read_lease().is_ok()
                && let Ok(Some(bucket)) = self.bucket(mount).await
                && bucket.mounted.open().is_some()
            {
                if bucket.mounted.stores_attributes() {
                    bucket.store_due(&mut upkeep).await;
                } else {
                    drop(bucket.forget_removals().await);
                    pause = Duration::from_millis(DELAY_MS_MAX);
                }
                bucket.evict_idle(&mut upkeep, locks).await;
            }
            tokio::time::sleep(pause).await;
        }
        self.buckets.write().remove(&mount);
    }
}

impl MountedBucket {
    fn is_overfull(&self) -> bool {
        let paths_max =
            RESIDENT_PATHS_MAX.min(self.leader.config.cache_bytes_max / crate::metadata_cache::BYTES_PER_NAME);
        self.leader.state(|state| state.described_paths(self.mounted.id)) > paths_max
    }

    async fn store_due(&self, upkeep: &mut Upkeep) {
        let mount = self.mounted.id;
        let is_overfull = self.is_overfull();
        let now_ms = self.leader.now_ms();
        let mut due = Vec::new();
        self.leader.state(|state| {
            let is_needed = |directory: &String, waiting: &mut Waiting| {
                now_ms < waiting.paused_until_ms || state.unstored(mount, directory).is_some()
            };
            upkeep.waiting.retain(is_needed);
            for (directory, unstored) in state.unstored_directories(mount) {
                if upkeep.waiting.entry(directory.clone()).or_default().observe(unstored, is_overfull, now_ms) {
                    due.push(directory.clone());
                }
            }
        });
        let store = async |i: usize| {
            let began_ms = self.leader.now_ms();
            let stored = self.store_if(&due[i], |_| true).await;
            let ended_ms = self.leader.now_ms();
            let pause_ms = if stored.is_ok() { PAUSE_FACTOR * (ended_ms - began_ms) } else { RETRY_INTERVAL_MS };
            (stored, ended_ms + pause_ms.min(STAMP_DELAY_MS))
        };
        let results = join_bounded(due.len(), CONCURRENT_MAX, store).await;
        for (directory, (stored, paused_until_ms)) in due.into_iter().zip(results) {
            upkeep.waiting.insert(directory, Waiting { paused_until_ms, ..Waiting::default() });
            if let Err(failure) = stored
                && upkeep.failure.replace(failure.message.clone()).as_ref() != Some(&failure.message)
            {
                tracing::warn!(%failure, "cannot store attributes in their bucket; the masters keep them, and retry");
            }
        }
    }

    /// Discards unneeded tombstones in a mount that never writes attributes to its bucket. There, a tombstone only
    /// hides the bucket's copy of removed attributes. So it can go if the bucket stores no attributes for its
    /// directory.
    async fn forget_removals(&self) -> Result<(), Failure> {
        let mount = self.mounted.id;
        let with_removals: Vec<(String, u64)> = self.leader.state(|state| {
            let unstored = state.unstored_directories(mount);
            let with_removals = unstored.filter(|(directory, _)| state.has_unstored_removals(mount, directory));
            with_removals.map(|(directory, unstored)| (directory.clone(), unstored.last)).collect()
        });
        let has_no_object = |(directory, _): &(String, u64)| self.state.known.lock().listed(directory) == Some(None);
        let forgotten = with_removals.into_iter().filter(has_no_object);
        self.log(forgotten.map(|(directory, last)| BucketChange::ForgetRemovals(directory, last)).collect::<Vec<_>>())
            .await
    }

    async fn evict_idle(&self, upkeep: &mut Upkeep, locks: &PathLocks) {
        let mount = self.mounted.id;
        let idle_since_ms = self.leader.now_ms().saturating_sub(IDLE_MS_MIN);
        if self.state.known.lock().directory_count() > RESIDENT_PATHS_MAX {
            self.state.known.lock().forget_idle(idle_since_ms);
        }
        if !self.is_overfull() {
            return;
        }
        let idle: Vec<String> = self.leader.state(|state| {
            let paths: Vec<_> =
                state.described_after(mount, &upkeep.eviction_cursor).take(EVICTION_SCAN_PATHS_MAX).collect();
            let directories: BTreeSet<_> = paths.iter().map(|path| split(path).0).collect();
            let known = self.state.known.lock();
            let is_idle =
                |directory: &&str| !known.is_used_since(directory, idle_since_ms) && state.may_evict(mount, directory);
            let cursor = paths.get(EVICTION_SCAN_PATHS_MAX - 1).map_or_else(String::new, |path| path.to_string());
            let idle = directories.into_iter().filter(is_idle).map(str::to_owned).collect();
            upkeep.eviction_cursor = cursor;
            idle
        });
        // Failures are ignored, because a later round tries these directories again.
        drop(join_bounded(idle.len(), CONCURRENT_MAX, |i| self.evict(&idle[i], idle_since_ms, locks)).await);
    }

    async fn evict(&self, directory: &str, idle_since_ms: u64, locks: &PathLocks) -> Result<(), Failure> {
        let turn = self.state.known.lock().turn(directory);
        let _turn = turn.lock().await;
        if !self.is_overfull() || self.state.known.lock().is_used_since(directory, idle_since_ms) {
            return Ok(());
        }
        // Before evicting the directory's attributes, check that the bucket still has the object that stores them. If
        // it has vanished, the replicated state has the only copy.
        self.list_if_stale().await?;
        let listed = self.state.known.lock().listed(directory);
        if self.state.known.lock().loaded(directory).is_none() || listed == Some(None) {
            return self.read(directory, listed).await.map(drop);
        }
        // A locked directory is not evicted, because a slow change may still need the attributes that it has loaded.
        let request = LockRequest { path: self.mounted.namespace_path(directory)?, scope: LockScope::Tree };
        let Some(_guard) = locks.lock_if_free(&[&request]) else { return Ok(()) };
        if !self.state.known.lock().unload_if_idle(directory, idle_since_ms) {
            return Ok(());
        }
        self.log([BucketChange::Evict(directory.to_owned())]).await
    }
}
