//! The ids of nodes, and the inode numbers and listing offsets that follow from them.

use citius_wire::stable_hash;
use rkyv::{Archive, Deserialize, Serialize};

/// The low bits of a node id are its inode number. The high bits distinguish versions of a file that are open at the
/// same time.
const INODE_BITS: u32 = 56;
const INODE_MASK: u64 = (1 << INODE_BITS) - 1;

/// The FUSE node id. It stays the same through renames in this mount.
#[derive(Archive, Serialize, Deserialize, Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct NodeId(pub u64);

impl NodeId {
    /// The mounted directory.
    pub const ROOT: Self = Self(1);

    /// The `st_ino` of the node.
    pub fn inode_number(self) -> u64 {
        self.0 & INODE_MASK
    }

    /// The preferred node id of a child. It is a hash of this directory's id and the name, so the child normally gets
    /// the same id again after the kernel has forgotten it.
    pub(crate) fn of_child(self, name: &str) -> Self {
        Self((self.offset_of_child(name) & INODE_MASK).max(3))
    }

    /// The offset of a child in a listing, which is above the offsets of `.` and `..`.
    pub(crate) fn offset_of_child(self, name: &str) -> u64 {
        (stable_hash(name, &self.0.to_le_bytes()) >> 2).max(3)
    }

    /// All possible ids that share this id's inode number.
    pub(crate) fn versions(self) -> impl Iterator<Item = Self> {
        (0..=u64::from(u8::MAX)).map(move |version| Self(version << INODE_BITS | self.inode_number()))
    }

    /// The entry for this id in `Nodes::later_versions`, or `None` if the id equals its inode number.
    pub(crate) fn as_later_version(self) -> Option<(u64, Self)> {
        (self.0 > INODE_MASK).then_some((self.inode_number(), self))
    }
}

/// A logical clock that counts the changes made through this mount. A reply from the cluster is outdated if its node
/// has changed since the clock value at which the request was sent.
pub(crate) type Stamp = u64;
