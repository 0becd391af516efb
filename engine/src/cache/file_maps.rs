//! The limit of file maps: files that are passed through by a mount, or that a program maps as a whole.
//!
//! No client gives such memory back before it closes the file. So the limit is checked before the memory is handed out,
//! and a client that is refused reads the file in another way.

use super::Cache;
use super::entries::Class;
use citius_wire::FileKey;
use citius_wire::units::BLOCK_BYTES_DEFAULT;

/// File maps leave one part in this many of the memory to writers, but no more than [`WRITER_BYTES_MAX`]. That is more
/// than pins leave, because a waiting writer can take further room from pins.
const WRITER_PART: u64 = 2;

/// Two blocks, because an upload can hold the end of one block until it has got enough of the next.
const WRITER_BYTES_MAX: u64 = 2 * BLOCK_BYTES_DEFAULT as u64;

impl Cache {
    /// Whether writers keep their room if the file maps of now, and `more_bytes` of this file, are never evicted.
    pub(crate) fn can_keep_file_map(&self, file: FileKey, more_bytes: u64) -> bool {
        // `room_max` has already left out the pins that must stay in memory.
        let can_move_pins = self.can_move_pins();
        if self.is_pinned(file) && !can_move_pins {
            return true;
        }
        let classes = [Class::Evictable, Class::Leaving, Class::Draining, Class::Mapped];
        let classes = classes.into_iter().chain(can_move_pins.then_some(Class::Pinned));
        let held_bytes: u64 = classes.map(|class| self.entries.memory().in_file_maps(class)).sum();
        let writer_bytes = (self.budget.capacity_bytes / WRITER_PART).min(WRITER_BYTES_MAX);
        held_bytes + more_bytes + writer_bytes <= self.room_max()
    }
}
