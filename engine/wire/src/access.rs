//! Messages for checking that a worker can use a mount's under-store. The worker must be able to reach the store. For a
//! local-folder under-store, worker and master must also see the same directory at its path.

use crate::ids::{Incarnation, MountId, WorkerId};
use rkyv::{Archive, Deserialize, Serialize};

/// Identifies a directory on one machine. Equal ids prove that two directories are the same. Different ids prove
/// nothing, because a directory on a network file system has a different id on each machine.
#[derive(Archive, Serialize, Deserialize, Clone, Copy, Debug, PartialEq, Eq)]
pub struct FolderId {
    /// The random id that the kernel chose when it started.
    pub boot: [u8; 16],
    /// The device number of the file system.
    pub device: u64,
    /// The inode number of the directory.
    pub inode: u64,
}

/// Evidence that the path of a local-folder under-store leads to the same directory on a worker and on the master. The
/// worker describes an entry, and the master looks for that entry in its own directory.
#[derive(Archive, Serialize, Deserialize, Clone, Debug, PartialEq, Eq)]
pub enum FolderSample {
    /// An entry of the directory. If the directory is writable, the entry is newly created with a random name.
    Entry {
        /// The name of the entry.
        name: String,
        /// The inode number of the entry.
        inode: u64,
    },
    /// The folder has no entry, and none can be created.
    Empty,
}

/// Asks the master whether it sees the same directory as this worker at the path of a local-folder under-store.
#[derive(Archive, Serialize, Deserialize, Clone, Debug, PartialEq, Eq)]
pub struct FolderComparison {
    /// The worker.
    pub worker: WorkerId,
    /// The worker's incarnation.
    pub incarnation: Incarnation,
    /// The mount.
    pub mount: MountId,
    /// The id of the under-store's root directory on the worker's machine.
    pub folder: FolderId,
    /// The directory's id on the master's machine, if an earlier request has proved that it is the same directory as
    /// `folder`. If the master still sees this id, no new proof is needed.
    pub same_as: Option<FolderId>,
    /// An entry of the worker's directory, for the master to look for in its own. It is sent in a second request, if
    /// comparing the ids was inconclusive.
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
