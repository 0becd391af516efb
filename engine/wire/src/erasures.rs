//! Erasures: orders to all workers to remove cached content from their disks.
//!
//! The masters' log numbers them, and keeps the latest. Each heartbeat says how far its worker has come, so a lost
//! reply, a new leader or a stopped worker only delays an erasure.

use crate::ids::{FileKey, MountId};
use rkyv::{Archive, Deserialize, Serialize};

/// Covers the content that was at or below a path. Content that has arrived there later is not affected.
#[derive(Archive, Serialize, Deserialize, Clone, Debug, PartialEq, Eq)]
pub struct Erasure {
    /// The mount.
    pub mount: MountId,
    /// The path in its under-store; empty for the whole mount.
    pub path: String,
    /// The reason.
    pub cause: ErasureCause,
    /// Blocks that a rename has brought to the path after this time of the log stay.
    pub renamed_until_ms: u64,
    /// Blocks that a worker has cached after this time of the log stay.
    pub cached_until_ms: u64,
}

/// The reason for an [`Erasure`].
#[derive(Archive, Serialize, Deserialize, Clone, Copy, Debug, PartialEq, Eq)]
pub enum ErasureCause {
    /// The path was deleted, renamed or unmounted.
    Removed,
    /// A new file has replaced the content. Its own blocks stay.
    Replaced {
        /// The key of the new file while it was written.
        written: FileKey,
        /// The key of its blocks now.
        current: FileKey,
    },
    /// `citius free`, which spares pinned and unpersisted files.
    Freed,
}

/// The next erasures for a worker.
#[derive(Archive, Serialize, Deserialize, Clone, Debug, Default, PartialEq, Eq)]
pub struct Erasures {
    /// The erasures, oldest first.
    pub list: Vec<Erasure>,
    /// The number of the last of them, for the next heartbeat.
    pub until: u64,
    /// Whether the worker should ask again at once.
    pub has_more: bool,
    /// Set if the worker has missed erasures that the log no longer has. It must erase all mounts but these.
    pub intact_mounts: Option<Vec<MountId>>,
}

impl Erasure {
    /// Covers the content that has arrived at or below a path up to this time of the log.
    pub fn until(time_ms: u64, mount: MountId, path: &str, cause: ErasureCause) -> Self {
        Self { mount, path: path.to_owned(), cause, renamed_until_ms: time_ms, cached_until_ms: time_ms }
    }

    /// Covers all that a worker has of a mount when it gets the erasure.
    pub fn of_mount(mount: MountId) -> Self {
        Self::until(u64::MAX, mount, "", ErasureCause::Removed)
    }
}
