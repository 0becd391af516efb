//! Connects the worker's [`Standby`] with the leader and with clients.

use super::SharedWorkerState;
use super::master::is_transient;
use citius_rpc::{Duplex, Standby, StandbyConnection};
use citius_wire::{Authenticated, Failure, LeaderHint, MountId, Status, WorkersOperation, WorkersOutcome};
use parking_lot::Mutex;
use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::{Instant, sleep};

/// The pause after a poll that found no leader, and after one that the leader refused.
const RETRY_INTERVAL: Duration = Duration::from_millis(250);
const REFUSED_INTERVAL: Duration = Duration::from_secs(10);
/// The leader answers a poll within a second, so it counts as lost after this time.
const LEADER_TIMEOUT: Duration = Duration::from_millis(1500);

/// A standby in a running worker.
pub struct StandbyLink {
    worker_state: Arc<SharedWorkerState>,
    standby: Arc<dyn Standby>,
    /// When the last poll was answered, unless it failed.
    answered_at: Mutex<Option<Instant>>,
}

impl StandbyLink {
    pub(crate) fn new(worker_state: &Arc<SharedWorkerState>, standby: Arc<dyn Standby>) -> Arc<Self> {
        Arc::new(Self { worker_state: Arc::clone(worker_state), standby, answered_at: Mutex::new(None) })
    }

    /// Keeps the snapshot current, for as long as the worker runs. While no mount has fallback, it sends no requests.
    pub(crate) async fn run(self: Arc<Self>) {
        let SharedWorkerState { master, worker, .. } = &*self.worker_state;
        let mut leaders = master.named_cluster.subscribe();
        loop {
            let next_view = self.worker_state.view_installed.notified();
            let poll = self.standby.next_poll(*worker);
            let known = poll.hash;
            let reply = master.operate_workers(WorkersOperation::PollSnapshot(Box::new(poll)), Duration::ZERO).await;
            *self.answered_at.lock() = reply.is_ok().then(Instant::now);
            match reply {
                Ok(WorkersOutcome::Snapshot(piece)) if piece.total_bytes == 0 && piece.hash == known => {
                    self.standby.on_piece(*piece);
                    tokio::select! {
                        biased;
                        () = next_view => {}
                        _ = leaders.changed() => {}
                    }
                }
                Ok(WorkersOutcome::Snapshot(piece)) => {
                    // The next poll confirms the snapshot, and shards must know its mounts by then.
                    if piece.total_bytes > 0 && piece.view_version > self.worker_state.view().version {
                        drop(self.worker_state.refresh().await);
                    }
                    self.standby.on_piece(*piece);
                }
                Err(failure) if is_transient(&failure) => sleep(RETRY_INTERVAL).await,
                _ => sleep(REFUSED_INTERVAL).await,
            }
        }
    }

    /// The payload of the welcome, which tells a client whether this worker has a leader.
    ///
    /// # Errors
    /// `Unavailable` if no mount has fallback.
    pub fn hint(&self) -> Result<Vec<u8>, Failure> {
        if !self.standby.has_mounts() {
            return Err(Failure::new(Status::Unavailable, "no mount has fallback"));
        }
        let master = &self.worker_state.master;
        let has_leader = self.answered_at.lock().is_some_and(|at| at.elapsed() < LEADER_TIMEOUT);
        let leader = has_leader.then(|| master.leader_address());
        Ok(LeaderHint { is_leader: false, leader, masters: Vec::new(), cluster: *master.named_cluster.borrow() }
            .encode())
    }

    /// Serves a client that has been welcomed, until its connection ends.
    pub async fn serve(&self, stream: Box<dyn Duplex>, client: Authenticated, address: IpAddr) {
        let worker_state = Arc::clone(&self.worker_state);
        let can_use = Box::new(move |mount: MountId| worker_state.view().has_masters_store(mount));
        Arc::clone(&self.standby).serve(StandbyConnection { stream, client, address, can_use }).await;
    }
}
