//! The kinds of fault, and which of them may overlap.

use crate::interface::Interface;

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Kind {
    MasterKilled,
    MasterStopped,
    MasterPaused,
    MasterCutOff,
    MasterDiskFull,
    MasterDiskSlow,
    MasterClockWrong,
    LeaderCutOffInDelete,
    AllMastersKilled,
    WorkerKilled,
    WorkerStopped,
    WorkerPaused,
    WorkerCutOff,
    WorkerDiskFull,
    WorkerDiskSlow,
    WorkerClockWrong,
    WorkerReplaced,
    AllWorkersStopped,
    Partition,
    OneWayLoss,
    PacketLoss,
    UploadsHeldUp,
    StoreSlow,
    StorePaused,
    FolderFull,
    MountPaused,
    MountUpgraded,
    MountKilled,
}

/// A track is a sequence of faults. Each fault begins when the processes hit by the previous one have recovered. Faults
/// of different tracks overlap.
///
/// All faults of workers share one track, so that they never overlap: an `async-through` file survives only the failure
/// of one machine.
pub(super) struct Track {
    /// The kinds of fault on this track, each with its weight in the random choice.
    pub(super) kinds: &'static [(usize, Kind)],
    /// The pause before each fault, in which clients make progress.
    pub(super) rest_ms: std::ops::Range<usize>,
}

pub(super) const TRACKS: [Track; 6] = [
    Track {
        kinds: &[
            (3, Kind::MasterKilled),
            (2, Kind::MasterStopped),
            (3, Kind::MasterPaused),
            (2, Kind::MasterCutOff),
            (2, Kind::MasterDiskFull),
            (2, Kind::MasterDiskSlow),
            (2, Kind::MasterClockWrong),
            (4, Kind::LeaderCutOffInDelete),
            (1, Kind::AllMastersKilled),
        ],
        rest_ms: 1000..5000,
    },
    Track {
        kinds: &[
            (4, Kind::WorkerKilled),
            (2, Kind::WorkerStopped),
            (3, Kind::WorkerPaused),
            (3, Kind::WorkerCutOff),
            (3, Kind::WorkerDiskFull),
            (3, Kind::WorkerDiskSlow),
            (3, Kind::WorkerClockWrong),
            (2, Kind::WorkerReplaced),
            (1, Kind::AllWorkersStopped),
        ],
        rest_ms: 500..3000,
    },
    Track { kinds: &[(2, Kind::Partition), (3, Kind::OneWayLoss), (2, Kind::PacketLoss)], rest_ms: 500..3000 },
    Track { kinds: &[(6, Kind::StoreSlow), (1, Kind::StorePaused), (1, Kind::FolderFull)], rest_ms: 1000..6000 },
    Track { kinds: &[(1, Kind::UploadsHeldUp)], rest_ms: 10_000..120_000 },
    Track { kinds: &[(2, Kind::MountPaused), (3, Kind::MountUpgraded), (3, Kind::MountKilled)], rest_ms: 200..1200 },
];

impl Kind {
    /// Whether the fault hits only a FUSE server process, and not the cluster.
    pub(crate) fn is_of_mount(self) -> bool {
        matches!(self, Self::MountPaused | Self::MountUpgraded | Self::MountKilled)
    }

    /// The interface that the workload must use for this fault to test anything.
    pub(super) fn interface(self) -> Option<Interface> {
        match self {
            Self::LeaderCutOffInDelete => Some(Interface::Clients),
            _ => self.is_of_mount().then_some(Interface::Mounts),
        }
    }

    /// The label of this fault's row in the scoreboard.
    pub(crate) fn label(self) -> &'static str {
        match self {
            Self::MasterKilled => "a master is killed",
            Self::MasterStopped => "a master is stopped in order",
            Self::MasterPaused => "a master is paused",
            Self::MasterCutOff => "a master is cut off",
            Self::MasterDiskFull => "a master's disk is full",
            Self::MasterDiskSlow => "a master's disk is slow",
            Self::MasterClockWrong => "a master's clock is wrong",
            Self::LeaderCutOffInDelete => "the leader is cut off during `rm -r`",
            Self::AllMastersKilled => "all masters are killed",
            Self::WorkerKilled => "a worker is killed",
            Self::WorkerStopped => "a worker is stopped in order",
            Self::WorkerPaused => "a worker is paused",
            Self::WorkerCutOff => "a worker is cut off",
            Self::WorkerDiskFull => "a worker's disk is full",
            Self::WorkerDiskSlow => "a worker's disk is slow",
            Self::WorkerClockWrong => "a worker's clock is wrong",
            Self::WorkerReplaced => "a worker is lost with its disk, and replaced",
            Self::AllWorkersStopped => "all workers are stopped in order",
            Self::Partition => "two groups of hosts are partitioned",
            Self::OneWayLoss => "a host's packets are lost in one direction",
            Self::PacketLoss => "a part of a host's packets is lost",
            Self::UploadsHeldUp => "a worker's packets to the S3 server, all or the large ones, are lost for 40 s",
            Self::StoreSlow => "the S3 server is slow",
            Self::StorePaused => "the S3 server is paused",
            Self::FolderFull => "the disk of the folder is full",
            Self::MountPaused => "the server of a mount is paused",
            Self::MountUpgraded => "the server of a mount is upgraded",
            Self::MountKilled => "the server of a mount is killed",
        }
    }
}
