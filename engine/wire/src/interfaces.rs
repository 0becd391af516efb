//! The traffic of the interfaces that serve other programs. Workers cannot count it, because mapped reads never reach
//! them.

use crate::added::Added;
use rkyv::{Archive, Deserialize, Serialize};

/// An interface through which programs reach Citius by way of a separate server.
#[derive(Archive, Serialize, Deserialize, Clone, Copy, Debug, PartialEq, Eq)]
pub enum Interface {
    /// The S3 endpoints of workers.
    S3,
    /// POSIX mounts.
    Fuse,
}

/// The traffic counters of an interface. Each server reports increments, and the leader reports the totals since it was
/// elected.
#[derive(Archive, Serialize, Deserialize, Clone, Debug, PartialEq, Eq)]
pub struct InterfaceTraffic {
    /// The interface.
    pub interface: Interface,
    /// The URLs at which the interface is served.
    pub urls: Vec<String>,
    /// Requests that were answered.
    pub requests: u64,
    /// Requests that failed, not counting client errors.
    pub failures: u64,
    /// Bytes of files sent to programs.
    pub read_bytes: u64,
    /// Bytes of files received from programs.
    pub written_bytes: u64,
    /// The part of `read_bytes` that was read again from mapped blocks, and that no worker has counted.
    #[rkyv(with = Added<18>)]
    pub reread_bytes: u64,
    /// How many changes an S3 endpoint can run at once, and how many of these slots each account holds now.
    #[rkyv(with = crate::Added<69>)]
    pub turns: Option<(u64, Vec<(crate::Account, u64)>)>,
    /// How many bytes of unverified request bodies an S3 endpoint can buffer, and how many each account holds now.
    #[rkyv(with = Added<74>)]
    pub buffers: Option<(u64, Vec<(crate::Account, u64)>)>,
    /// The largest users of a mount's spool. They are uids or volumes, not users of the cluster.
    #[rkyv(with = Added<75>)]
    pub spool: Vec<crate::LimitUse>,
}

impl Interface {
    /// All interfaces, in the order of their declaration.
    pub const ALL: [Self; 2] = [Self::S3, Self::Fuse];

    /// The interface's name in metrics and tables.
    pub fn name(self) -> &'static str {
        match self {
            Self::S3 => "s3",
            Self::Fuse => "fuse",
        }
    }
}

impl InterfaceTraffic {
    /// Counters that are all zero.
    pub fn none(interface: Interface) -> Self {
        Self {
            interface,
            urls: Vec::new(),
            requests: 0,
            failures: 0,
            read_bytes: 0,
            written_bytes: 0,
            reread_bytes: 0,
            turns: None,
            buffers: None,
            spool: Vec::new(),
        }
    }
}
