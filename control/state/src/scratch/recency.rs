//! The order in which the complete files of scratch directories were used, and the space usage of each mount.

use crate::WrittenFile;
use citius_wire::units::SECTOR_BYTES;
use citius_wire::{FileKey, MountId, ScratchUsage};
use hashbrown::HashMap;
use std::collections::BTreeMap;

/// A sequence number for file accesses. All mounts share one sequence, so their files can be compared by age.
pub(super) type UseNumber = u64;

#[derive(Default)]
pub(super) struct Recency {
    usages: BTreeMap<MountId, ScratchUsage>,
    order: BTreeMap<(MountId, UseNumber), FileKey>,
    /// A copy of each file's record, with its last use. The copy is needed because the state removes a file before this
    /// table does.
    files: HashMap<FileKey, (WrittenFile, UseNumber)>,
    last_use: UseNumber,
}

/// Returns how many bytes a file counts against its mount's size limit. Even empty files count, because each takes
/// memory on the master.
pub(super) fn counted_bytes(length: u64) -> u64 {
    length.max(SECTOR_BYTES as u64)
}

impl Recency {
    pub(super) fn usage(&self, mount: MountId) -> Option<ScratchUsage> {
        self.usages.get(&mount).copied()
    }

    pub(super) fn usages(&self) -> impl Iterator<Item = (MountId, ScratchUsage)> {
        self.usages.iter().map(|(mount, usage)| (*mount, *usage))
    }

    pub(super) fn usage_mut(&mut self, mount: MountId) -> &mut ScratchUsage {
        self.usages.entry(mount).or_default()
    }

    pub(super) fn remove_mount(&mut self, mount: MountId) {
        assert!(self.usages.remove(&mount).is_none_or(|usage| usage.files == 0), "its files were removed first");
    }

    /// The files of a mount, the least recently used first.
    pub(super) fn oldest(&self, mount: MountId) -> impl Iterator<Item = (UseNumber, FileKey)> {
        self.order.range((mount, 0)..(mount, UseNumber::MAX)).map(|((_, used), file)| (*used, *file))
    }

    /// Iterates over all files by mount and then in LRU order, beginning at `start`. Each comes with its position, from
    /// which a later call can resume.
    pub(super) fn all_from(
        &self,
        start: (MountId, UseNumber),
    ) -> impl Iterator<Item = ((MountId, UseNumber), FileKey)> {
        self.order.range(start..).map(|(position, file)| (*position, *file))
    }

    pub(super) fn insert(&mut self, file: WrittenFile) {
        self.last_use += 1;
        self.order.insert((file.mount, self.last_use), file.key);
        self.files.insert(file.key, (file, self.last_use));
        let usage = self.usage_mut(file.mount);
        usage.used_bytes += counted_bytes(file.length);
        usage.files += 1;
    }

    pub(super) fn remove(&mut self, key: FileKey) -> Option<WrittenFile> {
        let (file, used) = self.files.remove(&key)?;
        self.order.remove(&(file.mount, used));
        let usage = self.usage_mut(file.mount);
        usage.used_bytes -= counted_bytes(file.length);
        usage.files -= 1;
        Some(file)
    }

    /// Makes a file the most recently used one. Returns whether it is known.
    pub(super) fn touch(&mut self, key: FileKey) -> bool {
        self.remove(key).map(|file| self.insert(file)).is_some()
    }

    pub(super) fn validate(&self, complete: impl Iterator<Item = WrittenFile>) {
        let complete = Vec::from_iter(complete);
        assert_eq!([self.files.len(), self.order.len()], [complete.len(); 2]);
        assert!(complete.iter().all(|file| self.order[&(file.mount, self.files[&file.key].1)] == file.key));
        for (mount, usage) in self.usages() {
            let own = complete.iter().filter(|file| file.mount == mount);
            assert_eq!(usage.used_bytes, own.map(|file| counted_bytes(file.length)).sum::<u64>());
        }
    }
}
