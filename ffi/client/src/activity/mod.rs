//! Counts the calls of a program, for `citius top` and the metrics. Every interface is built on this client, so this
//! covers them all.
//!
//! A call adds to atomic counters (`counts`). Once a second the session's poll takes them to the leader; a client that
//! has no other reason to poll does so only if it has made calls. The same poll takes the traffic of a server (`meter`).

pub(crate) mod counts;
pub(crate) mod meter;

use citius_wire::ActivityReport;
use core::time::Duration;
use counts::Counts;
use std::sync::Arc;
use std::time::Instant;

pub(crate) const REPORT_INTERVAL: Duration = Duration::from_secs(1);
/// How long a process that ends should wait for the master to take its last report.
pub const LAST_REPORT_TIMEOUT: Duration = Duration::from_millis(200);

/// Makes the reports of one client. It outlives the client by one report.
pub(crate) struct Reporter {
    pub(crate) counts: Arc<Counts>,
    /// The name of the client, and the name that it shares with other runs of its program.
    pub(crate) names: [String; 2],
    pub(crate) has_reported: bool,
    pub(crate) due: Instant,
}

impl Reporter {
    /// Takes the calls since the last report, if there were any.
    pub(crate) fn take(&mut self, is_last: bool) -> Option<Box<ActivityReport>> {
        let (directories, latencies) = self.counts.take();
        if directories.is_empty() && latencies.is_empty() {
            return None;
        }
        // A loop in a shell starts hundreds of processes a second. Each alone would be too light to be listed.
        let is_brief = !core::mem::replace(&mut self.has_reported, true) && is_last;
        Some(Box::new(ActivityReport { client: self.names[usize::from(is_brief)].clone(), directories, latencies }))
    }

    pub(crate) fn has_client(&self) -> bool {
        Arc::strong_count(&self.counts) > 1
    }
}
