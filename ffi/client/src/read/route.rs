//! Defines the order in which a read tries workers. Besides a block's owner, other workers may cache an extra copy of
//! it. If reading such a copy fails, the read falls back to the owner at once.
//!
//! ```text
//!  OwnHost ──fails──▶ Owner ──redirects──▶ Holder ──fails──▶ OwnerAfterAll
//! ```

use crate::read::dispatch::Target;
use citius_wire::{ReadMode, WorkerId};

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Route {
    /// The worker of this host, which may have an extra copy.
    OwnHost(WorkerId),
    Owner,
    /// The worker to which a busy owner has redirected the read. It makes an extra copy of the block.
    Holder(WorkerId),
    OwnerAfterAll,
}

impl Route {
    pub(crate) fn target(self, index: u32) -> Target {
        match self {
            Self::OwnHost(worker) | Self::Holder(worker) => Target::Copy(worker, index),
            Self::Owner | Self::OwnerAfterAll => Target::Block(index),
        }
    }

    /// Adapts the caller's read mode to the worker that this route leads to.
    pub(crate) fn mode(self, mode: ReadMode) -> ReadMode {
        match (self, mode) {
            // A refetch is sent unchanged. A worker with a corrupt extra copy drops the copy, and then refuses the
            // read.
            (_, ReadMode::Refetch) => mode,
            (Self::OwnHost(_), _) => ReadMode::IfCopied,
            (Self::Holder(_), _) => ReadMode::Copy,
            // Use `Promote` to avoid a second redirect, because the owner always serves such reads itself. It also
            // moves the block into memory, which suits a block with many readers.
            (Self::OwnerAfterAll, _) => ReadMode::Promote,
            (Self::Owner, _) => mode,
        }
    }
}
