//! The room for the files of scratch directories.
//!
//! Only the master evicts them, because their names must go first and it knows which are open. The worker tells it how
//! many bytes it has too much.

use super::Cache;
use super::entries::{Class, Totals};
use super::event::{EntryId, Key};
use citius_wire::units::BLOCK_BYTES_DEFAULT;

/// Scratch files leave one part in this many of each tier to other blocks.
const OTHERS_PART: u64 = 4;
/// Eviction keeps one part in this many of their room free, so that writers need not wait for it.
const HEADROOM_PART: u64 = 16;

/// The scratch files in all tiers of a worker.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct ScratchRoom {
    pub(crate) used_bytes: u64,
    pub(crate) limit_bytes: u64,
}

impl ScratchRoom {
    pub(crate) fn is_exceeded(self) -> bool {
        self.used_bytes > self.limit_bytes
    }

    /// The bytes that the master should evict.
    pub(crate) fn excess_bytes(self) -> u64 {
        self.used_bytes.saturating_sub(self.limit_bytes - self.limit_bytes / HEADROOM_PART)
    }

    /// Adds the memory or a device. Pins and unpersisted files come first.
    fn with(self, capacity_bytes: u64, totals: &Totals) -> Self {
        let room = capacity_bytes.saturating_sub(totals.of(Class::Kept) + totals.pinned_by_rules());
        // Even in a small tier, a writer must be able to finish its block.
        let left_to_others = (room / OTHERS_PART).max(u64::from(BLOCK_BYTES_DEFAULT).min(capacity_bytes / 2));
        Self {
            used_bytes: self.used_bytes + totals.scratch_bytes,
            limit_bytes: self.limit_bytes + room.saturating_sub(left_to_others),
        }
    }
}

impl Cache {
    pub(crate) fn scratch_room(&self) -> ScratchRoom {
        let devices = self.tiers.limits().enumerate();
        devices.fold(self.scratch_memory(), |room, (device, bytes)| room.with(bytes, self.entries.device(device)))
    }

    /// Moves the least recently used blocks to a device, while scratch files have more than their part of the memory.
    pub(super) fn demote_scratch(&mut self) {
        while self.scratch_memory().excess_bytes() > 0
            && let Some(victim) = self.scratch_victim()
        {
            self.demote(victim);
        }
    }

    fn scratch_victim(&self) -> Option<EntryId> {
        let mut movable = self.entries.movable_pins().take_while(|(_, entry)| self.can_leave_memory(entry));
        movable.find(|(_, entry)| entry.key == Key::Scratch && !entry.is_held).map(|(id, _)| id)
    }

    fn scratch_memory(&self) -> ScratchRoom {
        ScratchRoom::default().with(self.budget.capacity_bytes, self.entries.memory())
    }
}
