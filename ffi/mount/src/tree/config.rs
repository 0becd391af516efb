//! The settings of a mount, and what it needs from its host.

use crate::tree::id::NodeId;
use citius_client::{NamespacePath, SpoolSpace, WriteType};
use core::time::Duration;
use rkyv::{Archive, Deserialize, Serialize};
use std::os::fd::BorrowedFd;

/// The settings of a [`Vfs`](crate::Vfs).
pub struct Config {
    /// The directory of the namespace that the mount shows.
    pub root: NamespacePath,
    /// Whether a published file is stored in the cache, the under-store or both, and whether publishing waits for the
    /// upload.
    pub write_type: WriteType,
    /// Whether the upload of a `cache-through` file with a temporary name is delayed until its rename or `fsync`.
    pub holds_back_temporary: bool,
    /// Whether new files, mkdirs and deletes are acknowledged locally, and sent to the cluster later. This requires
    /// `async-through`, a single-user mount, and a task that runs `Vfs::write_back`.
    pub writes_back: bool,
    /// The local storage for unpublished changes to files. The changes survive a server restart if it was set up with
    /// [`SpoolSpace::saving_in`].
    pub spool: SpoolSpace,
    /// The users of this host.
    pub users: Box<dyn Accounts>,
    /// The groups of this host.
    pub groups: Box<dyn Accounts>,
    /// Saves requests for reads.
    pub kernel: Box<dyn Kernel>,
    /// Whether this is a multi-user mount, where each call has the permissions of the cluster user with the caller's
    /// name; see `Vfs::for_user`. The kernel must then cache no metadata.
    pub acts_for_callers: bool,
    /// How long a mount with `acts_for_callers` caches metadata for each user.
    pub attribute_timeout: Duration,
    /// Whether the kernel checks modes before a call. Otherwise only the master does.
    pub kernel_checks_modes: bool,
}

/// Maps the names of this host's users, or of its groups, to numeric ids and back. The cluster stores names, because
/// hosts may number them differently.
pub trait Accounts: Send + Sync {
    /// The id shown for entries that have no owner or group, or one that this host does not know.
    fn default_id(&self) -> u32;
    /// Returns the uid or gid for a user or group name.
    fn id(&self, name: &str) -> Option<u32>;
    /// Returns the name for a uid or gid. [`Accounts::id`] accepts the result.
    fn name(&self, id: u32) -> String;
}

/// The kernel's id for a FUSE passthrough backing file. It stays valid across a restart of the mount's server.
#[derive(Archive, Serialize, Deserialize, Clone, Copy, Debug, PartialEq, Eq)]
pub struct BackingId(pub u32);

/// The kernel's means to serve reads by itself: its page cache, and backing files for FUSE passthrough.
pub trait Kernel: Send + Sync {
    /// Whether pages may be stored, and a file that is open for direct I/O can still be mapped.
    fn has_read_shortcuts(&self) -> bool;
    /// The length of a page.
    fn page_bytes(&self) -> usize;
    /// Puts whole pages of a file into the page cache. The file must not be open, or this could wait for a read.
    fn store_pages(&self, node: NodeId, offset: u64, content: &[u8]);
    /// Whether this mount may register backing files.
    fn can_pass_through(&self) -> bool;
    /// Registers a backing file with the kernel. Returns `None` if the kernel refuses it.
    fn open_backing(&self, file: BorrowedFd<'_>) -> Option<BackingId>;
    /// Unregisters a backing file. Existing mappings of it stay valid.
    fn close_backing(&self, id: BackingId);
}
