//! Limits the memory of *file maps*: files that a mount serves by FUSE passthrough, or that a program maps as a whole.
//!
//! The worker cannot reclaim such memory until the client closes the file. So the limit is checked before the memory is
//! handed out, and a client that is refused reads the file in another way.

use super::Cache;
use super::entries::{Class, Entry, Location};
use citius_wire::FileKey;
use citius_wire::units::BLOCK_BYTES_DEFAULT;

/// Files that are mapped as a whole must leave `1 / WRITER_PART` of the memory to writers, or [`WRITER_BYTES_MAX`] if
/// that is less. This reserve is larger than the one that pinned files must leave, because the worker can unpin a file
/// when a writer needs memory, but cannot revoke a mapping.
const WRITER_PART: u64 = 2;

/// The cap on the memory reserved for writers. It is two blocks, because an upload to the under-store may keep one
/// block in memory while it waits for bytes of the next block.
const WRITER_BYTES_MAX: u64 = 2 * BLOCK_BYTES_DEFAULT as u64;

impl Cache {
    /// Whether `file` may stay mapped as a whole by clients. Such files cannot be evicted, so together they must leave
    /// enough memory for writers.
    pub(crate) fn can_keep_file_map(&self, file: FileKey) -> bool {
        // A pinned file that cannot move to disk stays in memory anyway, so mapping it takes nothing from writers.
        // `room_max` already excludes its memory.
        let can_move_pins = self.can_move_pins();
        if self.is_pinned(file) && !can_move_pins {
            return true;
        }
        let classes = [Class::Evictable, Class::Leaving, Class::Draining, Class::Mapped];
        let classes = classes.into_iter().chain(can_move_pins.then_some(Class::Pinned));
        let held_bytes: u64 = classes.map(|class| self.entries.memory().in_file_maps(class)).sum();
        held_bytes + self.writer_bytes() <= self.room_max()
    }

    pub(crate) fn bytes_in_memory(&self, file: FileKey) -> u64 {
        self.blocks_in_memory(file).map(|entry| entry.size.bytes).sum()
    }

    fn blocks_in_memory(&self, file: FileKey) -> impl Iterator<Item = &Entry> {
        self.entries
            .of_file(file)
            .map(|(_, entry)| entry)
            .filter(|entry| matches!(entry.location, Location::Memory { .. }))
    }

    /// Whether there is enough memory to merge a file's blocks into one memfd and keep it mapped, with at least
    /// `more_bytes` to spare.
    pub(crate) fn has_room_to_join(&self, file: FileKey, more_bytes: u64) -> bool {
        let evictable_bytes: u64 = self
            .blocks_in_memory(file)
            .filter(|entry| entry.class() == Class::Evictable)
            .map(|entry| entry.size.bytes)
            .sum();
        let spare_bytes = if evictable_bytes == 0 { more_bytes } else { more_bytes.max(self.writer_bytes()) };
        evictable_bytes + spare_bytes + self.writers.held_bytes() <= self.room()
    }

    fn writer_bytes(&self) -> u64 {
        (self.budget.capacity_bytes / WRITER_PART).min(WRITER_BYTES_MAX)
    }
}
