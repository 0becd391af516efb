//! Advisory locks of `flock` and `fcntl`, across hosts.
//!
//! A holder, such as a POSIX mount, settles conflicts between its own processes. For each file it tells the master all
//! of their locks at once, and repeats that to renew its lease. After the lease, the locks stay until another holder
//! wants them.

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
    /// The holder's number for the process or open file that owns the lock.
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

/// A file, as the holder of its locks knows it.
#[derive(Archive, Serialize, Deserialize, Clone, Debug, PartialEq, Eq)]
pub struct LockedFile {
    /// The holder. It may keep this id through restarts.
    pub holder: ClientId,
    /// The holder's number of the file.
    pub number: u64,
    /// The path of the file. The master uses it only for the first lock, and then follows renames and deletes itself.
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
