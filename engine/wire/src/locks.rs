//! Advisory `flock` and `fcntl` locks across hosts.
//!
//! A *holder* is a client, such as a FUSE mount, that locks files for its local processes and resolves conflicts among
//! them itself. It sends the master its full set of locks on a file, and its [session](crate::Poll) renews them. After
//! their lease expires, the locks remain until another holder requests a conflicting one.

use crate::ids::ClientId;
use core::time::Duration;
use rkyv::{Archive, Deserialize, Serialize};

/// How long locks are safe without a renewal.
pub const LOCK_LEASE: Duration = Duration::from_secs(20);
/// The maximum number of locks that one holder can have on one file.
pub const LOCKS_MAX: usize = 1024;

/// One lock.
#[derive(Archive, Serialize, Deserialize, Clone, Copy, Debug, PartialEq, Eq)]
pub struct Lock {
    /// Identifies the process or open file that owns the lock. The number is local to the client that holds the lock.
    pub owner: u64,
    /// The first byte.
    pub first: u64,
    /// The last byte.
    pub last: u64,
    /// The id of the locking process on the holder's host.
    pub pid: u32,
    /// Whether it is a write lock.
    pub is_exclusive: bool,
    /// Whether this is a `flock` lock. As on a local disk, `flock` locks and `fcntl` locks ignore each other.
    pub is_flock: bool,
}

impl Lock {
    /// Whether both locks are of the same kind and have a byte in common.
    pub fn overlaps(&self, other: &Self) -> bool {
        self.is_flock == other.is_flock && self.first <= other.last && other.first <= self.last
    }

    /// Whether the two locks conflict if they have different owners.
    pub fn excludes(&self, other: &Self) -> bool {
        self.overlaps(other) && (self.is_exclusive || other.is_exclusive)
    }
}

/// Identifies a locked file and the client that holds the locks.
#[derive(Archive, Serialize, Deserialize, Clone, Debug, PartialEq, Eq)]
pub struct LockedFile {
    /// The client that holds the locks, such as a FUSE mount. It may keep this id across restarts.
    pub holder: ClientId,
    /// The number by which that client identifies the file.
    pub number: u64,
    /// The path of the file. The master reads it only when the first lock is taken. After that, the master tracks
    /// whether the file is renamed or deleted.
    pub path: String,
}

/// Replaces the locks of a holder on a file.
#[derive(Archive, Serialize, Deserialize, Clone, Debug, PartialEq, Eq)]
pub struct LockChange {
    /// The file.
    pub file: LockedFile,
    /// All locks that the holder now has on the file, at most [`LOCKS_MAX`].
    pub locks: Vec<Lock>,
    /// Whether the holder believes that it already has locks on the file. If they were lost, the change fails with
    /// `Aborted`.
    pub is_held: bool,
}

/// The locks on a file.
#[derive(Archive, Serialize, Deserialize, Clone, Debug, PartialEq, Eq)]
pub struct FileLocks {
    /// The locks of the holder that asks.
    pub own: Vec<Lock>,
    /// The locks of other holders whose leases have not expired, at most [`LOCKS_MAX`].
    pub others: Vec<Lock>,
}
