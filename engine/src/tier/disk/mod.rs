//! Disk tiers: blocks as immutable files on SSDs and HDDs.
//!
//! ```text
//!   shard ---- reads, O_DIRECT, through its I/O queue ---->  DIR/citius-cache/
//!     | jobs                                                  index              which file holds which block
//!     v                                                       18c4f0d2a9e3b001   one block, or parts of it
//!   thread of the device -- writes, deletes, index ------>    ...
//! ```
//!
//! A device holds only bytes that can be fetched again, so nothing is synchronised: the index has the checksum of each
//! file's table of checksums, and whatever a power cut leaves incomplete is found out when it is read, and is a miss.
//!
//! | file | purpose |
//! |---|---|
//! | `device` | the thread of a device and its jobs |
//! | `block_file` | the format of a block's file |
//! | `index` | the log that is replayed at start |
//! | `folder` | system calls, and their errors |
//! | `buffer` | memory that is aligned for direct I/O |
//! | `faults` | fault injection |

mod block_file;
mod buffer;
mod device;
mod faults;
mod folder;
mod index;

pub(crate) use block_file::{BlockFile, Piece, verify};
pub(crate) use buffer::{ReadBuffers, is_aligned};
pub(crate) use device::{Device, Job, Store};
#[doc(hidden)]
pub use faults::{Fault, Faults};
pub(crate) use folder::{DiskError, Folder};
pub(crate) use index::Record;

use crate::cache::policy::Eviction;
use std::path::PathBuf;
use std::sync::Arc;

/// A tier below memory.
#[derive(Clone, Debug)]
pub struct TierConfig {
    /// The name in reports, such as `ssd`.
    pub name: String,
    /// The policy of each of its devices.
    pub eviction: Eviction,
    /// Its devices.
    pub devices: Vec<DeviceConfig>,
}

/// A folder on a disk.
#[derive(Clone, Debug)]
pub struct DeviceConfig {
    /// The folder. The worker uses only `citius-cache` in it.
    pub path: PathBuf,
    /// The most bytes that the files of blocks may take.
    pub capacity_bytes: u64,
    #[doc(hidden)]
    pub faults: Option<Arc<Faults>>,
}
