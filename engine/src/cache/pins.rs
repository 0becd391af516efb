//! Limits the memory that pinned files take, and marks the blocks of obsolete file versions for eviction.
//!
//! The cache learns that a version is obsolete in three ways: another version is cached at the same path, the master
//! reports an `erasure` of the path, or the version is missing from a listing of the pinned directory. The
//! version's blocks are then unpinned, and are evicted first.

use super::Cache;
use super::entries::{Class, FirstVictim};
use super::event::{EntryId, FilePath, Key, PinListing, PinState, Refusal};
use citius_wire::units::BLOCK_BYTES_DEFAULT;
use citius_wire::{Failure, FairShare, SharedLimit};

/// Pinned files must leave `1 / WRITER_PART` of the memory to writers, or one block if that is less.
const WRITER_PART: u64 = 4;

impl Cache {
    pub(crate) fn pin_state(&self) -> PinState {
        self.entries.pin_state()
    }

    /// Returns the refusal to report if this block should be pinned, but the limit on pinned bytes prevents that.
    pub(crate) fn pin_refusal(&self, id: EntryId) -> Option<Refusal> {
        let limit_bytes = self.pinned_bytes_max();
        self.entries.get(id)?.is_over_pin_limit.then_some(Refusal::PinLimit { limit_bytes })
    }

    /// Checks that the user who has pinned a block stays within their fair share of the cache, summed over all tiers.
    pub(crate) fn check_pin_share(&self, id: EntryId) -> Result<(), Failure> {
        let Some(entry) = self.entries.get(id) else { return Ok(()) };
        let Some((user, used)) = self.entries.rules().pinner(entry) else { return Ok(()) };
        let mut share = FairShare {
            limit: SharedLimit::PinnedBytes,
            size: self.budget.capacity_bytes,
            used_by_all: self.entries.memory().pinned_by_rules() - self.entries.memory().duplicate_bytes,
            used,
        };
        for (device, capacity_bytes) in self.tiers.capacities().enumerate() {
            share.size += capacity_bytes;
            share.used_by_all += self.entries.device(device).pinned_by_rules();
        }
        if entry.class() == Class::Pinned {
            share.used = share.used.saturating_sub(entry.size.bytes);
            share.used_by_all -= entry.size.bytes;
        }
        share.check(user, entry.size.bytes)
    }

    /// The memory that no eviction frees.
    pub(crate) fn fixed_memory_bytes(&self) -> u64 {
        let totals = self.entries.memory();
        // Count only blocks that a pin rule covers, and not those of scratch (temporary) files. The master evicts
        // scratch files when other files need the room.
        let pinned_bytes = if self.can_move_pins() { 0 } else { totals.pinned_by_rules() };
        totals.of(Class::Kept) + pinned_bytes
    }

    /// Checks whether `more_bytes` fit into the cache quotas that cover `file`. Only `must-cache` files count, because
    /// they cannot be evicted. If a quota would be exceeded, returns its limit in bytes.
    pub(crate) fn quota_full_of_kept(&self, file: &FilePath, more_bytes: u64) -> Option<u64> {
        self.entries.rules().quota_full_of_kept(file, more_bytes)
    }

    /// The memory that pinned blocks may take. The rest is reserved for writers: one block or a quarter of the memory,
    /// whichever is less. That reserve grows if waiting writers need more to continue.
    fn pinned_bytes_max(&self) -> u64 {
        let capacity = self.budget.capacity_bytes;
        let block = u64::from(BLOCK_BYTES_DEFAULT);
        capacity.saturating_sub((capacity / WRITER_PART).min(block).max(self.writers.room_for_waiting(block)))
    }

    /// Unpins the most recently pinned block if pinned blocks exceed their memory limit and cannot move to disk, or if
    /// the user who pinned it is over their fair share of the cache. Returns whether a block was unpinned.
    pub(super) fn limit_pins(&mut self) -> bool {
        let Some(id) = self.entries.newest_pin() else { return false };
        let is_over = self.entries.memory().pinned_by_rules() > self.pinned_bytes_max() && !self.can_move_pins()
            || self.check_pin_share(id).is_err();
        if is_over {
            self.entries.update(id, |entry| (entry.is_pinned, entry.is_over_pin_limit) = (false, true));
        }
        is_over
    }

    /// Unpins a block that was released before any byte of its file version had arrived, and evicts it first. The cache
    /// records a version only with its first bytes, so no listing would ever find this block obsolete.
    pub(super) fn unpin_if_load_failed(&mut self, id: EntryId) {
        let Some(entry) = self.entries.get(id).filter(|entry| entry.is_pinned && entry.key == Key::Final) else {
            return;
        };
        if !entry.has_unstored_bytes && self.entries.version_at(&entry.file) != Some(entry.block.file) {
            self.entries.set_pinned(id, false);
            self.entries.evict_first(id, FirstVictim { unless_used_after: u64::MAX, is_obsolete: true });
        }
    }

    /// Updates the pins from a fresh listing of a pinned path. Cached versions that the listing lacks become obsolete,
    /// unless they were pinned after the listing began. Of the listed files, only the blocks that this worker owns are
    /// pinned.
    pub(super) fn apply_listing(&mut self, listing: &PinListing) {
        for key in self.entries.versions_within(&FilePath::new(listing.mount, &listing.path)) {
            let is_newer = self.entries.of_file(key).any(|(_, entry)| entry.pinned_at > listing.serial);
            if !is_newer && !listing.files.contains_key(&key) {
                self.entries.retire(key);
            }
        }
        for (key, listed) in &listing.files {
            let is_owned = |index: u32| listed.owned_blocks.binary_search(&index).is_ok();
            let copies: Vec<_> =
                self.entries.of_file(*key).map(|(id, entry)| (id, is_owned(entry.block.index))).collect();
            let file = FilePath::new(listing.mount, &listed.path);
            if let Some((id, _)) = copies.first().filter(|_| self.entries.version_at(&file).is_none()) {
                self.entries.confirm_at(*id, &file);
            }
            let is_current = self.entries.version_at(&file) == Some(*key);
            for (id, is_owned) in copies {
                self.entries.set_pinned(id, is_current && is_owned);
            }
        }
    }
}
