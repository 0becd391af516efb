//! Selects the under-stores and workers that the leader probes for reachability. If the leader cannot reach them but
//! another master can, member/handover.rs hands the leadership over.

use std::collections::BTreeSet;
use std::sync::atomic::Ordering::Relaxed;
use std::time::{Duration, Instant};

use citius_wire::ProbeTarget;

use super::Cluster;
use crate::state::Worker;

/// The number of missed heartbeats after which the leader probes whether it can reach a worker.
const HEARTBEATS_MISSED_MIN: u32 = 2;
/// How long a worker is still probed after it was declared dead. It may be healthy, and only cut off from this leader.
const GONE_MS_MAX: u64 = 3_600_000;

/// A set of under-stores and workers.
pub(crate) type Targets = BTreeSet<ProbeTarget>;

impl Cluster {
    /// All mounts, and the workers that may be running.
    pub(crate) fn probe_targets(&self) -> Targets {
        let mounts = self.leader.stores.all().into_iter().map(|mounted| ProbeTarget::Mount(mounted.id));
        mounts.chain(self.worker_targets(|_| true)).collect()
    }

    /// Returns the workers and mounts that the leader should probe. A worker is included if it has missed heartbeats. A
    /// mount is included if it was used since the last call, is not open, or is in `failing`.
    pub(crate) fn suspects(&self, failing: &Targets) -> Targets {
        let mounts = self.leader.stores.all().into_iter().filter_map(|mounted| {
            let target = ProbeTarget::Mount(mounted.id);
            // A local folder is always probed. Its requests take fast paths that do not set `was_used`, and the probe
            // is cheap.
            let is_closed_or_local = mounted.open().is_none_or(|store| store.local().is_some());
            (mounted.was_used.swap(false, Relaxed) || is_closed_or_local || failing.contains(&target)).then_some(target)
        });
        let now = Instant::now();
        let silence_min = Duration::from_millis(self.leader.config.heartbeat_ms.into()) * HEARTBEATS_MISSED_MIN;
        let is_silent = |Worker { member, .. }: &Worker| {
            let seen = self.leader.registry.last_seen(member.worker, member.incarnation, now);
            seen.is_none_or(|seen| seen.ago > silence_min)
        };
        mounts.chain(self.worker_targets(is_silent)).collect()
    }

    /// Names a target for a warning.
    pub(crate) fn describe_target(&self, target: &ProbeTarget) -> String {
        match target {
            ProbeTarget::Mount(id) => match self.leader.stores.get(*id) {
                Some(mounted) => format!("the under-store of {}", mounted.path),
                None => format!("the under-store of mount {id}"),
            },
            ProbeTarget::Worker(address) => format!("the worker at {address}"),
        }
    }

    fn worker_targets(&self, is_wanted: impl Fn(&Worker) -> bool) -> Vec<ProbeTarget> {
        let now_ms = self.leader.now_ms();
        let workers: Vec<_> = self.leader.state(|state| {
            let all = state.workers().iter();
            all.filter(|worker| worker.live || now_ms < worker.changed_ms + GONE_MS_MAX).cloned().collect()
        });
        workers.into_iter().filter(is_wanted).map(|worker| ProbeTarget::Worker(worker.member.data_address)).collect()
    }
}
