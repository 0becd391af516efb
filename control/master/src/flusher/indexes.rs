//! Writes the changed attributes of directories to their indexes, in batches.
//!
//! A file's own attributes are already in its object, so an index is in no hurry. One write stands for all changes of a
//! directory since the last one.

use std::collections::BTreeMap;
use std::time::Duration;

use citius_wire::{Failure, MountId, NamespacePath, shell_operand};
use futures::StreamExt;
use futures::stream::FuturesUnordered;

use super::Flusher;
use crate::callers::Viewer;
use crate::state::{State, Unstored};

const ROUND_INTERVAL: Duration = Duration::from_millis(100);
/// An index is due after `REST_MS` without a change, or `DELAY_MS` after the first change.
const REST_MS: u64 = 100;
const DELAY_MS: u64 = 5000;
/// Each write sends all entries. So while changes go on, both times grow to this much for each entry, and the bytes grow
/// with the number of files instead of its square.
const DELAY_MS_PER_ENTRY: u64 = 10;
/// The longest delay. It also applies if only automatic times and the versions of files have changed.
const DELAY_MS_MAX: u64 = 60_000;
/// The pause after a write, as a multiple of its duration.
const PAUSE_FACTOR: u64 = 4;
const RETRY_INTERVAL_MS: u64 = 5000;
/// The most indexes of one bucket that are written at once.
const WRITES_MAX: usize = 32;

/// The directories with changed attributes, by mount.
pub(super) type WaitingIndexes = BTreeMap<MountId, BTreeMap<String, Waiting>>;

/// The timer of one index. Times use the Raft log's clock.
#[derive(Default)]
pub(super) struct Waiting {
    last_change: u64,
    first_ms: u64,
    last_ms: u64,
    paused_until_ms: u64,
    is_being_written: bool,
    /// The number of entries in the last write.
    entry_count: usize,
    failure: Option<Failure>,
}

impl Waiting {
    /// Takes note of a directory's changes, and returns whether to write them now. If the masters hold too many entries
    /// (`is_overfull`), all changes are urgent, because only written entries can be evicted.
    fn observe(&mut self, unstored: &Unstored, is_overfull: bool, now_ms: u64) -> bool {
        if self.last_change == 0 {
            self.first_ms = now_ms;
        }
        if std::mem::replace(&mut self.last_change, unstored.last) != unstored.last {
            self.last_ms = now_ms;
        }
        let by_size_ms = self.entry_count as u64 * DELAY_MS_PER_ENTRY;
        let due_ms = if unstored.last_urgent > 0 || is_overfull {
            (self.last_ms + by_size_ms.clamp(REST_MS, DELAY_MS))
                .min(self.first_ms + by_size_ms.clamp(DELAY_MS, DELAY_MS_MAX))
        } else {
            self.first_ms + DELAY_MS_MAX
        };
        !self.is_being_written && now_ms >= due_ms.max(self.paused_until_ms)
    }
}

impl Flusher {
    pub(super) async fn keep_flushing_indexes(&self) {
        let mut writes = FuturesUnordered::new();
        let mut rounds = tokio::time::interval(ROUND_INTERVAL);
        rounds.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Delay);
        let mut has_more = false;
        loop {
            tokio::select! {
                biased;
                _ = rounds.tick() => {}
                Some(()) = writes.next() => if !has_more || writes.len() > WRITES_MAX / 2 { continue },
            }
            let due = self.take_due_indexes();
            has_more = due.len() >= WRITES_MAX / 2;
            writes.extend(due.into_iter().map(|(mount, directory)| self.flush_index(mount, directory)));
        }
    }

    fn take_due_indexes(&self) -> Vec<(MountId, String)> {
        let mut due = Vec::new();
        if !self.leader.stores.has_remote() || self.leader.check_read_lease().is_err() {
            return due;
        }
        let now_ms = self.leader.now_ms();
        let by_mount = &mut *self.waiting_indexes.lock();
        let mounts = self.leader.stores.all();
        let writable =
            Vec::from_iter(mounts.iter().filter(|mounted| mounted.open().is_some() && mounted.stores_attributes()));
        by_mount.retain(|mount, _| writable.iter().any(|mounted| mounted.id == *mount));
        self.leader.state(|state| {
            for mount in writable.iter().map(|mounted| mounted.id) {
                let waiting = by_mount.entry(mount).or_default();
                waiting.retain(|directory, index| {
                    index.is_being_written
                        || now_ms < index.paused_until_ms + DELAY_MS
                        || state.entries().unstored(mount, directory).is_some()
                });
                let mut room = WRITES_MAX - waiting.values().filter(|index| index.is_being_written).count();
                let is_overfull = self.resolver.stored.is_overfull(state, mount);
                for (directory, unstored) in state.entries().unstored_directories(mount) {
                    let index = waiting.entry(directory.clone()).or_default();
                    if index.observe(unstored, is_overfull, now_ms) && room > 0 {
                        (index.is_being_written, room) = (true, room - 1);
                        due.push((mount, directory.clone()));
                    }
                }
            }
        });
        due
    }

    async fn flush_index(&self, mount: MountId, directory: String) {
        let began_ms = self.leader.now_ms();
        let written = self.resolver.stored.store_directory(mount, &directory).await;
        let ended_ms = self.leader.now_ms();
        let pause_ms = if written.is_ok() { PAUSE_FACTOR * (ended_ms - began_ms) } else { RETRY_INTERVAL_MS };
        let by_mount = &mut *self.waiting_indexes.lock();
        let waiting = by_mount.entry(mount).or_default();
        if let Err(failure) = &written
            && waiting.values().all(|index| index.failure.is_none())
        {
            tracing::warn!(%failure, "cannot store attributes in their bucket; the masters keep them, and retry");
        }
        let index = Waiting {
            paused_until_ms: ended_ms + pause_ms.min(DELAY_MS_MAX),
            entry_count: written.as_ref().copied().unwrap_or(0),
            failure: written.err(),
            ..Waiting::default()
        };
        waiting.insert(directory, index);
    }

    /// Writes the changed attributes above, at and below a path, in all mounts. Automatic times alone are not worth that.
    pub(crate) async fn flush_indexes_around(&self, path: &NamespacePath) -> Result<(), Failure> {
        let tops: Vec<_> = self.leader.state(|state| {
            let inner = state.mounts().iter().map(|mount| &mount.path).filter(|top| top.is_under(path) && *top != path);
            inner.chain([path]).cloned().collect()
        });
        let stored = tops.iter().map(|top| self.resolver.stored.store_all(top));
        Box::pin(futures::future::join_all(stored)).await.into_iter().collect()
    }

    /// The number of directories whose changed attributes have yet to reach their buckets. Automatic times do not count.
    pub(crate) fn unstored_indexes(&self) -> u64 {
        let mounts = self.leader.stores.all();
        self.leader.state(|state| {
            let storing = mounts.iter().filter(|mounted| mounted.stores_attributes());
            let directories = storing.flat_map(|mounted| state.entries().unstored_directories(mounted.id));
            directories.filter(|(_, unstored)| unstored.last_urgent > 0).count() as u64
        })
    }

    /// Returns a warning for each mount with an index that cannot be read or written.
    pub(crate) fn index_warnings(&self, viewer: Viewer<'_>) -> Vec<String> {
        let by_mount = &*self.waiting_indexes.lock();
        let warning = |state: &State, mount: MountId, top: &NamespacePath| {
            if let Some((_, reason)) = state.entries().unreadable_indexes(mount).next() {
                let count = state.entries().unreadable_indexes(mount).count();
                let effect = if state.users().has_added() { ", so only superusers can use them" } else { "" };
                return Some(format!(
                    "the attributes of {count} of the directories in {top} cannot be read{effect}: {}; if the index cannot be restored, run \
                     `citius mount attributes {} --repair`",
                    viewer.cause(reason),
                    shell_operand(&top)
                ));
            }
            let mut waiting = by_mount
                .get(&mount)?
                .iter()
                .filter(|(directory, _)| state.entries().unstored(mount, directory).is_some());
            let failure = waiting.find_map(|(_, index)| index.failure.as_ref())?;
            Some(format!("only the masters have some attributes of {top}: {}", viewer.cause(&failure.message)))
        };
        self.leader
            .state(|state| state.mounts().iter().filter_map(|mount| warning(state, mount.id, &mount.path)).collect())
    }
}
