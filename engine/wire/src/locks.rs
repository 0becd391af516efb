//! Advisory locks of `flock` and `fcntl`, across hosts.
//!
//! A holder, such as a POSIX mount, settles conflicts between its own processes. For each file it tells the master all of their
//! locks at once, and repeats that to renew its lease. After the lease, the locks stay until another holder wants them.

use crate::ids::ClientId;
use core::time::Duration;
use rkyv::{Archive, Deserialize, Serialize};

/// How long locks are safe without a renewal.
pub const LOCK_LEASE: Duration = Duration::from_secs(20);
/// Locks of one holder on one file.
pub const LOCKS_MAX: usize = 1024;

/// One lock.
#[derive(Archive, Serialize, Deserialize, Clone, Copy, Debug, PartialEq, Eq)]
pub struct Lock {
    /// The process or open file that has it, as its holder numbers them.
    pub owner: u64,
    /// The first byte.
    pub first: u64,
    /// The last byte.
    pub last: u64,
    /// The id of its process, on the holder's host.
    pub pid: u32,
    /// Whether it is a write lock.
    pub is_exclusive: bool,
    /// Whether it is of `flock`. These and the locks of `fcntl` ignore each other, as on a local disk.
    pub is_flock: bool,
}

impl Lock {
    /// Whether both are of one kind, and have a byte in common.
    pub fn overlaps(&self, other: &Self) -> bool {
        self.is_flock == other.is_flock && self.first <= other.last && other.first <= self.last
    }

    /// Whether two owners cannot have both.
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
    /// The path. It counts only for the first lock; from then on the master follows renames and deletes.
    pub path: String,
}

/// Replaces the locks of a holder on a file.
#[derive(Archive, Serialize, Deserialize, Clone, Debug, PartialEq, Eq)]
pub struct LockChange {
    /// The file.
    pub file: LockedFile,
    /// At most [`LOCKS_MAX`].
    pub locks: Vec<Lock>,
    /// Whether the holder relies on earlier locks. The change then fails with `Aborted` if it has lost them.
    pub is_held: bool,
}

/// The locks on a file.
#[derive(Archive, Serialize, Deserialize, Clone, Debug, PartialEq, Eq)]
pub struct FileLocks {
    /// Those of the holder that asks.
    pub own: Vec<Lock>,
    /// At most [`LOCKS_MAX`] of other holders, whose leases last.
    pub others: Vec<Lock>,
}
