//! Files that were written through Citius and that the log must remember: files being written, and complete files that
//! are in no under-store.

use super::namespace::Inode;
use citius_wire::{Account, ClientId, Epoch, FileKey, Incarnation, MountId, Place, Ring, WorkerId, WriteType, units};
use hashbrown::HashMap;
use rkyv::{Archive, Deserialize, Serialize};
use std::collections::VecDeque;

pub(crate) const RECORD_BYTES_MAX: usize = 1 << 20;
pub(crate) const TOKEN_BYTES_MAX: usize = 4 << 10;
pub(crate) const WRITES_MAX: usize = 1 << 20;
pub(crate) const WRITE_OUTCOMES_MAX: usize = 1 << 16;

#[derive(Archive, Serialize, Deserialize, Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct WorkerIncarnation {
    pub(crate) worker: WorkerId,
    pub(crate) incarnation: Incarnation,
}

#[derive(Archive, Serialize, Deserialize, Clone, Debug, PartialEq, Eq)]
pub(crate) enum Phase {
    Writing,
    Staging(Box<StagedWrite>),
    Intent(Box<PublishIntent>),
    Complete,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Progress {
    Leased,
    Unsettled,
    Complete,
}

impl Phase {
    pub(super) fn progress(&self) -> Progress {
        match self {
            Self::Writing | Self::Staging(_) => Progress::Leased,
            Self::Intent(_) => Progress::Unsettled,
            Self::Complete => Progress::Complete,
        }
    }
}

#[derive(Archive, Serialize, Deserialize, Clone, Debug, PartialEq, Eq)]
pub(crate) struct StagedWrite {
    pub(crate) record: Vec<u8>,
    pub(crate) publisher: Option<WorkerIncarnation>,
}

#[derive(Archive, Serialize, Deserialize, Clone, Debug, PartialEq, Eq)]
pub(crate) struct PublishIntent {
    pub(crate) record: Vec<u8>,
    pub(crate) publisher: WorkerIncarnation,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct WrittenFile {
    pub(crate) key: FileKey,
    pub(crate) inode: Inode,
    pub(crate) mount: MountId,
    pub(crate) place: Place,
    pub(crate) write_type: WriteType,
    pub(crate) block_bytes: u32,
    pub(crate) length: u64,
    pub(crate) epoch: Epoch,
    pub(crate) modified_ms: u64,
    pub(crate) account: Account,
    pub(super) progress: Progress,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Write {
    pub(crate) client: ClientId,
    pub(crate) lease_until_ms: u64,
    pub(crate) overwrite: bool,
    pub(crate) replaces: Option<Box<[u8]>>,
    pub(crate) phase: Phase,
}

impl WrittenFile {
    pub(crate) fn is_complete(&self) -> bool {
        self.progress == Progress::Complete
    }

    pub(crate) fn is_leased(&self) -> bool {
        self.progress == Progress::Leased
    }

    pub(crate) fn is_unsettled(&self) -> bool {
        self.progress == Progress::Unsettled
    }

    pub(super) fn block_count(&self, length: u64) -> Option<u32> {
        u32::try_from(units::block_count(length, self.block_bytes)).ok()
    }
}

#[derive(Archive, Serialize, Deserialize, Clone, Debug, PartialEq, Eq)]
pub(crate) struct OrphanedUpload {
    pub(crate) mount: MountId,
    pub(crate) store_path: String,
    pub(crate) record: Vec<u8>,
    pub(crate) publisher: Option<WorkerIncarnation>,
}

#[derive(Archive, Serialize, Deserialize, Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum AbortReason {
    Writer,
    LeaseExpired,
    Deleted,
    Renamed,
    WorkerLost,
    PublishFailed,
    Restarted,
}

impl AbortReason {
    pub(crate) const fn text(self) -> &'static str {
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

#[derive(Archive, Serialize, Deserialize, Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum WriteOutcome {
    Persisted(FileKey),
    Aborted(AbortReason),
    Recomputed(FileKey),
}

#[derive(Clone, Default)]
pub(super) struct WriteOutcomes {
    by_key: HashMap<FileKey, WriteOutcome>,
    order: VecDeque<FileKey>,
}

impl WriteOutcomes {
    pub(super) fn get(&self, key: FileKey) -> Option<WriteOutcome> {
        self.by_key.get(&key).copied()
    }

    pub(super) fn record(&mut self, key: FileKey, outcome: WriteOutcome) {
        let before = self.by_key.insert(key, outcome);
        assert!(before.is_none(), "a write ends only once");
        self.order.push_back(key);
        if self.order.len() > WRITE_OUTCOMES_MAX
            && let Some(oldest) = self.order.pop_front()
        {
            self.by_key.remove(&oldest);
        }
    }

    pub(super) fn iter(&self) -> impl Iterator<Item = (FileKey, WriteOutcome)> {
        self.order.iter().map(|key| (*key, self.by_key[key]))
    }
}

pub(super) fn any_owner(ring: &Ring, place: Place, blocks: u32, is_gone: impl Fn(usize) -> bool) -> bool {
    (0..blocks).any(|index| ring.owner(place, index).is_none_or(|owner| is_gone(owner.member)))
}
