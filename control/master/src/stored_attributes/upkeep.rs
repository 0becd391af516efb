//! Evicts the attributes of idle directories when the log or the leader's memory has too many.

use std::collections::BTreeSet;
use std::time::Duration;

use citius_wire::{Failure, MountId};
use futures::StreamExt;
use futures::stream::FuturesUnordered;

use super::{CONCURRENT_MAX, MountedBucket, StoredAttributes};
use crate::join::join_bounded;
use crate::leader::Leader;
use crate::path_locks::{LockRequest, LockScope, PathLocks};
use crate::state::{BucketChange, State, split};

const UPKEEP_INTERVAL: Duration = Duration::from_millis(100);
/// The interval for a mount that writes no attributes, where each round goes through all changed directories.
const UNSTORED_UPKEEP_INTERVAL: Duration = Duration::from_secs(5);
/// Limit for the paths of one bucket whose attributes or times stay in the log, and again for those that are only
/// learned. Paths that are in use or not yet written back may exceed it. A smaller metadata cache lowers this limit.
const RESIDENT_PATHS_MAX: usize = 1 << 16;
/// A directory's attributes are not evicted for this long after their last use, so that a request still finds the
/// attributes that it has loaded.
const IDLE_MS_MIN: u64 = 10_000;
/// How many entries one round scans to find directories to evict.
const EVICTION_SCAN_PATHS_MAX: usize = 1 << 14;

fn paths_max(leader: &Leader) -> usize {
    RESIDENT_PATHS_MAX.min(leader.config.cache_bytes_max / crate::view::BYTES_PER_NAME)
}

impl StoredAttributes {
    /// Whether the replicated state should evict some entries of a mount.
    pub(crate) fn is_overfull(&self, state: &State, mount: MountId) -> bool {
        state.entries().described_paths(mount) > paths_max(&self.leader)
    }

    /// The background task that evicts attributes. Each bucket has rounds of its own, so that a slow one
    /// does not delay the others.
    pub(crate) async fn keep_up(&self, locks: &PathLocks) {
        let mut tended = BTreeSet::new();
        let mut tasks = FuturesUnordered::new();
        loop {
            // This also logs that a mount is a bucket, as soon as it is open, so that no read has to.
            let mounts = self.leader.state(|state| {
                Vec::from_iter(state.mounts().iter().map(|mount| mount.id).filter(|id| !tended.contains(id)))
            });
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

    /// Evicts the attributes of one bucket and restores its deleted indexes, until its mount is removed.
    async fn tend(&self, mount: MountId, locks: &PathLocks) {
        let mut cursor = String::new();
        let mut checked_listing = None;
        while self.leader.is_bucket(mount) {
            let mut pause = UPKEEP_INTERVAL;
            if self.leader.check_read_lease().is_ok()
                && let Ok(Some(bucket)) = self.bucket(mount).await
                && bucket.mounted.open().is_some()
            {
                let listing = bucket.indexes.known().listed_ms();
                if !bucket.mounted.stores_attributes() {
                    drop(bucket.forget_removals().await);
                    pause = UNSTORED_UPKEEP_INTERVAL;
                } else if listing != checked_listing {
                    checked_listing = listing;
                    drop(bucket.restore_vanished(&bucket.indexed_directories("")).await);
                }
                bucket.evict_idle(&mut cursor, locks).await;
            }
            tokio::time::sleep(pause).await;
        }
        self.view.forget_indexes(mount);
    }
}

impl MountedBucket {
    /// Discards unneeded tombstones in a mount that never writes attributes to its bucket. There, a tombstone only
    /// hides the bucket's copy of removed attributes. So it can go if the bucket stores no attributes for its
    /// directory.
    async fn forget_removals(&self) -> Result<(), Failure> {
        let mount = self.mounted.id;
        let with_removals: Vec<(String, u64)> = self.leader.state(|state| {
            let unstored = state.entries().unstored_directories(mount);
            let with_removals =
                unstored.filter(|(directory, _)| state.entries().has_unstored_removals(mount, directory));
            with_removals.map(|(directory, unstored)| (directory.clone(), unstored.last)).collect()
        });
        let has_no_object = |(directory, _): &(String, u64)| self.indexes.known().listed(directory) == Some(None);
        let forgotten = with_removals.into_iter().filter(has_no_object);
        self.log(forgotten.map(|(directory, last)| BucketChange::ForgetRemovals(directory, last)).collect::<Vec<_>>())
            .await
    }

    /// Whether the log, and whether the leader's memory, has too many paths of this bucket.
    fn overfull(&self, state: &State) -> (bool, bool) {
        let (mount, paths_max) = (self.mounted.id, paths_max(&self.leader));
        (state.entries().described_paths(mount) > paths_max, state.entries().learned_paths(mount) > paths_max)
    }

    /// `cursor` is the path after which the search for idle directories goes on.
    async fn evict_idle(&self, cursor: &mut String, locks: &PathLocks) {
        let is_overfull = || self.leader.state(|state| self.overfull(state)) != (false, false);
        let mount = self.mounted.id;
        let idle_since_ms = self.leader.now_ms().saturating_sub(IDLE_MS_MIN);
        if self.indexes.known().directory_count() > RESIDENT_PATHS_MAX {
            self.indexes.known().forget_idle(idle_since_ms);
        }
        if !is_overfull() {
            return;
        }
        let idle: Vec<String> = self.leader.state(|state| {
            let paths: Vec<_> = state.entries().described_after(mount, cursor).take(EVICTION_SCAN_PATHS_MAX).collect();
            let directories: BTreeSet<_> = paths.iter().map(|path| split(path).0).collect();
            let known = self.indexes.known();
            let is_idle = |directory: &&str| {
                !known.is_used_since(directory, idle_since_ms)
                    && state.metadata().may_evict(mount, directory)
                    && (self.overfull(state).0 || state.entries().has_learned_in(mount, directory))
            };
            let next = paths.get(EVICTION_SCAN_PATHS_MAX - 1).map_or_else(String::new, |path| path.to_string());
            let idle = directories.into_iter().filter(is_idle).map(str::to_owned).collect();
            *cursor = next;
            idle
        });
        // Failures are ignored, because a later round tries these directories again.
        let evict = async |i: usize| is_overfull() && self.evict(&idle[i], idle_since_ms, locks).await.is_ok();
        join_bounded(idle.len(), CONCURRENT_MAX, evict).await;
    }

    async fn evict(&self, directory: &str, idle_since_ms: u64, locks: &PathLocks) -> Result<(), Failure> {
        let _turn = self.indexes.take_turn(directory).await;
        if self.indexes.known().is_used_since(directory, idle_since_ms) {
            return Ok(());
        }
        // Before evicting the directory's attributes, check that the bucket still has the object that stores them. If
        // it has vanished, the replicated state has the only copy.
        self.indexes.list_if_stale().await?;
        let listed = self.indexes.known().listed(directory);
        let loaded = self.indexes.known().loaded(directory);
        let is_indexed = !self.known_entries(directory).is_empty();
        match loaded {
            _ if !is_indexed => {}
            Some(loaded) if loaded.is_unreadable => return Ok(()),
            Some(_) if listed != Some(None) => {}
            _ => return self.read(directory, listed).await.map(drop),
        }
        // A locked directory is not evicted, because a slow change may still need the attributes that it has loaded.
        let request = LockRequest { path: self.mounted.namespace_path(directory)?, scope: LockScope::Tree };
        let Some(_guard) = locks.lock_if_free(&[&request]) else { return Ok(()) };
        if !self.indexes.known().unload_if_idle(directory, idle_since_ms) {
            return Ok(());
        }
        let evict = BucketChange::Evict(directory.to_owned());
        self.learn(evict.clone()).await?;
        self.log(self.leader.state(|state| self.overfull(state).0).then_some(evict)).await
    }
}
