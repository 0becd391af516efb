//! Draining and removing workers, and the copies of unpersisted files that replace those of dead and draining ones.

use crate::capability::{Origin, Right};
use crate::ids::{Epoch, FileKey, Incarnation, WorkerId};
use crate::ring::Member;
use crate::status::Failure;
use rkyv::{Archive, Deserialize, Serialize};

/// The most paths in [`Holdings::paths`].
pub const HOLDINGS_PATHS_MAX: usize = 20;

/// An operation on workers. All are idempotent.
#[derive(Archive, Serialize, Deserialize, Clone, Debug, PartialEq, Eq)]
pub enum WorkersOperation {
    /// Returns [`WorkersOutcome::List`] with all workers.
    List,
    /// Takes a worker out of the ring, and has its files copied or persisted. It serves its blocks until it leaves.
    /// Returns [`WorkersOutcome::Status`], also after it has left.
    Drain {
        /// The worker.
        worker: WorkerId,
        /// Its incarnation. The next one joins the ring again.
        incarnation: Incarnation,
    },
    /// Declares a worker that does not run gone for good. Returns [`Outcome::Done`](crate::Outcome::Done).
    Remove {
        /// The worker.
        worker: WorkerId,
    },
    /// Finds the workers that hold a block of an unpersisted file now. Returns [`WorkersOutcome::Holders`].
    Locate {
        /// The file.
        file: FileKey,
        /// The index of the block.
        index: u32,
    },
    /// Asks for files to copy. Returns [`WorkersOutcome::Orders`].
    Report(CopyReport),
}

/// The result of a [`WorkersOperation`].
#[derive(Archive, Serialize, Deserialize, Clone, Debug, PartialEq, Eq)]
pub enum WorkersOutcome {
    /// All workers, by id.
    List(Vec<WorkerStatus>),
    /// One worker.
    Status(WorkerStatus),
    /// The holders of a block.
    Holders(Holders),
    /// The next work of a worker.
    Orders(CopyOrders),
}

/// A worker, with the unpersisted files that depend on it.
#[derive(Archive, Serialize, Deserialize, Clone, Debug, PartialEq, Eq)]
pub struct WorkerStatus {
    /// Its id, addresses and last incarnation.
    pub member: Member,
    /// Whether it runs and takes new blocks.
    pub state: WorkerState,
    /// Its journal, as it last reported it.
    pub journal: JournalUsage,
    /// The files of the backlog that depend on it.
    pub holdings: Holdings,
    /// While it drains: writes in progress that may use it.
    pub writes: u64,
}

/// The part of a worker in the cluster.
#[derive(Archive, Serialize, Deserialize, Clone, Copy, Debug, PartialEq, Eq)]
pub enum WorkerState {
    /// It is in the ring.
    Live,
    /// It runs, but has left the ring.
    Draining,
    /// It has stopped, or misses its heartbeats.
    Down,
}

/// The acknowledged blocks that a worker has only in its memory.
#[derive(Archive, Serialize, Deserialize, Clone, Debug, Default, PartialEq, Eq)]
pub struct JournalUsage {
    /// Their bytes.
    pub unsynced_bytes: u64,
    /// The reason why one of them could not be written.
    pub failure: Option<Failure>,
}

/// Files with a block that no other worker of the ring has. For a draining worker also those that are being copied.
#[derive(Archive, Serialize, Deserialize, Clone, Debug, Default, PartialEq, Eq)]
pub struct Holdings {
    /// Their number.
    pub files: u64,
    /// Sum of their lengths.
    pub bytes: u64,
    /// The number of `must-cache` files among them, which end with the worker's process.
    pub memory_only_files: u64,
    /// The number of those that are being copied, so far without a failure.
    pub copying_files: u64,
    /// The paths of at most [`HOLDINGS_PATHS_MAX`]; those of `must-cache` files come first.
    pub paths: Vec<String>,
    /// The reason why one of them could not be copied or persisted.
    pub failure: Option<Failure>,
}

/// The workers that hold a block.
#[derive(Archive, Serialize, Deserialize, Clone, Debug, PartialEq, Eq)]
pub struct Holders {
    /// The origin of its file, which changes when the file is copied.
    pub origin: Origin,
    /// Those that run, with their present addresses.
    pub running: Vec<Member>,
    /// Those that may return with the block in their journals.
    pub down: Vec<WorkerId>,
}

/// A worker's account of its journal, and of the copies that it was ordered to make.
#[derive(Archive, Serialize, Deserialize, Clone, Debug, PartialEq, Eq)]
pub struct CopyReport {
    /// The worker.
    pub worker: WorkerId,
    /// Its incarnation.
    pub incarnation: Incarnation,
    /// Its journal.
    pub journal: JournalUsage,
    /// The jobs that have ended since the last report: file, [`CopyJob::epoch`] and result.
    pub ended: Vec<(FileKey, Epoch, Result<(), Failure>)>,
    /// Whether it takes new jobs.
    pub is_idle: bool,
}

/// Answers a [`CopyReport`].
#[derive(Archive, Serialize, Deserialize, Clone, Debug, PartialEq, Eq)]
pub struct CopyOrders {
    /// The current epoch. The jobs are void when it ends.
    pub epoch: Epoch,
    /// Copies to make.
    pub jobs: Vec<CopyJob>,
    /// Whether the worker is drained, and should stop.
    pub is_released: bool,
}

/// An order to have in the journal, verified and synced, all blocks of a file that a ring places on this worker.
#[derive(Archive, Serialize, Deserialize, Clone, Debug, PartialEq, Eq)]
pub struct CopyJob {
    /// The right to read the file.
    pub source: Right,
    /// The epoch of that ring.
    pub epoch: Epoch,
}
