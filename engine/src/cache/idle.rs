//! Finds idle blocks, which have not been read for a while. A speculative load (a prefetch) may evict only these.
//!
//! The eviction policy picks the least useful block, which may still be in use. So idleness is decided by the time
//! since the last read.

use super::Cache;
use super::event::EntryId;

/// A block that was read once counts as idle this long after the read. A prefetch may then evict it.
pub(super) const IDLE_TIMEOUT_MS: u64 = 60_000;
/// A block that was read more than once counts as idle this long after its last read.
pub(super) const REUSED_IDLE_TIMEOUT_MS: u64 = 600_000;

impl Cache {
    /// Whether the block was chosen for eviction because it seems idle. The cache does not see reads through `mmap`, so
    /// the shard that holds the block uses this to cancel such an eviction if a client has the block mapped.
    pub(crate) fn is_taken_for_idle(&self, id: EntryId) -> bool {
        self.entries.get(id).is_some_and(|entry| entry.is_taken_for_idle)
    }

    /// Records that a block was read again.
    pub(super) fn touch(&mut self, id: EntryId) {
        self.entries.touch(id, self.events, self.now_ms + REUSED_IDLE_TIMEOUT_MS);
    }

    /// The block in memory that has been idle longest. The caller must evict it.
    pub(super) fn idle_victim(&mut self) -> Option<EntryId> {
        let id = self.entries.first_idle(self.now_ms)?;
        self.entries.update(id, |entry| entry.is_taken_for_idle = true);
        Some(id)
    }
}
