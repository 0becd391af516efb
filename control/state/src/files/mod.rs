//! Files that were written through Citius and that the log must remember: files being written, and complete files that
//! are in no under-store.
//!
//! ```text
//!            StageStarted        PublishIntent          PublishDone
//!  Writing -------------> Staging ------------> Intent ------------> removed; the under-store has the file
//!     |  \__________________________________/     |
//!     | Complete (must-cache, async-through)      | PublishFailed
//!     v                                           v
//!  Complete                     aborted: removed; staged data is an `OrphanedUpload` until it is cleaned up
//! ```
//!
//! Lease expiry, deletes and renames abort a write only in the phases Writing and Staging. Once the log holds the
//! intent, the publisher may be changing the under-store, so other operations on the name wait until the intent is
//! settled.
//!
//! `table` and `key_index` store and find millions of them.

pub(crate) mod key_index;
pub(crate) mod table;

use crate::namespace::Inode;
use citius_wire::{
    Account, ClientId, Epoch, Expected, Failure, FileKey, Incarnation, MountId, Place, Status, WorkerId, WriteType,
    units,
};
use hashbrown::HashMap;
use rkyv::{Archive, Deserialize, Serialize};
use std::collections::VecDeque;

/// Size limit of an under-store's record of a staged write.
pub const RECORD_BYTES_MAX: usize = 1 << 20;
/// Size limit of a version token.
pub const TOKEN_BYTES_MAX: usize = 4 << 10;
/// Limit for writes in progress and orphaned uploads together.
pub const WRITES_MAX: usize = 1 << 20;
/// Number of ended writes whose outcome is kept, for callers that ask again.
pub const WRITE_OUTCOMES_MAX: usize = 1 << 16;

/// The publisher of a file: one incarnation of a worker.
#[derive(Archive, Serialize, Deserialize, Clone, Copy, Debug, PartialEq, Eq)]
pub struct WorkerIncarnation {
    /// The worker.
    pub worker: WorkerId,
    /// Its incarnation.
    pub incarnation: Incarnation,
}

/// The phase of a write.
#[derive(Archive, Serialize, Deserialize, Clone, Debug, PartialEq, Eq)]
pub enum Phase {
    /// The under-store has no data of it.
    Writing,
    /// The under-store may have staged data of it, which is not visible.
    Staging(Box<StagedWrite>),
    /// The publisher may make it visible at any moment, or has done so.
    Intent(Box<PublishIntent>),
    /// It is complete, and only workers have it.
    Complete,
}

/// A summary of a [`Phase`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Progress {
    Leased,
    Unsettled,
    Complete,
}

impl Phase {
    pub(crate) fn progress(&self) -> Progress {
        match self {
            Self::Writing | Self::Staging(_) => Progress::Leased,
            Self::Intent(_) => Progress::Unsettled,
            Self::Complete => Progress::Complete,
        }
    }
}

/// A staged write: data in the under-store that is not visible yet.
#[derive(Archive, Serialize, Deserialize, Clone, Debug, PartialEq, Eq)]
pub struct StagedWrite {
    /// The under-store's record of the staged write, opaque here.
    pub record: Vec<u8>,
    /// The publisher, if it is known.
    pub publisher: Option<WorkerIncarnation>,
}

/// A staged write that is about to become visible.
#[derive(Archive, Serialize, Deserialize, Clone, Debug, PartialEq, Eq)]
pub struct PublishIntent {
    /// The under-store's record of the staged write, opaque here.
    pub record: Vec<u8>,
    /// The publisher. When its incarnation ends, the master settles the intent.
    pub publisher: WorkerIncarnation,
}

/// A file that is being or was written through Citius and is not persisted.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct WrittenFile {
    /// Its key.
    pub key: FileKey,
    /// Its inode in the namespace; [`crate::Tree::path_of`] returns the path.
    pub inode: Inode,
    /// The mount that contains it.
    pub mount: MountId,
    /// The placement of its blocks on the ring of `epoch`.
    pub place: Place,
    /// The write type, which defines what a successful close guarantees.
    pub write_type: WriteType,
    /// Size of its blocks in bytes.
    pub block_bytes: u32,
    /// Length in bytes; 0 until it is known.
    pub length: u64,
    /// The epoch of the ring that places its blocks.
    pub epoch: Epoch,
    /// When it was completed; until then, when it was created.
    pub modified_ms: u64,
    /// The account that is charged for it.
    pub account: Account,
    pub(crate) progress: Progress,
}

/// The part of a file that is kept only while it is being written.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Write {
    /// The client that writes it.
    pub client: ClientId,
    /// The phase of the write.
    pub phase: Phase,
}

impl WrittenFile {
    /// Whether it is complete and visible to everyone.
    pub fn is_complete(&self) -> bool {
        self.progress == Progress::Complete
    }

    /// Whether its writer holds a lease. The lease ends when the file is complete or its intent is logged.
    pub fn is_leased(&self) -> bool {
        self.progress == Progress::Leased
    }

    /// Whether its publisher may be changing the under-store.
    pub fn is_unsettled(&self) -> bool {
        self.progress == Progress::Unsettled
    }

    /// The number of its blocks.
    pub(crate) fn blocks(&self) -> u32 {
        self.block_count(self.length).expect("the length was checked when the file was completed")
    }

    /// The number of blocks of a file of `length` bytes; `None` if it does not fit into a `u32`.
    pub(crate) fn block_count(&self, length: u64) -> Option<u32> {
        u32::try_from(units::block_count(length, self.block_bytes)).ok()
    }
}

/// Data that an aborted write may have left in the under-store.
#[derive(Archive, Serialize, Deserialize, Clone, Debug, PartialEq, Eq)]
pub struct OrphanedUpload {
    /// The mount.
    pub mount: MountId,
    /// The path of the file, relative to the mount.
    pub store_path: String,
    /// The under-store's record of the staged write.
    pub record: Vec<u8>,
    /// The publisher, if it is known. It may go on staging as long as it lives.
    pub publisher: Option<WorkerIncarnation>,
}

/// The reason why a write was aborted.
#[derive(Archive, Serialize, Deserialize, Clone, Copy, Debug, PartialEq, Eq)]
pub enum AbortReason {
    /// The writer aborted it.
    Writer,
    /// The writer did not renew its lease.
    LeaseExpired,
    /// The path was deleted.
    Deleted,
    /// The path was renamed, or another was renamed to it.
    Renamed,
    /// The worker that was to publish it is gone.
    WorkerLost,
    /// The under-store refused the file.
    PublishFailed,
    /// The writer, or its successor, begins it again.
    Restarted,
}

impl AbortReason {
    /// The error for the writer.
    pub fn failure(self) -> Failure {
        Failure::new(Status::Aborted, format!("the write was aborted: {}; write the file again", self.text()))
    }

    /// The reason in words, to follow "the write was aborted: ".
    pub const fn text(self) -> &'static str {
        match self {
            Self::Writer => "the writer aborted it",
            Self::LeaseExpired => "the writer did not renew its lease",
            Self::Deleted => "the path was deleted",
            Self::Renamed => "the path was renamed, or replaced by a rename",
            Self::WorkerLost => "the worker that held its first block is gone",
            Self::PublishFailed => "the under-store refused the file",
            Self::Restarted => "the writer has begun it again",
        }
    }
}

/// The outcome of a write.
#[derive(Archive, Serialize, Deserialize, Clone, Copy, Debug, PartialEq, Eq)]
pub enum WriteOutcome {
    /// The file is persisted, as this version. The flag says whether it is [guarded](FileKey::of_blocks).
    Persisted(FileKey, bool),
    /// The write was aborted.
    Aborted(AbortReason),
    /// The file was lost, and the file with this key has the same bytes.
    Recomputed(FileKey),
}

/// The outcomes of the last [`WRITE_OUTCOMES_MAX`] writes, for callers that missed the reply and ask again.
#[derive(Clone, Default)]
pub struct WriteOutcomes {
    by_key: HashMap<FileKey, WriteOutcome>,
    /// Oldest first.
    order: VecDeque<FileKey>,
}

impl WriteOutcomes {
    /// The outcome of a write, if it ended recently.
    pub fn get(&self, key: FileKey) -> Option<WriteOutcome> {
        self.by_key.get(&key).copied()
    }

    pub(crate) fn record(&mut self, key: FileKey, outcome: WriteOutcome) {
        let before = self.by_key.insert(key, outcome);
        assert!(before.is_none(), "a write ends only once");
        self.order.push_back(key);
        if self.order.len() > WRITE_OUTCOMES_MAX
            && let Some(oldest) = self.order.pop_front()
        {
            self.by_key.remove(&oldest);
        }
    }

    pub(crate) fn forget_newest(&mut self, key: FileKey) {
        assert_eq!(self.order.pop_back(), Some(key), "another write has ended since");
        self.by_key.remove(&key);
    }

    /// Oldest first.
    pub(crate) fn iter(&self) -> impl Iterator<Item = (FileKey, WriteOutcome)> {
        self.order.iter().map(|key| (*key, self.by_key[key]))
    }

    /// Checks a request's precondition against the file version `found` at its path. Persisting gives a file a new key.
    /// If that happened recently, a request that expects the old key still passes.
    ///
    /// # Errors
    /// `NotFound` if the expected file is missing, or `VersionChanged` if it has another version.
    pub fn check_expected(&self, expected: Expected, found: Option<FileKey>) -> Result<(), Failure> {
        match (expected, found) {
            (Expected::File | Expected::Version(_), None) => {
                Err(Failure::new(Status::NotFound, "the expected file does not exist"))
            }
            (Expected::Version(version), Some(found)) if version != found && !self.is_persisted_as(version, found) => {
                Err(Failure::new(Status::VersionChanged, "the file has another version than the expected one"))
            }
            _ => Ok(()),
        }
    }

    /// Whether a written file was recently persisted as `version`.
    pub fn is_persisted_as(&self, file: FileKey, version: FileKey) -> bool {
        matches!(self.get(file), Some(WriteOutcome::Persisted(to, _)) if to == version)
    }

    pub(crate) fn validate(&self) {
        assert!(self.order.len() <= WRITE_OUTCOMES_MAX && self.order.len() == self.by_key.len());
        assert!(self.order.iter().all(|key| self.by_key.contains_key(key)));
    }
}
