//! The ranges that a writer has taken from other files instead of sending them; see `writer/reuse.rs`.

use crate::read::file::AsyncFile;
use crate::write::replication::BlockPatch;
use citius_wire::CopiedRange;
use core::ops::Range;

#[derive(Default)]
pub(super) struct Reused {
    /// The copied ranges that begin in the current block.
    pub(super) ranges: Vec<CopiedRange>,
    /// The source ranges that make up the current block, as long as it consists only of server-side copies. The client
    /// neither reads such a block nor sends it to a worker.
    pub(super) unread: Vec<(AsyncFile, Range<u64>)>,
    /// The changes to blocks that `append_patched` has queued, and that have not been sent to their workers yet.
    pub(super) patches: Vec<BlockPatch>,
    /// Also set by `rewrite`, which reuses the parts that it does not send again.
    pub(super) has_any: bool,
}

impl Reused {
    pub(super) fn has_unread(&self) -> bool {
        !self.unread.is_empty()
    }

    /// Clears `unread` at the end of a block. Returns true if the block consisted only of server-side copies.
    pub(super) fn forget_unread(&mut self) -> bool {
        !core::mem::take(&mut self.unread).is_empty()
    }

    pub(super) fn take_ranges(&mut self) -> Vec<CopiedRange> {
        core::mem::take(&mut self.ranges)
    }
}
