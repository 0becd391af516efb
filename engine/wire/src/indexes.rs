//! Operations on *indexes*: the hidden objects in which a bucket has the attributes of one directory's entries.

use rkyv::{Archive, Deserialize, Serialize};

/// The most directories in one [`IndexOutcome::Directories`].
pub const INDEXES_LISTED_MAX: usize = 10_000;

/// An operation on the indexes of a path. All are idempotent, and return [`Outcome::Done`](crate::Outcome::Done) unless
/// they name an [`IndexOutcome`].
#[derive(Archive, Serialize, Deserialize, Clone, Copy, Debug, PartialEq, Eq)]
pub enum IndexAction {
    /// Stores the changed attributes of the path and of the directories above it, and those of a directory's entries.
    Sync,
    /// Stores all changed attributes above, at and below the path.
    SyncTree,
    /// Finds the indexes at and below a directory. Returns [`IndexOutcome::Directories`].
    List,
    /// Describes the index of a directory. Returns [`IndexOutcome::Index`].
    Inspect,
    /// Adds what the objects of a directory say to its index. An unreadable index is replaced.
    Rebuild,
    /// Deletes the index of a directory, and forgets what it said.
    Remove,
}

/// The result of an [`IndexAction`].
#[derive(Archive, Serialize, Deserialize, Clone, Debug, PartialEq, Eq)]
pub enum IndexOutcome {
    /// The paths of directories that have an index, or whose index cannot be read.
    Directories(Vec<String>),
    /// One index.
    Index(IndexInfo),
}

/// The content of one directory's index.
#[derive(Archive, Serialize, Deserialize, Clone, Debug, Default, PartialEq, Eq)]
pub struct IndexInfo {
    /// The size of the object.
    pub bytes: u64,
    /// The number of its entries.
    pub entries: u64,
    /// The entries that say more than their objects, and keep some user out.
    pub only_private: u64,
    /// The links whose objects do not say so.
    pub only_links: u64,
    /// The other entries that say more than their objects: owners, modes, times and extended attributes.
    pub only_others: u64,
    /// The reason why it cannot be read, if so.
    pub fault: Option<String>,
}
