//! Keeps `must-cache` (memory-only) files within their directories' quotas and their users' fair shares of memory.
//! These files cannot be evicted, so a write that would exceed a limit is refused.

use super::Shard;
use crate::cache::FilePath;
use citius_shares::Permit;
use citius_wire::units::human_bytes;
use citius_wire::{BlockId, Claims, Failure, FileKey, Origin, Status, WriteType};
use std::cell::RefCell;
use std::collections::{BTreeMap, HashMap};

/// The bytes that each `must-cache` block counts against its user's fair share of memory, by file and block index.
#[derive(Default)]
pub(super) struct Charges(RefCell<HashMap<FileKey, BTreeMap<u32, Permit>>>);

impl Charges {
    pub(super) fn forget(&self, file: FileKey) {
        self.0.borrow_mut().remove(&file);
    }

    /// Once a block's final length is known, releases any excess that was charged to its user's memory limit.
    pub(super) fn settle(&self, block: BlockId, length: u32) {
        if let Some(permit) = self.0.borrow_mut().get_mut(&block.file).and_then(|blocks| blocks.get_mut(&block.index)) {
            permit.shrink_to(length.into());
        }
    }
}

impl Shard {
    /// Counts the growth of a `must-cache` (memory-only) block to `length` bytes against its user's share of memory.
    ///
    /// # Errors
    /// `NoSpace` if its file is `must-cache`, and a quota or the share of its user is used up.
    pub(super) fn charge(&self, claims: &Claims, index: u32, length: usize) -> Result<(), Failure> {
        let Origin::Writer { write_type: WriteType::MustCache, .. } = claims.origin else { return Ok(()) };
        if self.is_scratch(claims) {
            return Ok(());
        }
        let shared = &self.cache.shared;
        let view = self.view();
        if !view.rules.is_empty()
            && let Some(quota) =
                shared.ask(|cache| cache.quota_full_of_kept(&FilePath::new(claims.mount, &claims.path), length as u64))
        {
            let message = format!(
                "must-cache files fill the quota above {}, of which this worker has {}: persist or delete some, or \
                 raise it with `citius quota set`",
                claims.path,
                human_bytes(quota)
            );
            return Err(Failure::new(Status::NoSpace, message));
        }
        let Some(user) = view.limited_user(self.worker_state()?.worker, &claims.user) else { return Ok(()) };
        // Remember that this file is being written. If the end of the write is never reported, the worker can then ask
        // the master what has become of the file.
        self.writes.record_file(claims, self.now_ms());
        let mut charges = self.writes.charges.0.borrow_mut();
        let blocks = charges.entry(claims.file).or_default();
        let more = (length as u64).saturating_sub(blocks.get(&index).map_or(0, Permit::amount));
        let uncharged = shared.ask(|cache| cache.fixed_memory_bytes()).saturating_sub(shared.must_cache.used());
        let mut permit = shared.must_cache.try_take_beside(uncharged, &user, more)?;
        blocks.remove(&index).into_iter().for_each(|earlier| permit.merge(earlier));
        blocks.insert(index, permit);
        Ok(())
    }
}
