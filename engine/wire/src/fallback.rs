//! Fallback: while a client reaches no master, a worker answers its opens, stats and listings.
//!
//! Each worker has a *standby*, which runs the master's code for reading on a snapshot of the mounts and their rights.
//! The standby keeps that snapshot current with a long poll, so the leader can wait until a revocation has arrived.

use crate::ids::WorkerId;
use crate::meta::Operation;
use crate::objects::{ObjectChange, ObjectOperation};
use crate::users::AccessOperation;
use core::fmt;
use rkyv::{Archive, Deserialize, Serialize};

/// The mount option that turns fallback on or off: `true`, `false`, or how long the last known rights are used.
pub const FALLBACK_OPTION: &str = "fallback";

/// The BLAKE3 hash of a standby's snapshot.
pub type SnapshotHash = [u8; 32];

/// Asks the leader for the next piece of the current snapshot. If the standby has it all, the reply waits for a change.
#[derive(Archive, Serialize, Deserialize, Clone, Debug, PartialEq, Eq)]
pub struct StandbyPoll {
    /// The worker of the standby.
    pub worker: WorkerId,
    /// The snapshot that the standby has or is loading.
    pub hash: SnapshotHash,
    /// The bytes of that snapshot that it has.
    pub offset: u64,
    /// The requests that it has answered since its last successful poll.
    pub answered: u64,
}

/// Answers a [`StandbyPoll`]. Its `Debug` output hides the snapshot, which contains the secrets of mounts.
#[derive(Archive, Serialize, Deserialize, Clone, PartialEq, Eq)]
pub struct SnapshotPiece {
    /// The current snapshot. If the poll named another one, `bytes` is the start of this one.
    pub hash: SnapshotHash,
    /// Its size; 0 if no mount has fallback.
    pub total_bytes: u64,
    /// The bytes that follow those which the standby has.
    pub bytes: Vec<u8>,
    /// How long ago the snapshot was last known to be current.
    pub age_ms: u64,
    /// The time of the log, by which tokens and capabilities expire.
    pub now_ms: u64,
    /// The version of the [`ClusterView`](crate::ClusterView) that a worker needs to read from these mounts.
    pub view_version: u64,
}

impl fmt::Debug for SnapshotPiece {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("SnapshotPiece").field("total_bytes", &self.total_bytes).finish_non_exhaustive()
    }
}

impl Operation {
    /// Whether a standby answers this operation, if its path is in a mount that has fallback.
    pub fn can_fall_back(&self) -> bool {
        match self {
            Self::Stat { .. }
            | Self::Open { .. }
            | Self::OpenIfCached(_)
            | Self::OpenMoved(_)
            | Self::Lease { .. }
            | Self::Within(_)
            | Self::LinkTarget { .. }
            | Self::ExtendedAttributes { .. }
            | Self::PersistedKey { .. }
            | Self::Ring { .. }
            | Self::MountList => true,
            Self::Poll(poll) => poll.claims.is_empty() && poll.released.is_empty(),
            Self::Access(operation) => matches!(**operation, AccessOperation::WhoAmI | AccessOperation::Permissions(_)),
            Self::Object(operation) => matches!(
                **operation,
                ObjectOperation::Keys
                    | ObjectOperation::DirectoryProperties(_)
                    | ObjectOperation::StoredMetadata(..)
                    | ObjectOperation::OpenVersionId(..)
                    | ObjectOperation::IsOldVersion(..)
            ),
            _ => false,
        }
    }

    /// Whether this operation can change who may read existing files, in a way that their store may not show yet.
    pub fn changes_access(&self) -> bool {
        match self {
            Self::MountAdd { .. } | Self::MountSet { .. } | Self::MountRemove { .. } => true,
            Self::SetAttributes { attributes, .. } => attributes.has_rights(),
            Self::SetExtendedAttribute(_) => true,
            Self::Access(_) => self.is_mutation(),
            Self::Object(operation) => {
                matches!(**operation, ObjectOperation::Change(ObjectChange::AddKey(_) | ObjectChange::RemoveKey(_)))
            }
            _ => false,
        }
    }
}
