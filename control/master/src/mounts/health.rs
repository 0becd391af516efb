//! Feeds the [`Health`](crate::view::Health) of each under-store, runs the checks that it asks for, and describes its faults.

use std::sync::Arc;
use std::time::Duration;

use citius_understore::{Failure, Traffic};
use citius_wire::{WorkerId, shell_operand};
use futures::{StreamExt, stream};
use tokio::time::{Instant, sleep};

use super::Mounts;
use crate::callers::Viewer;
use crate::stores::table::{Mounted, check};
use crate::view::{Fault, HEALTH_WINDOW, WorkerTraffic};

const LOOK_INTERVAL: Duration = Duration::from_secs(1);

/// Completes "the under-store of PATH ...".
fn cause(fault: &Fault, viewer: Viewer<'_>) -> String {
    let seconds = HEALTH_WINDOW.as_secs();
    match fault {
        Fault::CheckFails(error) => format!("fails its requests: {}", viewer.cause(error)),
        Fault::RequestsFail { senders, kind, failed, requests } => {
            let verb = match kind {
                Failure::Refused => "refused",
                Failure::Throttled => "throttled",
                Failure::Server => "answered with a server error",
                Failure::Broken => "hung up on",
                Failure::Unreachable | Failure::TimedOut => "not answered",
            };
            format!("has {verb} {failed} of {requests} requests of {senders} in the last {seconds} s")
        }
        Fault::Slow { mean_ms } => {
            format!(
                "is slow: its answers took {mean_ms} ms on average in the last {seconds} s, and uncached reads wait for them"
            )
        }
    }
}

fn advice(fault: &Fault, path: &str) -> String {
    let check = format!("`citius mount check {}`", shell_operand(&path));
    match fault {
        Fault::CheckFails(_) => {
            format!(
                "run {check}, and if its keys have expired or were revoked, give it new ones with `citius mount set`"
            )
        }
        Fault::RequestsFail { kind: Failure::Refused, .. } => {
            format!("check that their keys are valid and may read and write its files, and run {check} with `--write`")
        }
        Fault::RequestsFail { kind: Failure::Throttled, .. } => {
            "check the store's load and status, or lower the mount's option `max_concurrency`".to_owned()
        }
        Fault::RequestsFail { .. } => format!("check the store's status and the network to it, and run {check}"),
        Fault::Slow { .. } => {
            "check the store's load and the network to it, or `citius load` files before they are needed".to_owned()
        }
    }
}

impl Mounted {
    /// How its store fails, if it does. A slow one does not.
    pub(crate) fn store_failure(&self, viewer: Viewer<'_>) -> Option<String> {
        let fault = self.fault().filter(|fault| !matches!(fault, Fault::Slow { .. }))?;
        Some(format!("the under-store {}", cause(&fault, viewer)))
    }

    /// The warning about a store that fails or is slow.
    pub(crate) fn store_warning(&self, viewer: Viewer<'_>) -> Option<String> {
        let (fault, path) = (self.fault()?, self.path.as_str());
        Some(format!("the under-store of {path} {}; {}", cause(&fault, viewer), advice(&fault, path)))
    }
}

impl Mounts {
    /// The background task that judges the stores.
    pub(crate) async fn watch_stores(self: Arc<Self>) {
        let mut known_workers = Vec::new();
        let rounds = stream::repeat(()).then(|()| sleep(LOOK_INTERVAL));
        let due = rounds.flat_map(|()| stream::iter(self.look_at_stores(&mut known_workers)));
        due.for_each_concurrent(None, check_store).await;
    }

    /// Adds the requests since the last call to each store's health, and returns the stores to check. `known_workers`
    /// are those of the last call. The first report of another worker may have old failures.
    fn look_at_stores(&self, known_workers: &mut Vec<WorkerId>) -> Vec<Arc<Mounted>> {
        let now = Instant::now();
        let reports = self.leader.registry.traffic_by_worker();
        let known = std::mem::replace(known_workers, Vec::from_iter(reports.keys().copied()));
        let workers = self.leader.current_ring().members.len();
        let is_due = |mounted: &Arc<Mounted>| {
            // Other workers stand in for those that cannot use the store, and another warning names these.
            let mut replaced = self.store_access.faulty_workers(mounted.id);
            if replaced.len() >= workers {
                replaced.clear();
            }
            let own = mounted.traffic().map(Traffic::totals).unwrap_or_default();
            let of_workers = reports.iter().filter_map(|(&worker, traffic)| {
                let totals = traffic.iter().find(|traffic| traffic.mount == mounted.id)?;
                Some(WorkerTraffic {
                    worker,
                    totals,
                    is_telling: known.contains(&worker) && !replaced.contains(&worker),
                })
            });
            let mut health = mounted.health.lock();
            health.look(&own, of_workers, now);
            mounted.open().is_some() && health.begin_check(now)
        };
        self.leader.stores.all().into_iter().filter(is_due).collect()
    }
}

async fn check_store(mounted: Arc<Mounted>) {
    let result = check(mounted.checked().expect("only an open store is due"), &mounted.spec).await;
    mounted.health.lock().end_check(result, Instant::now());
}
