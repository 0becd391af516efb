//! Moves small blocks together, so that whole pages become free.
//!
//! Small blocks share pages. Evictions leave the popular, pinned and unpersisted ones scattered, and each of these
//! would keep its page: 7 MiB of pins could hold 128 MiB.

use super::Shard;
use super::cached_block::CachedBlock;
use crate::tier::mem::Memory;
use citius_wire::BlockId;

impl Shard {
    /// Empties the sparsest pages of the slab, if that is worth a visit of all blocks. Returns whether it freed any.
    pub(super) fn compact_slab(&self) -> bool {
        let Some(compaction) = self.slab.plan_compaction() else { return false };
        let relocate = |(block, cached): (BlockId, &CachedBlock)| {
            let Memory::Object(object) = &cached.memory else { return None };
            let memory = Memory::Object(compaction.relocate(object)?);
            Some((block, CachedBlock { memory, entry: cached.entry.clone() }))
        };
        let moved: Vec<_> = self.blocks.borrow().iter().filter_map(relocate).collect();
        for (block, cached) in moved {
            let old = self.blocks.borrow_mut().replace_memory(block, cached);
            if old.is_some_and(|old| old.memory.record().borrow().is_some()) {
                self.keep(block);
            }
        }
        compaction.finish()
    }
}
