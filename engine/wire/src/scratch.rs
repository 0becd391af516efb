//! Scratch directories: mounts without an under-store, whose files exist only on workers and are evicted in LRU order.
//!
//! An open file is never evicted. Each open gets a *hold*, a lease on the file that the client renews until the close.

use core::time::Duration;
use rkyv::{Archive, Deserialize, Serialize};

/// The URI of a scratch directory.
pub const SCRATCH_URI: &str = "scratch:";
/// The mount option with the size of a scratch directory.
pub const SCRATCH_SIZE_OPTION: &str = "size";
/// How long a hold (a lease that protects an open scratch file from eviction) lasts after a renewal.
pub const HOLD_TIMEOUT: Duration = Duration::from_secs(30);
/// How long a newly opened scratch file is protected from eviction if the client never renews that protection. This is
/// short, because a program that exits right after a read never reports the close.
pub const NEW_HOLD_TIMEOUT: Duration = Duration::from_secs(10);

/// The size limit and the usage of a scratch directory.
#[derive(Archive, Serialize, Deserialize, Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct ScratchUsage {
    /// The limit for the total size of the directory's files.
    pub size_bytes: u64,
    /// The total size of the files. Each file counts as at least 4 KiB.
    pub used_bytes: u64,
    /// The number of files in the directory.
    pub files: u64,
    /// The files that were evicted or lost since this leader took over.
    pub evicted_files: u64,
}
