//! Emulates hard links. The mount may implement `link` by copying the file. This module then reports a file and its
//! copies as one inode until any of them changes.
//!
//! Programs that use a hard link as a lock check that both names have the same inode number and two links. Other
//! programs assume that files with the same inode number have the same content. So all names get their own numbers back
//! as soon as one is replaced, deleted or dropped from the kernel's inode cache. Until then, the kernel may not cache
//! their metadata.

use citius_wire::FileKey;
use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use std::sync::atomic::Ordering::Relaxed;

/// A set of linked names that are shown as one inode.
struct Group {
    inode_number: u64,
    has_ended: AtomicBool,
}

/// A node's membership in a group of emulated hard links. Dropping it dissolves the whole group.
pub(crate) struct Link {
    group: Arc<Group>,
    /// The file version that this name had when it was added to the link group.
    pub(crate) version: FileKey,
}

impl Link {
    /// Starts a group of names that are reported as hard links to one inode, and returns the membership of the first
    /// name.
    pub(crate) fn new(inode_number: u64, version: FileKey) -> Self {
        Self { group: Arc::new(Group { inode_number, has_ended: false.into() }), version }
    }

    /// Returns a membership in the same group for another name.
    pub(crate) fn further(&self, version: FileKey) -> Self {
        Self { group: Arc::clone(&self.group), version }
    }

    /// Returns the `st_ino` and `st_nlink` to report for the linked names, or `None` if their group has been dissolved.
    pub(crate) fn shown(&self) -> Option<(u64, u32)> {
        let names = u32::try_from(Arc::strong_count(&self.group)).unwrap_or(u32::MAX);
        (!self.group.has_ended.load(Relaxed)).then_some((self.group.inode_number, names))
    }
}

impl Drop for Link {
    fn drop(&mut self) {
        self.group.has_ended.store(true, Relaxed);
    }
}
