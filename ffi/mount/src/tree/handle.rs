//! FUSE file handles. The 64 bits of a handle encode how the file was opened. In a writable handle, bits 3 to 31 hold
//! the node's *epoch*, a counter that changes when unpublished writes are lost. In a read-only handle, they hold the id
//! of the open *call*.
//!
//! ```text
//!  63         32 31          3      2           1          0
//!  | user       | epoch or call | is direct | truncated | can write |
//! ```

use crate::tree::call::Call;
use crate::tree::config::BackingId;

const CAN_WRITE: u64 = 1;
const HAS_TRUNCATED: u64 = 1 << 1;
const IS_DIRECT: u64 = 1 << 2;
const NUMBER_SHIFT: u32 = 3;
const NUMBER_MASK: u64 = (1 << 29) - 1;
const USER_SHIFT: u32 = 32;

/// A FUSE file handle. All of its state is encoded in the number, so it stays valid across a restart of the FUSE
/// server.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct Handle(pub u64);

impl Handle {
    /// Encodes a handle. A writable handle contains the node's epoch, a counter that changes when unpublished writes
    /// are lost, so that the handle can detect the loss. A read-only handle contains the id of its open call instead.
    pub(crate) fn new(uid: u32, flags: OpenFlags, epoch: u16, call: Call) -> Self {
        let number = if flags.can_write { epoch.into() } else { call.id };
        let bits = [(flags.can_write, CAN_WRITE), (flags.truncates, HAS_TRUNCATED), (flags.is_direct, IS_DIRECT)];
        let bits: u64 = bits.into_iter().filter_map(|(is_set, bit)| is_set.then_some(bit)).sum();
        Self(u64::from(uid) << USER_SHIFT | (number & NUMBER_MASK) << NUMBER_SHIFT | bits)
    }

    /// Whether the handle was opened for writing.
    pub fn can_write(self) -> bool {
        self.0 & CAN_WRITE != 0
    }

    /// See [`OpenFlags::is_direct`].
    pub fn is_direct(self) -> bool {
        self.0 & IS_DIRECT != 0
    }

    /// The user who opened the handle. Calls on the handle have that user's permissions, regardless of the caller.
    pub fn uid(self) -> u32 {
        (self.0 >> USER_SHIFT) as u32
    }

    pub(crate) fn has_truncated(self) -> bool {
        self.0 & HAS_TRUNCATED != 0
    }

    /// Whether the handle may still be used when its node has this epoch.
    pub(crate) fn is_valid_in(self, epoch: u16) -> bool {
        !self.can_write() || self.0 >> NUMBER_SHIFT & NUMBER_MASK == u64::from(epoch)
    }
}

/// The result of an open.
#[derive(Clone, Copy, Debug)]
pub struct Opened {
    /// The new handle.
    pub handle: Handle,
    /// With FUSE passthrough, the file from which the kernel serves this handle's reads directly.
    pub backing: Option<BackingId>,
    /// Whether the kernel should send `FLUSH` ([`Vfs::flush`](crate::tree::Vfs::flush)) at each close of this handle. If not,
    /// an `fcntl` lock taken through the handle lasts until the handle is released.
    pub needs_flush: bool,
}

/// Which attempt of an open this is. After `ESTALE`, the kernel looks the path up again and repeats the open once.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Attempt {
    /// The first attempt. The kernel may have found the node in its name cache, so the node may be outdated.
    #[default]
    First,
    /// Either the first or the second attempt: the FUSE server has just restarted, and does not know whether the
    /// previous process answered this open with `ESTALE`. A second `ESTALE` would reach the program, so it is returned
    /// only if the node is outdated, and not for a mere change of length.
    Unknown,
    /// The second attempt. The first got `ESTALE`, so the kernel has just looked the path up again and found this node.
    AfterLookup,
    /// Probably the second attempt, so another `ESTALE` would reach the program. Unlike with `AfterLookup`, the node
    /// may still be outdated. This happens if the retry reached the same node without a lookup (through a bind mount or
    /// `/proc/PID/fd`), or if the first `ESTALE` answered a permission check instead of an open.
    Last,
}

/// How a file is opened.
#[derive(Clone, Copy, Debug, Default)]
pub struct OpenFlags {
    /// `O_WRONLY` or `O_RDWR`.
    pub can_write: bool,
    /// `O_TRUNC`.
    pub truncates: bool,
    /// `O_APPEND`.
    pub appends: bool,
    /// `O_EXCL`.
    pub is_exclusive: bool,
    /// Whether `execve` opens the file.
    pub executes: bool,
    /// Whether the handle bypasses the kernel's page cache.
    pub is_direct: bool,
    /// Which attempt this is, and so whether the kernel would retry after `ESTALE` or pass it to the program.
    pub attempt: Attempt,
    /// The thread that opens the file.
    pub thread: u32,
}

impl OpenFlags {
    pub(crate) fn may_change(self) -> bool {
        self.can_write || self.truncates
    }

    pub(crate) fn is_appender(self) -> bool {
        self.can_write && self.appends
    }

    pub(crate) fn is_retry(self) -> bool {
        matches!(self.attempt, Attempt::AfterLookup | Attempt::Last)
    }
}
