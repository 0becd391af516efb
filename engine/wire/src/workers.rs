//! The messages that drain and remove workers, and that re-replicate unpersisted files when a worker dies or drains.

use crate::capability::{Claims, Origin};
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
    /// Takes a worker out of the hash ring, and has its unpersisted files re-replicated or persisted. The worker serves
    /// its blocks until it stops. Returns [`WorkersOutcome::Status`], even after the worker has stopped.
    Drain {
        /// The worker.
        worker: WorkerId,
        /// The run of the worker process to drain. If the worker restarts, it joins the hash ring again.
        incarnation: Incarnation,
    },
    /// Removes a stopped worker from the cluster for good. Returns [`Outcome::Done`](crate::Outcome::Done).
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
    /// Reports a worker's progress, and asks which files it should replicate next. Returns [`WorkersOutcome::Orders`].
    Report(CopyReport),
    /// Keeps the snapshot of a worker's standby current. Returns [`WorkersOutcome::Snapshot`].
    PollSnapshot(Box<crate::StandbyPoll>),
}

/// The result of a [`WorkersOperation`].
#[derive(Archive, Serialize, Deserialize, Clone, Debug, PartialEq, Eq)]
#[allow(clippy::large_enum_variant, reason = "a box would change the bytes of the message")]
pub enum WorkersOutcome {
    /// All workers, by id.
    List(Vec<WorkerStatus>),
    /// One worker.
    Status(WorkerStatus),
    /// The holders of a block.
    Holders(Holders),
    /// The copies that a worker should make next.
    Orders(CopyOrders),
    /// A piece of the snapshot for standbys.
    Snapshot(Box<crate::SnapshotPiece>),
}

/// A worker, with the unpersisted files that depend on it.
#[derive(Archive, Serialize, Deserialize, Clone, Debug, PartialEq, Eq)]
pub struct WorkerStatus {
    /// The worker's id, addresses and last incarnation (the id of one run of its process).
    pub member: Member,
    /// Whether the worker runs and takes new blocks.
    pub state: WorkerState,
    /// The state of the worker's journal at its last report.
    pub journal: JournalUsage,
    /// The unpersisted files that depend on blocks stored on this worker.
    pub holdings: Holdings,
    /// While the worker drains, the number of writes in progress that may still use it.
    pub writes: u64,
}

/// The membership state of a worker.
#[derive(Archive, Serialize, Deserialize, Clone, Copy, Debug, PartialEq, Eq)]
pub enum WorkerState {
    /// The worker is in the hash ring, so blocks are assigned to it.
    Live,
    /// The worker still runs, but has left the hash ring that assigns blocks to workers.
    Draining,
    /// The worker has stopped, or misses its heartbeats.
    Down,
}

/// Describes the blocks that a worker has acknowledged to writers but has not yet synced to its on-disk journal.
#[derive(Archive, Serialize, Deserialize, Clone, Debug, Default, PartialEq, Eq)]
pub struct JournalUsage {
    /// The total size of the acknowledged blocks that are not synced.
    pub unsynced_bytes: u64,
    /// The reason why an acknowledged block could not be written to the journal.
    pub failure: Option<Failure>,
}

/// Summarizes the unpersisted files that depend on a worker, because no other active worker has one of their blocks.
/// For a draining worker this includes files that are still being re-replicated.
#[derive(Archive, Serialize, Deserialize, Clone, Debug, Default, PartialEq, Eq)]
pub struct Holdings {
    /// The number of files that depend on the worker.
    pub files: u64,
    /// The total length of the files.
    pub bytes: u64,
    /// How many of the files are `must-cache`, and so are lost when the worker's process ends.
    pub memory_only_files: u64,
    /// How many of the files are being copied, so far without a failure.
    pub copying_files: u64,
    /// The paths of at most [`HOLDINGS_PATHS_MAX`] of the files, with `must-cache` files first.
    pub paths: Vec<String>,
    /// The reason why one of the files could not be copied or persisted.
    pub failure: Option<Failure>,
}

/// The workers that hold a block.
#[derive(Archive, Serialize, Deserialize, Clone, Debug, PartialEq, Eq)]
pub struct Holders {
    /// Says where the file's blocks are stored. This changes when the file is re-replicated to other workers.
    pub origin: Origin,
    /// The running workers that hold the block, with their current addresses.
    pub running: Vec<Member>,
    /// The holders that are down, but may return with the block in their journals.
    pub down: Vec<WorkerId>,
}

/// A worker's report on its journal, and on the copies that it was ordered to make.
#[derive(Archive, Serialize, Deserialize, Clone, Debug, PartialEq, Eq)]
pub struct CopyReport {
    /// The worker.
    pub worker: WorkerId,
    /// Identifies the current run of the worker's process.
    pub incarnation: Incarnation,
    /// The state of the worker's journal.
    pub journal: JournalUsage,
    /// The copy jobs that have ended since the last report. Each item has the job's file, its [`CopyJob::epoch`] and
    /// its result.
    pub ended: Vec<(FileKey, Epoch, Result<(), Failure>)>,
    /// Whether the worker takes new jobs.
    pub is_idle: bool,
}

/// Answers a [`CopyReport`].
#[derive(Archive, Serialize, Deserialize, Clone, Debug, PartialEq, Eq)]
pub struct CopyOrders {
    /// The current version of the hash ring. The jobs become invalid when the ring changes.
    pub epoch: Epoch,
    /// Copies to make.
    pub jobs: Vec<CopyJob>,
    /// Whether the worker is drained, and should stop.
    pub is_released: bool,
}

/// Orders a worker to replicate an unpersisted file. The worker copies the blocks that the hash ring assigns to it into
/// its on-disk journal, and verifies and syncs them.
#[derive(Archive, Serialize, Deserialize, Clone, Debug, PartialEq, Eq)]
pub struct CopyJob {
    /// Identifies the file to copy and allows reading it. These are the fields of a capability (a signed permission).
    pub source: Claims,
    /// The version of the hash ring that decides which workers get the copies.
    pub epoch: Epoch,
}
