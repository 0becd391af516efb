//! Protects the blocks of a running `citius load`.
//!
//! To a policy a load looks like a scan, so it would evict the first blocks of the load for its last ones, and keep the
//! popular blocks of yesterday. But the user has said what is needed next. So loaded blocks reach the policy only when
//! the load is over, as blocks that were read three times. Until then they are evicted last, and the oldest first.

use super::Cache;
use super::entries::Class;
use super::event::EntryId;
use std::collections::VecDeque;

/// A load is over when no block was loaded for this long, and none is being fetched.
const QUIET_MS: u64 = 2_000;
/// The longest protection, so that loads without end do not switch the policy off.
const PROTECTION_MS_MAX: u64 = 600_000;
/// Blocks that reach the policy with one tick, which bounds its time.
const RELEASES_MAX: usize = 4096;

/// The protected blocks with the time of their load, oldest first. May contain blocks that are gone.
pub(super) type Preloaded = VecDeque<(u64, EntryId)>;

impl Cache {
    pub(super) fn protect(&mut self, id: EntryId) {
        if self.entries.get(id).is_some_and(|entry| !entry.is_preloaded) {
            self.entries.update(id, |entry| entry.is_preloaded = true);
            self.preloaded.push_back((self.now_ms, id));
        }
    }

    /// The oldest protected block that can be evicted. The caller must make it leave.
    pub(super) fn preloaded_victim(&mut self) -> Option<EntryId> {
        loop {
            let (_, id) = self.preloaded.pop_front()?;
            self.entries.update(id, |entry| entry.is_preloaded = false);
            if self.entries.get(id).is_some_and(|entry| entry.class() == Class::Evictable && !entry.is_held) {
                return Some(id);
            }
        }
    }

    pub(super) fn tick_preloaded(&mut self) {
        let is_quiet = self.preloaded.back().is_some_and(|(last_ms, _)| self.now_ms >= last_ms + QUIET_MS);
        let is_over = is_quiet && self.entries.memory().busy_bytes == 0;
        for _ in 0..RELEASES_MAX {
            let is_due = |(loaded_ms, _): &&(u64, EntryId)| is_over || self.now_ms >= loaded_ms + PROTECTION_MS_MAX;
            let Some(&(_, id)) = self.preloaded.front().filter(is_due) else { return };
            self.preloaded.pop_front();
            self.entries.update(id, |entry| entry.is_preloaded = false);
            self.touch(id);
            self.touch(id);
        }
    }
}
