//! Idle blocks, which alone make room for a speculative load.
//!
//! The victim of a policy is only the least useful block, and may well be in use. So this goes by the clock.

use super::Cache;
use super::event::EntryId;

/// A block that was read once is idle after this time.
pub(super) const IDLE_TIMEOUT_MS: u64 = 60_000;
/// The same for a block that was read again.
pub(super) const REUSED_IDLE_TIMEOUT_MS: u64 = 600_000;

impl Cache {
    /// Whether a block is evicted because it seems idle. Only its shard can tell whether a client reads it through a mapping.
    pub(crate) fn is_taken_for_idle(&self, id: EntryId) -> bool {
        self.entries.get(id).is_some_and(|entry| entry.is_taken_for_idle)
    }

    /// Records that a block was read again.
    pub(super) fn touch(&mut self, id: EntryId) {
        self.entries.touch(id, self.events, self.now_ms + REUSED_IDLE_TIMEOUT_MS);
    }

    /// The block in memory that has been idle longest. The caller must make it leave.
    pub(super) fn idle_victim(&mut self) -> Option<EntryId> {
        let id = self.entries.first_idle(self.now_ms)?;
        self.entries.update(id, |entry| entry.is_taken_for_idle = true);
        Some(id)
    }
}
