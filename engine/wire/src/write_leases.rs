//! Write leases, under which a mount changes whole trees by itself and tells the master later, as with the delegations
//! of NFSv4.
//!
//! ```text
//!  Take ──▶ held ──another client asks for a path──▶ recalled ──Return──▶ ended
//!            │ ▲ Extend, Poll                           │ ▲ Poll            ▲
//!            └──────────── its holder is silent ────────┴───────────────────┘
//! ```
//!
//! That client waits until the lease has ended. The log has the leases, so they outlast a failover.

use crate::ids::ClientId;
use core::time::Duration;
use rkyv::{Archive, Deserialize, Serialize};

/// How long a holder relies on its lease after it has sent a request that has confirmed it.
pub const WRITE_LEASE_TERM: Duration = Duration::from_millis(5000);
/// How long the master respects such a request. The rates of the two clocks may differ by 15%.
pub const WRITE_LEASE_TIMEOUT: Duration = Duration::from_millis(5750);
/// How long the master holds a poll that has no recall to deliver.
pub const WRITE_LEASE_POLL_INTERVAL: Duration = Duration::from_secs(1);
/// The trees of one lease.
pub const WRITE_LEASE_TREES_MAX: usize = 64;

/// A lease, among those of its client.
#[derive(Archive, Serialize, Deserialize, Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct WriteLeaseId {
    /// The mount, through all its restarts. It has one lease at a time.
    pub holder: ClientId,
    /// It grows with each lease, so that a late request does nothing to the next one.
    pub number: u64,
}

/// The request of [`Operation::WriteLease`](crate::Operation::WriteLease).
#[derive(Archive, Serialize, Deserialize, Clone, Debug, PartialEq, Eq)]
pub struct WriteLeaseRequest {
    /// The lease.
    pub id: WriteLeaseId,
    /// The step to take.
    pub step: WriteLeaseStep,
}

/// A step in the life of a write lease. Each can be repeated.
#[derive(Archive, Serialize, Deserialize, Clone, Debug, PartialEq, Eq)]
pub enum WriteLeaseStep {
    /// Begins it, for a directory and all below it. Fails with `FileBusy` if another client is at work there, and with
    /// `Unsupported` if the tree can have no lease.
    Take(String),
    /// Adds a tree, with the same failures.
    Extend(String),
    /// Begins it with the trees that the previous process of its holder had.
    Inherit,
    /// Renews it, and waits for a recall.
    Poll,
    /// Ends it.
    Return,
}

/// The state of a write lease.
#[derive(Archive, Serialize, Deserialize, Clone, Copy, Debug, PartialEq, Eq)]
pub enum LeaseStanding {
    /// Nobody waits for it.
    Held,
    /// Another client waits for its end.
    Recalled,
    /// It protects nothing any more.
    Ended,
}

impl WriteLeaseStep {
    /// The tree that it asks for.
    pub fn path(&self) -> Option<&str> {
        match self {
            Self::Take(path) | Self::Extend(path) => Some(path),
            Self::Inherit | Self::Poll | Self::Return => None,
        }
    }
}
