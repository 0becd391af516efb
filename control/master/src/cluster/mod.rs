//! Manages the masters and workers of the cluster.
//!
//! - `masters` lists, adds and removes masters.
//! - `backups` serves metadata backups, and `recovery` protects data after a restore or a disaster recovery.
//! - `clocks` maintains the cluster's time of day, and warns about clock skew.
//! - `workers` handles registration and heartbeats.
//! - `standbys` keeps the snapshots current with which workers answer reads without a master.
//! - `twins` refuses a second worker with the same id.
//! - `suspects` selects the under-stores and workers that the leader probes for reachability.
//! - `interfaces` collects traffic reports from S3 endpoints and POSIX mounts.
//! - `activity` sums up the calls that clients report.
//! - `report` provides cluster and mount information for clients, HTTP and metrics.

pub(crate) mod activity;
mod backups;
mod clocks;
mod interfaces;
pub(crate) mod masters;
mod recovery;
pub(crate) mod report;
mod standbys;
pub(crate) mod suspects;
mod twins;
mod workers;

use std::sync::Arc;

use parking_lot::Mutex;

use crate::flusher::Flusher;
use crate::leader::Leader;
use crate::mounts::Mounts;
use crate::namespace::Resolver;
use crate::part::part;

use crate::writes::Writes;
use activity::Activities;
use backups::Backups;
use clocks::WorkerClocks;
use interfaces::Interfaces;
use recovery::Recovering;
use standbys::Standbys;
pub(crate) use workers::Listening;

part! {
    /// The group of masters: its members, its clock, its backups and its recoveries.
    pub(crate) struct Masters {
        uses { leader: Leader, resolver: Resolver }
        /// Whether a disaster recovery was unfinished when this master became the leader.
        began_recovering: bool = leader.state(|state| state.identity().is_recovering()),
        recovering: Recovering,
        backups: Arc<Backups>,
        worker_clocks: WorkerClocks,
    }
}

part! {
    /// Registers workers, and reports on the whole cluster.
    pub(crate) struct Cluster {
        uses { leader: Leader, resolver: Resolver, mounts: Mounts, flusher: Flusher, writes: Writes, masters: Masters }
        pub(crate) interfaces: Mutex<Interfaces>,
        pub(crate) activities: Mutex<Activities>,
        pub(crate) standbys: Arc<Standbys> = Standbys::new(leader),
        /// A leader tries to hand over if it cannot reach a store or worker that another master can reach. If it has
        /// not done so, this warning says why.
        pub(crate) cut_off_warning: Mutex<Option<String>>,
    }
}
