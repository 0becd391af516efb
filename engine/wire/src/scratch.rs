//! Scratch directories: mounts whose files only workers have, and whose least recently used files are evicted.
//!
//! An open file is never evicted. So each open gets a *hold* on its file, which the client renews and then releases.

use crate::ids::HoldId;
use core::time::Duration;
use rkyv::{Archive, Deserialize, Serialize};

/// The URI of a scratch directory.
pub const SCRATCH_URI: &str = "scratch:";
/// The mount option with the size of a scratch directory.
pub const SCRATCH_SIZE_OPTION: &str = "size";
/// How long a hold lasts after a renewal.
pub const HOLD_TIMEOUT: Duration = Duration::from_secs(30);
/// How long a new hold lasts until its first renewal. This is short, because a program that exits right after a read
/// sends no release.
pub const NEW_HOLD_TIMEOUT: Duration = Duration::from_secs(10);

/// A client's report on one of its holds. Sending it twice does no harm.
#[derive(Archive, Serialize, Deserialize, Clone, Copy, Debug, PartialEq, Eq)]
pub enum HoldUpdate {
    /// The file is still open.
    Renewed(HoldId),
    /// The file was closed.
    Released(HoldId),
    /// A worker has lost a block of the file, so the file must be removed from the directory.
    Lost(HoldId),
}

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
