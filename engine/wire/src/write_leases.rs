//! Write leases, which work like NFSv4 delegations: a FUSE mount changes a leased directory tree locally, and tells the
//! master later.
//!
//! ```text
//!  Take ──▶ held ──another client asks for a path──▶ recalled ──Return──▶ ended
//!            │ ▲ Extend, Poll                           │ ▲ Poll            ▲
//!            └──────────── its holder is silent ────────┴───────────────────┘
//! ```
//!
//! A client that asks for a leased path waits until the lease has ended. Leases are in the log, so they survive a
//! failover. The [session](crate::Poll) of the holder renews them, and brings their recalls.

use crate::ids::ClientId;
use core::time::Duration;
use rkyv::{Archive, Deserialize, Serialize};

/// How long a holder relies on its lease, counted from when it sent the last request that the master confirmed.
pub const WRITE_LEASE_TERM: Duration = Duration::from_millis(5000);
/// How long the master honours a lease after the holder's last request. This exceeds `WRITE_LEASE_TERM`, because the
/// holder's and the master's clock rates may differ by 15%.
pub const WRITE_LEASE_TIMEOUT: Duration = Duration::from_millis(5750);
/// The maximum number of directory trees under one lease.
pub const WRITE_LEASE_TREES_MAX: usize = 64;

/// Identifies a write lease.
#[derive(Archive, Serialize, Deserialize, Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct WriteLeaseId {
    /// The id of the FUSE mount that holds the lease. It stays the same across restarts. A mount has one lease at a
    /// time.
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

/// An operation on a write lease. Each is safe to retry.
#[derive(Archive, Serialize, Deserialize, Clone, Debug, PartialEq, Eq)]
pub enum WriteLeaseStep {
    /// Acquires the lease for a directory tree. Fails with `FileBusy` if another client is using the tree, and with
    /// `Unsupported` if the tree cannot be leased.
    Take(String),
    /// Adds a tree to the lease. It fails in the same cases as `Take`.
    Extend(String),
    /// Acquires a lease on the directory trees that the same FUSE mount had leased before it restarted.
    Inherit,
    /// Ends the lease.
    Return,
}

impl WriteLeaseStep {
    /// The root of the tree that this step asks for.
    pub fn path(&self) -> Option<&str> {
        match self {
            Self::Take(path) | Self::Extend(path) => Some(path),
            Self::Inherit | Self::Return => None,
        }
    }
}
