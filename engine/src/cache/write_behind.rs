//! Copies blocks from memory to a device in the background, so that they outlast the process.
//!
//! The policy of the device makes room for such a copy, and learns of the reads in memory too. A full device therefore
//! has the blocks of the memory in place of colder ones. If the policy evicts the file of a block in memory, the block is
//! *declined*: it gets no other file until it is read again. Otherwise the policy would count a read that did not happen,
//! and a device that is smaller than the memory would never stop writing.
//!
//! A file is immutable, so a block that grows is written again. Its delay doubles with each attempt, which keeps the
//! number of writes logarithmic in the time for which it grows.

use super::Cache;
use super::entries::{Entry, Location};
use super::event::EntryId;
use citius_wire::BlockId;

/// The time from a block's first new bytes to its first copy. Most blocks are complete by then.
pub(super) const DELAY_MS: u64 = 1_000;
/// The longest delay is 17 minutes.
const DOUBLINGS_MAX: u8 = 10;
/// Copies start only on a device that writes fewer files than this, so that victims do not wait long for them.
const COPIES_MAX: usize = 4;
/// Blocks that one event looks at, which bounds its time.
const VISITS_MAX: usize = 256;
/// The time of a copy that is not going to be made.
const NEVER_MS: u64 = u64::MAX;

impl Entry {
    /// Whether it is to get no file, because a device has evicted its last one or the worker stops.
    pub(super) fn is_declined(&self) -> bool {
        self.copy_at_ms == NEVER_MS && !self.is_pinned && self.is_only_in_memory()
    }

    fn is_only_in_memory(&self) -> bool {
        matches!(self.location, Location::Memory { .. }) && !self.is_also_on_device
    }
}

impl Cache {
    /// Whether a worker that stops has made all its copies.
    pub(crate) fn is_flushed(&self) -> bool {
        self.next_to_copy().is_none() && self.tiers.is_idle()
    }

    /// When to copy a block that has bytes to store from now on.
    pub(super) fn copy_time_ms(&self, attempts: u8) -> u64 {
        if self.is_stopping { NEVER_MS } else { self.now_ms + (DELAY_MS << attempts.min(DOUBLINGS_MAX)) }
    }

    /// Notes that a block has got bytes that no device has.
    pub(super) fn note_filled(&mut self, id: EntryId) {
        let has_no_copy_time = |entry: &&Entry| !entry.has_unstored_bytes || entry.is_declined();
        let Some(entry) = self.entries.get(id).filter(has_no_copy_time) else { return };
        let copy_at_ms = if entry.is_pinned { 0 } else { self.copy_time_ms(entry.copy_attempts) };
        self.entries.update(id, |entry| (entry.has_unstored_bytes, entry.copy_at_ms) = (true, copy_at_ms));
    }

    /// Passes on a read in memory to the file of that block. A declined block gets a limited number of further chances.
    pub(super) fn note_read(&mut self, id: EntryId) {
        let Some(entry) = self.entries.get(id) else { return };
        if entry.is_also_on_device {
            if let Some(file) = self.stored(entry.block) {
                self.touch(file);
            }
        } else if entry.is_declined() && entry.copy_attempts < DOUBLINGS_MAX {
            self.note_filled(id);
        }
    }

    /// Notes that the file of a block was evicted.
    pub(super) fn decline(&mut self, block: BlockId) {
        let unstored = self.entries.of_block(block).filter(|(_, entry)| entry.is_only_in_memory());
        for id in Vec::from_iter(unstored.map(|(id, _)| id)) {
            self.entries.update(id, |entry| entry.copy_at_ms = NEVER_MS);
        }
    }

    /// Starts the copies that are due, unless victims wait for the devices.
    pub(super) fn write_behind(&mut self) {
        for _ in 0..VISITS_MAX {
            let Some((id, entry)) = self.next_to_copy().filter(|_| !self.tiers.has_waiting_victims()) else { return };
            let is_early = !entry.is_pinned;
            let is_current = self.entries.version_at(&entry.file) == Some(entry.block.file);
            let copy_at_ms = self.copy_time_ms(entry.copy_attempts.saturating_add(1));
            if is_current
                && let Some(device) = self.choose_device(entry)
                && !(self.tiers.moves_to(device) < COPIES_MAX && self.start_move(id, device, is_early))
            {
                return;
            }
            self.entries.update(id, |entry| {
                (entry.copy_at_ms, entry.copy_attempts) = (copy_at_ms, entry.copy_attempts.saturating_add(1));
            });
        }
    }

    fn next_to_copy(&self) -> Option<(EntryId, &Entry)> {
        let until_ms = if self.is_stopping { NEVER_MS - 1 } else { self.now_ms };
        let mut due = self.entries.unstored().take_while(|(_, entry)| entry.copy_at_ms <= until_ms);
        due.find(|(id, _)| !self.tiers.is_source(*id))
    }
}
