//! Waits until the workers use a mount's new options. They get them with the reply to a heartbeat. Without this wait, a
//! file that is written right after `citius mount set` could still miss its encryption, or be denied.

use std::time::{Duration, Instant};

use tokio::time::{sleep, timeout};

use super::Mounts;

/// One heartbeat fetches the options, the next confirms them, and one is spare. A silent worker delays no longer.
const HEARTBEATS_MAX: u32 = 3;
const POLL_INTERVAL: Duration = Duration::from_millis(20);

impl Mounts {
    /// Returns when every live worker has confirmed the current view of the cluster, or after a few heartbeats.
    pub(crate) async fn wait_for_workers(&self) {
        let leader = &self.leader;
        let (version, workers) = leader.state(|state| {
            let live = state.workers().filter(|worker| worker.live);
            let live = live.map(|worker| (worker.member.worker, worker.member.incarnation));
            (state.view_version(), live.collect::<Vec<_>>())
        });
        let is_any_behind = || {
            let now = Instant::now();
            let mut seen =
                workers.iter().filter_map(|&(id, incarnation)| leader.registry.last_seen(id, incarnation, now));
            seen.any(|seen| seen.view_version < version)
        };
        let confirmed = async {
            while is_any_behind() {
                sleep(POLL_INTERVAL).await;
            }
        };
        let _ = timeout(Duration::from_millis(leader.config.heartbeat_ms.into()) * HEARTBEATS_MAX, confirmed).await;
    }
}
