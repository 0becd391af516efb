//! The entries that the kernel caches under metadata leases.

use crate::tree::id::{NodeId, Stamp};
use citius_client::Lease;
use core::sync::atomic::AtomicBool;
use parking_lot::Mutex;
use std::collections::HashMap;
use std::sync::Arc;
use std::time::Instant;

#[derive(Default)]
pub(crate) struct Leases {
    pub(crate) is_enabled: AtomicBool,
    /// For each directory, the entries that the kernel caches under a lease. Lock this after the node table.
    pub(crate) by_directory: Mutex<HashMap<NodeId, LeasedDirectory>>,
}

pub(crate) struct LeasedDirectory {
    /// The longest-lasting of the leases that the master has granted on this directory.
    pub(crate) lease: Lease,
    pub(crate) entries: HashMap<NodeId, Arc<Terms>>,
    /// The `Terms` of the entry that was added last. The next entry reuses them if its own are equal, so that all
    /// entries of one listing share one allocation.
    pub(crate) last_terms: Arc<Terms>,
    /// When the kernel was last given any entry of the directory. Nodes that have not been used lately are stored in a
    /// compact form without such a timestamp, and use this one instead.
    pub(crate) told_at: Instant,
    pub(crate) prune_at: usize,
}

#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) struct Terms {
    pub(crate) asked_at: Stamp,
    pub(crate) until: Instant,
    /// Whether they are directories whose metadata is fresh enough only for the scan that has asked.
    pub(crate) is_of_scan: bool,
}
