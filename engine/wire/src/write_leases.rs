//! Write leases, under which a mount changes whole trees by itself and tells the master later, as with the delegations
//! of NFSv4.
//!
//! ```text
//!  Take ──▶ held ──another client asks for a path──▶ recalled ──Return──▶ ended
//!            │ ▲ Extend, Poll                           │ ▲ Poll            ▲
//!            └──────────── its holder is silent ────────┴───────────────────┘
//! ```
//!
//! A client that asks for a leased path waits until the lease has ended. Leases are in the log, so they survive a
//! failover.

use crate::ids::ClientId;
use core::time::Duration;
use rkyv::{Archive, Deserialize, Serialize};

/// How long a holder relies on its lease, counted from when it sent the last request that the master confirmed.
pub const WRITE_LEASE_TERM: Duration = Duration::from_millis(5000);
/// How long the master honours a lease after the holder's last request. This exceeds the term, because the rates of the
/// two clocks may differ by 15%.
pub const WRITE_LEASE_TIMEOUT: Duration = Duration::from_millis(5750);
/// How long the master holds a poll that has no recall to deliver.
pub const WRITE_LEASE_POLL_INTERVAL: Duration = Duration::from_secs(1);
/// The maximum number of directory trees under one lease.
pub const WRITE_LEASE_TREES_MAX: usize = 64;

/// Identifies a write lease.
#[derive(Archive, Serialize, Deserialize, Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct WriteLeaseId {
    /// The id of the mount that holds the lease. It stays the same across restarts. A mount has one lease at a time.
    pub holder: ClientId,
    /// A number that grows with each lease, so that a delayed request cannot affect the next lease.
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
    /// Begins the lease, for a directory and everything below it. Fails with `FileBusy` if another client is at work
    /// there, and with `Unsupported` if the tree can have no lease.
    Take(String),
    /// Adds a tree to the lease. It fails in the same cases as `Take`.
    Extend(String),
    /// Begins the lease with the trees that the holder's previous process had.
    Inherit,
    /// Renews the lease, and waits for a recall.
    Poll,
    /// Ends the lease.
    Return,
}

/// The state of a write lease.
#[derive(Archive, Serialize, Deserialize, Clone, Copy, Debug, PartialEq, Eq)]
pub enum LeaseStanding {
    /// The lease is valid, and no other client waits for it.
    Held,
    /// Another client waits for the lease to end.
    Recalled,
    /// The lease is no longer valid.
    Ended,
}

impl WriteLeaseStep {
    /// The root of the tree that this step asks for.
    pub fn path(&self) -> Option<&str> {
        match self {
            Self::Take(path) | Self::Extend(path) => Some(path),
            Self::Inherit | Self::Poll | Self::Return => None,
        }
    }
}
