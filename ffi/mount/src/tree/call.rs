//! The arguments of calls.

use crate::tree::id::NodeId;

pub(crate) const NAME_BYTES_MAX: usize = 255;

/// Identifies a FUSE request that must take effect only once, even if the server dies before answering and the kernel
/// resends it.
#[derive(Clone, Copy, Debug)]
pub struct Call {
    /// The id of the call. It is unique within the mount, and never 0.
    pub id: u64,
    /// Whether the previous server process had already received this call.
    pub is_resent: bool,
}

/// A file or directory to create.
#[derive(Clone, Copy, Debug)]
pub struct NewNode<'a> {
    /// The parent directory.
    pub parent: NodeId,
    /// The name of the new entry.
    pub name: &'a str,
    /// The requested permission bits.
    pub mode: u32,
    /// The permission bits to clear. They are ignored if the parent has a default ACL.
    pub umask: u32,
    /// The user who creates the entry.
    pub uid: u32,
    /// The group of the creating user.
    pub gid: u32,
}

/// The arguments of a write.
#[derive(Clone, Copy, Debug)]
pub struct Write<'a> {
    /// The bytes to write.
    pub bytes: &'a [u8],
    /// The offset in the file, or `None` to append.
    pub offset: Option<u64>,
    /// Identifies the writing process by its FUSE lock owner id. The bytes are published when that process closes the
    /// file. If this is `None`, any close of a writable handle publishes them.
    pub author: Option<u64>,
    /// The thread that writes.
    pub thread: u32,
    /// Identifies the write, so that it is applied only once if the kernel resends it after a server restart. Only one
    /// such write per file is in flight. `None` for the pages of a memory mapping, which can safely be written twice.
    pub call: Option<Call>,
}
