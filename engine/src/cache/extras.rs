//! Extra copies: blocks that another worker owns, and that this one keeps for readers.
//!
//! Extra copies are evicted first, count towards no pin or quota, and never move from memory to a disk tier. So they do
//! not reduce the size of the data set that the cluster can hold.

use super::Cache;
use super::event::{EntryId, FilePath};
use citius_wire::{BlockId, FileKey};

/// Limits the memory for copies of other workers' blocks while these copies are being fetched, because they cannot be
/// evicted during that time. Together they may take `1 / ARRIVING_PART` of the memory that this worker's own blocks
/// leave free.
const ARRIVING_PART: u64 = 2;

impl Cache {
    /// Whether a copy of another worker's block (an *extra copy*) would fit by evicting only older extra copies.
    pub(crate) fn has_room_for_extra(&self, bytes: u64) -> bool {
        let arriving_bytes = self.entries.memory().busy_extra_bytes + self.budget.awaited_bytes() + bytes;
        arriving_bytes <= self.room_for_extras() / ARRIVING_PART
    }

    /// The bytes of memory that are free, or that hold copies of blocks that other workers own.
    pub(crate) fn room_for_extras(&self) -> u64 {
        let totals = self.entries.memory();
        let capacity = self.budget.capacity_bytes;
        let taken = totals.staying() - totals.extra_bytes + self.writers.held_bytes() + self.headroom(capacity, 0);
        capacity.saturating_sub(taken)
    }

    /// Returns the entry's block and file if a draining worker should transfer the block to its next owner. Skips
    /// copies of other workers' blocks, and anything but the current version of a file in an under-store.
    pub(crate) fn block_to_hand_on(&self, id: EntryId) -> Option<(BlockId, FilePath)> {
        let entry = self.entries.get(id).filter(|entry| !entry.is_extra)?;
        (self.entries.version_at(&entry.file) == Some(entry.block.file)).then(|| (entry.block, entry.file.clone()))
    }

    /// The version of the file at a path that this worker believes to be current.
    pub(crate) fn version_at(&self, file: &FilePath) -> Option<FileKey> {
        self.entries.version_at(file)
    }

    pub(super) fn set_extra(&mut self, id: EntryId, is_extra: bool) {
        self.entries.update(id, |entry| entry.is_extra = is_extra);
        self.entries.set_pinned(id, self.block_to_hand_on(id).is_some());
    }
}
