//! The latest [erasures](Erasure), which workers fetch with their heartbeats.
//!
//! The state does not know how far each worker has come, so the oldest erasures make room for new ones. A worker that
//! has missed one of those erases its whole mount instead.

use crate::changes::event::{FollowsNames, NamesChanged};
use crate::files::WrittenFile;
use crate::{Action, Mounts, State};
use citius_wire::{Erasure, ErasureCause, Erasures, FileKey, MountId, NamespacePath, store_location};
use rkyv::{Archive, Deserialize, Serialize};
use std::collections::{BTreeMap, VecDeque};
use std::path::Path;
use std::sync::Arc;

/// Limit for the memory of all erasures: about 100,000 with common paths.
const ERASURE_BYTES_MAX: usize = if cfg!(test) { 8 * ITEM_BYTES } else { 16 << 20 };
/// The reply to a heartbeat takes no more erasures once it has this many bytes of them.
const PAGE_BYTES: usize = if cfg!(test) { 3 * ITEM_BYTES } else { 512 << 10 };
/// The memory of an erasure without its path.
const ITEM_BYTES: usize = 112;

/// The latest erasures, numbered in order.
#[derive(Clone, Default)]
pub struct ErasureLog {
    /// The number of the newest erasure. The first has the number 1.
    last: u64,
    kept: VecDeque<Arc<Erasure>>,
    bytes: usize,
    /// For each existing mount, the number of its newest erasure that is no longer kept.
    forgotten: BTreeMap<MountId, u64>,
}

/// A part of the log in a snapshot.
#[derive(Archive, Serialize, Deserialize)]
pub(crate) enum ErasureRecord {
    Last(u64),
    Forgotten(MountId, u64),
    Kept(Erasure),
}

fn bytes_of(erasure: &Erasure) -> usize {
    ITEM_BYTES + erasure.path.len()
}

impl ErasureRecord {
    pub(crate) fn bytes(&self) -> usize {
        if let Self::Kept(erasure) = self { erasure.path.len() } else { 0 }
    }
}

impl ErasureLog {
    /// The number of the newest erasure; 0 before the first.
    pub fn last(&self) -> u64 {
        self.last
    }

    /// The erasures that follow the one with the number `done`.
    pub fn after(&self, mounts: &Mounts, done: u64) -> Erasures {
        let first = done.clamp(self.last_forgotten(), self.last);
        let mut bytes = 0;
        let unseen = self.kept.range((first - self.last_forgotten()) as usize..);
        let fits = |erasure: &&Arc<Erasure>| {
            let has_room = bytes < PAGE_BYTES;
            bytes += bytes_of(erasure);
            has_room
        };
        let list = Vec::from_iter(unseen.take_while(fits).map(|erasure| Erasure::clone(erasure)));
        let until = first + list.len() as u64;
        let is_intact = |mount: &MountId| self.forgotten.get(mount).is_none_or(|number| *number <= done);
        let intact_mounts = (done < first).then(|| mounts.by_id.keys().copied().filter(is_intact).collect());
        Erasures { list, until, has_more: until < self.last, intact_mounts }
    }

    fn erase(&mut self, mounts: &Mounts, erasure: Erasure) {
        // Scratch files are known by their keys, and dropped by those.
        if mounts.are_of_scratch_state {
            return;
        }
        self.last += 1;
        self.keep(erasure);
        while self.bytes > ERASURE_BYTES_MAX
            && let Some(oldest) = self.kept.pop_front()
        {
            self.bytes -= bytes_of(&oldest);
            if mounts.by_id.contains_key(&oldest.mount) {
                self.forgotten.insert(oldest.mount, self.last_forgotten());
            }
        }
    }

    /// Erases a path in every mount that shows it or a part of it, because each mount has cached copies of its own. A
    /// bucket of the same name on another server only costs a fetch. Visits all mounts.
    fn erase_in_all_mounts(&mut self, mounts: &Mounts, erasure: Erasure) {
        let Some(own) = mounts.by_id.get(&erasure.mount) else { return };
        let stored = Path::new(store_location(&own.uri)).join(&erasure.path);
        let in_other = mounts.iter().filter(|other| other.id != own.id).filter_map(|other| {
            let top = Path::new(store_location(&other.uri));
            let path = if top.starts_with(&stored) { Path::new("") } else { stored.strip_prefix(top).ok()? };
            Some(Erasure { mount: other.id, path: path.to_str()?.to_owned(), ..erasure })
        });
        Vec::from_iter(in_other).into_iter().chain([erasure]).for_each(|erasure| self.erase(mounts, erasure));
    }

    /// Erases a path that was deleted or moved away.
    pub(crate) fn erase_removed(&mut self, mounts: &Mounts, mount: MountId, store_path: &str, now_ms: u64) {
        self.erase_in_all_mounts(mounts, Erasure::until(now_ms, mount, store_path, ErasureCause::Removed));
    }

    /// Erases the content that `file` replaces at `path`. `current` is the key of its own blocks.
    pub(crate) fn erase_replaced(
        &mut self,
        mounts: &Mounts,
        file: WrittenFile,
        path: &NamespacePath,
        current: FileKey,
        now_ms: u64,
    ) {
        let cause = ErasureCause::Replaced { written: file.key, current };
        let store_path = mounts.store_path(file.mount, path);
        self.erase_in_all_mounts(mounts, Erasure::until(now_ms, file.mount, store_path, cause));
    }

    /// Workers can fetch from a mount until they hear that it is gone, so its erasure has no end.
    pub(crate) fn erase_mount(&mut self, mounts: &Mounts, mount: MountId) {
        self.forgotten.remove(&mount);
        self.erase(mounts, Erasure::of_mount(mount));
    }

    /// Goes on with the number that `skip` makes of the last one, and has all workers erase all mounts. After a disaster
    /// recovery, nobody knows which files the lost part of the log has deleted.
    pub(crate) fn skip(&mut self, mounts: &Mounts, skip: impl Fn(u64) -> u64) {
        let last = skip(self.last);
        let forgotten = mounts.iter().map(|mount| (mount.id, last)).collect();
        *self = Self { last, forgotten, ..Self::default() };
    }

    pub(crate) fn validate(&self, mounts: &Mounts) {
        assert_eq!(self.bytes, self.kept.iter().map(|erasure| bytes_of(erasure)).sum::<usize>());
        assert!(self.bytes <= ERASURE_BYTES_MAX && self.kept.len() as u64 <= self.last);
        assert!(self.forgotten.keys().all(|mount| mounts.by_id.contains_key(mount)));
    }

    pub(crate) fn records(&self) -> impl Iterator<Item = ErasureRecord> {
        let last = (self.last > 0).then_some(ErasureRecord::Last(self.last));
        let forgotten = self.forgotten.iter().map(|(mount, number)| ErasureRecord::Forgotten(*mount, *number));
        last.into_iter().chain(forgotten).chain(self.kept.iter().map(|kept| ErasureRecord::Kept(Erasure::clone(kept))))
    }

    pub(crate) fn restore(&mut self, record: ErasureRecord) {
        match record {
            ErasureRecord::Last(number) => self.last = number,
            ErasureRecord::Forgotten(mount, number) => drop(self.forgotten.insert(mount, number)),
            ErasureRecord::Kept(erasure) => self.keep(erasure),
        }
    }

    fn keep(&mut self, erasure: Erasure) {
        self.bytes += bytes_of(&erasure);
        self.kept.push_back(Arc::new(erasure));
    }

    /// The number of the newest erasure that is no longer kept.
    fn last_forgotten(&self) -> u64 {
        self.last.saturating_sub(self.kept.len() as u64)
    }
}

impl FollowsNames for ErasureLog {
    /// Erases what was deleted, moved away or replaced. The blocks that a rename has brought to its target stay.
    fn names_changed(&mut self, &NamesChanged { intent, mounts, now_ms, .. }: &NamesChanged<'_>) {
        if let Action::Rename { overwrite: true, .. } = intent.action {
            let removed = Erasure::until(now_ms, intent.mount, &intent.store_path_to, ErasureCause::Removed);
            self.erase_in_all_mounts(mounts, Erasure { renamed_until_ms: intent.began_ms, ..removed });
        }
        if let Action::Delete { .. } | Action::Rename { .. } = intent.action {
            self.erase_removed(mounts, intent.mount, &intent.store_path, now_ms);
        }
    }
}

impl State {
    /// Erases a path for `citius free`, with the mounts below it.
    pub(crate) fn erase_freed(&mut self, top: &NamespacePath, now_ms: u64) {
        let own = self.tree().locate_in_mount(top).ok().map(|(mount, path)| (mount.id, path));
        let below = self.mounts.iter().filter(|mount| mount.path != *top && mount.path.is_under(top));
        for (mount, path) in Vec::from_iter(own.into_iter().chain(below.map(|mount| (mount.id, "")))) {
            self.erasures.erase_in_all_mounts(&self.mounts, Erasure::until(now_ms, mount, path, ErasureCause::Freed));
        }
    }
}
