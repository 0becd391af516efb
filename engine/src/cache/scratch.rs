//! Limits the cache space of scratch files: temporary files that have no under-store, and are deleted when evicted.
//!
//! Only the master evicts scratch files, because their names must be removed first and only the master knows which
//! files are open. The worker reports by how many bytes it is over its limit.

use super::Cache;
use super::entries::{Class, Totals};
use super::event::{EntryId, Key};
use citius_wire::units::BLOCK_BYTES_DEFAULT;

/// In each tier, at least `1 / OTHERS_PART` of the available space is reserved for blocks of non-scratch files. The
/// available space is the capacity minus pinned and unevictable files.
const OTHERS_PART: u64 = 4;
/// Eviction starts when scratch files come within `1 / HEADROOM_PART` of their space limit, so that writers need not
/// wait for it.
const HEADROOM_PART: u64 = 16;

/// The usage and the limit of scratch files, summed over all tiers of a worker.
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

    /// Adds one tier, which is the memory or one disk, to the summed usage and limit. The tier's limit excludes the
    /// room that pinned and unpersisted files take.
    fn with(self, capacity_bytes: u64, totals: &Totals) -> Self {
        let room = capacity_bytes.saturating_sub(totals.of(Class::Kept) + totals.pinned_by_rules());
        // Even in a small tier, leave room to write one whole block of another file, up to half of the capacity.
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

    /// Moves the least recently used blocks of scratch files to a disk tier, until these files fit their memory limit.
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
