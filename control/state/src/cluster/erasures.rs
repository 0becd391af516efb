//! The latest [erasures](Erasure), which workers fetch with their heartbeats.
//!
//! The state does not know how far each worker has come, so the oldest erasures make room for new ones. A worker that
//! has missed one of those erases its whole mount instead.

use crate::State;
use crate::changes::intents::Intent;
use crate::files::WrittenFile;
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

#[derive(Clone, Default)]
pub(crate) struct ErasureLog {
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

impl State {
    /// The number of the newest erasure; 0 before the first.
    pub fn last_erasure(&self) -> u64 {
        self.erasures.last
    }

    /// The erasures that follow the one with the number `done`.
    pub fn erasures_after(&self, done: u64) -> Erasures {
        let log = &self.erasures;
        let first = done.clamp(log.last_forgotten(), log.last);
        let mut bytes = 0;
        let unseen = log.kept.range((first - log.last_forgotten()) as usize..);
        let fits = |erasure: &&Arc<Erasure>| {
            let has_room = bytes < PAGE_BYTES;
            bytes += bytes_of(erasure);
            has_room
        };
        let list = Vec::from_iter(unseen.take_while(fits).map(|erasure| Erasure::clone(erasure)));
        let until = first + list.len() as u64;
        let is_intact = |mount: &MountId| log.forgotten.get(mount).is_none_or(|number| *number <= done);
        let intact_mounts = (done < first).then(|| self.mounts.by_id.keys().copied().filter(is_intact).collect());
        Erasures { list, until, has_more: until < log.last, intact_mounts }
    }

    fn erase(&mut self, erasure: Erasure) {
        // Scratch files are known by their keys, and dropped by those.
        if self.is_scratch {
            return;
        }
        let log = &mut self.erasures;
        log.last += 1;
        log.keep(erasure);
        while log.bytes > ERASURE_BYTES_MAX
            && let Some(oldest) = log.kept.pop_front()
        {
            log.bytes -= bytes_of(&oldest);
            if self.mounts.by_id.contains_key(&oldest.mount) {
                log.forgotten.insert(oldest.mount, log.last_forgotten());
            }
        }
    }

    /// Erases a path in every mount that shows it or a part of it, because each mount has cached copies of its own. A
    /// bucket of the same name on another server only costs a fetch. Visits all mounts.
    fn erase_in_all_mounts(&mut self, erasure: Erasure) {
        let Some(own) = self.mounts.by_id.get(&erasure.mount) else { return };
        let stored = Path::new(store_location(&own.uri)).join(&erasure.path);
        let in_other = self.mounts().filter(|other| other.id != own.id).filter_map(|other| {
            let top = Path::new(store_location(&other.uri));
            let path = if top.starts_with(&stored) { Path::new("") } else { stored.strip_prefix(top).ok()? };
            Some(Erasure { mount: other.id, path: path.to_str()?.to_owned(), ..erasure })
        });
        Vec::from_iter(in_other).into_iter().chain([erasure]).for_each(|erasure| self.erase(erasure));
    }

    /// Erases a path that was deleted or moved away.
    pub(crate) fn erase_removed(&mut self, mount: MountId, store_path: &str, now_ms: u64) {
        self.erase_in_all_mounts(Erasure::until(now_ms, mount, store_path, ErasureCause::Removed));
    }

    /// Erases the target of a rename, but for the blocks that the rename itself has brought there.
    pub(crate) fn erase_target(&mut self, rename: &Intent, now_ms: u64) {
        let removed = Erasure::until(now_ms, rename.mount, &rename.store_path_to, ErasureCause::Removed);
        self.erase_in_all_mounts(Erasure { renamed_until_ms: rename.began_ms, ..removed });
    }

    /// Erases the content that `file` replaces at `path`. `current` is the key of its own blocks.
    pub(crate) fn erase_replaced(&mut self, file: WrittenFile, path: &NamespacePath, current: FileKey, now_ms: u64) {
        let cause = ErasureCause::Replaced { written: file.key, current };
        self.erase_in_all_mounts(Erasure::until(now_ms, file.mount, self.store_path(file.mount, path), cause));
    }

    /// Workers can fetch from a mount until they hear that it is gone, so its erasure has no end.
    pub(crate) fn erase_mount(&mut self, mount: MountId) {
        self.erasures.forgotten.remove(&mount);
        self.erase(Erasure::of_mount(mount));
    }

    /// Erases a path for `citius free`, with the mounts below it.
    pub(crate) fn erase_freed(&mut self, top: &NamespacePath, now_ms: u64) {
        let own = self.locate_in_mount(top).ok().map(|(mount, path)| (mount.id, path));
        let below = self.mounts().filter(|mount| mount.path != *top && mount.path.is_under(top));
        for (mount, path) in Vec::from_iter(own.into_iter().chain(below.map(|mount| (mount.id, "")))) {
            self.erase_in_all_mounts(Erasure::until(now_ms, mount, path, ErasureCause::Freed));
        }
    }

    /// Goes on with the number that `skip` makes of the last one, and has all workers erase all mounts. After a disaster
    /// recovery, nobody knows which files the lost part of the log has deleted.
    pub(crate) fn skip_erasures(&mut self, skip: impl Fn(u64) -> u64) {
        let last = skip(self.erasures.last);
        let forgotten = self.mounts().map(|mount| (mount.id, last)).collect();
        self.erasures = ErasureLog { last, forgotten, ..ErasureLog::default() };
    }

    pub(crate) fn validate_erasures(&self) {
        let log = &self.erasures;
        assert_eq!(log.bytes, log.kept.iter().map(|erasure| bytes_of(erasure)).sum::<usize>());
        assert!(log.bytes <= ERASURE_BYTES_MAX && log.kept.len() as u64 <= log.last);
        assert!(log.forgotten.keys().all(|mount| self.mounts.by_id.contains_key(mount)));
    }
}
