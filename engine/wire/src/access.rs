//! Whether a worker can use the under-store of a mount: it must reach the store, and a folder must be the one that the
//! master has at that path.

use crate::ids::{Incarnation, MountId, WorkerId};
use rkyv::{Archive, Deserialize, Serialize};

/// Identifies a directory on one machine. Equal ids mean one directory; a shared one has another id on each machine.
#[derive(Archive, Serialize, Deserialize, Clone, Copy, Debug, PartialEq, Eq)]
pub struct FolderId {
    /// The random id that the kernel chose when it started.
    pub boot: [u8; 16],
    /// The device number of the file system.
    pub device: u64,
    /// The inode number of the directory.
    pub inode: u64,
}

/// Something that one process sees in a folder, and that another one sees only in the same folder.
#[derive(Archive, Serialize, Deserialize, Clone, Debug, PartialEq, Eq)]
pub enum FolderSample {
    /// An entry of the folder; a new one with a random name if the folder can be written.
    Entry {
        /// The name of the entry.
        name: String,
        /// The inode number of the entry.
        inode: u64,
    },
    /// The folder has no entry, and none can be created.
    Empty,
}

/// Asks the master whether the folder that a worker has for a mount is the master's.
#[derive(Archive, Serialize, Deserialize, Clone, Debug, PartialEq, Eq)]
pub struct FolderComparison {
    /// The worker.
    pub worker: WorkerId,
    /// The worker's incarnation.
    pub incarnation: Incarnation,
    /// The mount.
    pub mount: MountId,
    /// The worker's folder.
    pub folder: FolderId,
    /// The folder of a master that an earlier comparison found to be the same as `folder`.
    pub same_as: Option<FolderId>,
    /// A sample of the worker's folder. It is sent in a second request, if the ids could not decide the comparison.
    pub sample: Option<FolderSample>,
}

/// The mounts whose under-stores a worker cannot use. The report replaces the worker's previous report.
#[derive(Archive, Serialize, Deserialize, Clone, Debug, PartialEq, Eq)]
pub struct AccessReport {
    /// The worker.
    pub worker: WorkerId,
    /// The worker's incarnation.
    pub incarnation: Incarnation,
    /// Each mount that the worker cannot use, with the reason.
    pub faults: Vec<(MountId, String)>,
}
