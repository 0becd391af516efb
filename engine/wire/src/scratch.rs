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
/// The same for a new hold. It is shorter, because a program that ends right after a read sends no release.
pub const NEW_HOLD_TIMEOUT: Duration = Duration::from_secs(10);

/// The news that a client has about one of its holds. Repeating it does no harm.
#[derive(Archive, Serialize, Deserialize, Clone, Copy, Debug, PartialEq, Eq)]
pub enum HoldUpdate {
    /// The file is still open.
    Renewed(HoldId),
    /// The file was closed.
    Released(HoldId),
    /// A worker has lost a block of the file, so its name must go too.
    Lost(HoldId),
}

/// The use of a scratch directory.
#[derive(Archive, Serialize, Deserialize, Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct ScratchUsage {
    /// The most bytes that its files may have together.
    pub size_bytes: u64,
    /// The bytes that they have. Each file counts as at least 4 KiB.
    pub used_bytes: u64,
    /// The number of its files.
    pub files: u64,
    /// The files that were evicted or lost since this leader took over.
    pub evicted_files: u64,
}
