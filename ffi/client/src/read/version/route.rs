//! Defines the order in which a read tries workers. Besides a block's owner, other workers may cache an extra copy of
//! it. A read may first try such a copy on its own host. A busy owner may also redirect the read to another worker
//! (`Holder`). If reading a copy fails, the read falls back to the owner at once.
//!
//! ```text
//!  OwnHost ──fails──▶ Owner ──redirects──▶ Holder ──fails──▶ OwnerAfterAll
//!                     Owner ◀──fails── Substitute ◀──hangs── Owner or OwnerAfterAll
//! ```

use citius_wire::{ReadMode, WorkerId};

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Route {
    /// The worker of this host, which may have an extra copy.
    OwnHost(WorkerId),
    Owner,
    /// The worker to which a busy owner has redirected the read. It makes an extra copy of the block.
    Holder(WorkerId),
    OwnerAfterAll,
    /// The worker that reads from the under-store in place of a hung owner.
    Substitute(WorkerId),
}

impl Route {
    /// Adapts the caller's read mode to the worker that this route leads to.
    pub(crate) fn mode(self, mode: ReadMode) -> ReadMode {
        match (self, mode) {
            (Self::Substitute(_), _) => ReadMode::Relay,
            // `Refetch` means that the reader has found a checksum mismatch, and is sent unchanged on the other routes. A
            // worker with a corrupt extra copy drops the copy, and then refuses the read.
            (_, ReadMode::Refetch) => mode,
            (Self::OwnHost(_), _) => ReadMode::IfCopied,
            (Self::Holder(_), _) => ReadMode::Copy,
            // The owner has already redirected this read once. It never redirects a `Promote` read, so use that mode.
            // `Promote` also moves the block into memory, which suits a block with many readers.
            (Self::OwnerAfterAll, _) => ReadMode::Promote,
            (Self::Owner, _) => mode,
        }
    }
}
