//! The workers that a read tries in turn. Whatever goes wrong at a copy, the owner is asked next, without a pause.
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
    /// A worker that is to copy the block, because its owner has many readers.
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

    /// The mode to send for a read that the owner would get in `mode`.
    pub(crate) fn mode(self, mode: ReadMode) -> ReadMode {
        match (self, mode) {
            // A worker drops its corrupt copy for this, and then refuses the read.
            (_, ReadMode::Refetch) => mode,
            (Self::OwnHost(_), _) => ReadMode::IfCopied,
            (Self::Holder(_), _) => ReadMode::Copy,
            // This mode is not redirected, and a block with many readers belongs in memory anyway.
            (Self::OwnerAfterAll, _) => ReadMode::Promote,
            (Self::Owner, _) => mode,
        }
    }
}
