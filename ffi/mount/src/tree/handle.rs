//! Handles: how a program has opened a file.
//!
//! ```text
//!  63         32 31          3      2           1          0
//!  | user       | epoch or call | is direct | truncated | can write |
//! ```

use super::nodes::Node;
use super::{BackingId, Call};
use crate::error::{Error, Result};

const CAN_WRITE: u64 = 1;
const HAS_TRUNCATED: u64 = 1 << 1;
const IS_DIRECT: u64 = 1 << 2;
const NUMBER_SHIFT: u32 = 3;
const NUMBER_MASK: u64 = (1 << 29) - 1;
const USER_SHIFT: u32 = 32;

/// An open of a file. It has no state of its own, so it is valid in the next process too.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct Handle(pub u64);

impl Handle {
    /// A writer gets the epoch of its node. A reader needs none, and has the id of its call instead.
    pub(super) fn new(uid: u32, flags: OpenFlags, epoch: u16, call: Call) -> Self {
        let number = if flags.can_write { epoch.into() } else { call.id };
        let bits = [(flags.can_write, CAN_WRITE), (flags.truncates, HAS_TRUNCATED), (flags.is_direct, IS_DIRECT)];
        let bits: u64 = bits.into_iter().filter_map(|(is_set, bit)| is_set.then_some(bit)).sum();
        Self(u64::from(uid) << USER_SHIFT | (number & NUMBER_MASK) << NUMBER_SHIFT | bits)
    }

    /// Whether it was opened for writing.
    pub fn can_write(self) -> bool {
        self.0 & CAN_WRITE != 0
    }

    /// See [`OpenFlags::is_direct`].
    pub fn is_direct(self) -> bool {
        self.0 & IS_DIRECT != 0
    }

    /// The user who has opened it. Calls with it act for that user, whoever makes them.
    pub fn uid(self) -> u32 {
        (self.0 >> USER_SHIFT) as u32
    }

    pub(super) fn has_truncated(self) -> bool {
        self.0 & HAS_TRUNCATED != 0
    }

    /// Fails if bytes that it may have written are lost.
    pub(super) fn check(self, node: &Node) -> Result<()> {
        if !self.can_write() || self.0 >> NUMBER_SHIFT & NUMBER_MASK == u64::from(node.record.epoch) {
            return Ok(());
        }
        let earlier = || Error::lost("the previous server of the mount has lost the changes of this open file");
        Err(node.failure.clone().unwrap_or_else(earlier))
    }
}

/// The result of an open.
#[derive(Clone, Copy, Debug)]
pub struct Opened {
    /// The new handle.
    pub handle: Handle,
    /// The file that the kernel must pass it through to.
    pub backing: Option<BackingId>,
    /// Whether its closes need [`Vfs::flush`](super::Vfs::flush). If a reader without it takes an `fcntl` lock after
    /// all, its release ends that.
    pub needs_flush: bool,
}

/// The kernel repeats an open once if it fails with `ESTALE`, and looks its path up again for that.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Attempt {
    /// The node may have been cached for long.
    #[default]
    First,
    /// The previous server may have refused it. It is treated as the first, but refused only if it must be.
    Unknown,
    /// The repeated open, of the node that the lookup has just found.
    AfterLookup,
    /// It probably will not be repeated, but the node may be old: a bind mount or `/proc/PID/fd` leads to it without a
    /// lookup, or a check of permissions has used up the repetition.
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
    /// Whether `execve` opens it.
    pub executes: bool,
    /// Whether it bypasses the kernel's page cache.
    pub is_direct: bool,
    /// Whether `ESTALE` would reach the program.
    pub attempt: Attempt,
    /// The thread that opens it.
    pub thread: u32,
}

impl OpenFlags {
    pub(super) fn may_change(self) -> bool {
        self.can_write || self.truncates
    }

    pub(super) fn is_appender(self) -> bool {
        self.can_write && self.appends
    }

    pub(super) fn is_retry(self) -> bool {
        matches!(self.attempt, Attempt::AfterLookup | Attempt::Last)
    }
}
