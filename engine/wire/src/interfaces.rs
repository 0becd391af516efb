//! Traffic counters that S3 endpoints and FUSE mounts report. Workers cannot count this traffic, because they do not
//! see reads from memory-mapped blocks.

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
    /// The part of `read_bytes` that was served without asking a worker, and so is missing from the workers' counters.
    /// It came from an already mapped block, or from a cache in front of the server.
    pub reread_bytes: u64,
    /// An S3 endpoint's limit on concurrent mutating requests, and how many each user is running now.
    pub turns: Option<(u64, Vec<(crate::Account, u64)>)>,
    /// An S3 endpoint's limit on buffered bytes of unverified request bodies, and how many each user has buffered now.
    pub buffers: Option<(u64, Vec<(crate::Account, u64)>)>,
    /// The largest consumers of a FUSE mount's spool, its local disk space for unpublished writes. They are local uids
    /// or volumes, not users of the cluster.
    pub spool: Vec<crate::LimitUse>,
    /// The durations of the requests, by [`CallKind`](crate::CallKind). The leader's totals lack them.
    pub latencies: Vec<crate::Latency>,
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
            latencies: Vec::new(),
        }
    }
}
