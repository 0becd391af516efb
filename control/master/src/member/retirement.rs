//! Keeps the masters from before a recovery from forming a second cluster over the same workers and under-stores.
//!
//! The leader sends each former master a *retirement notice*, an order to stop serving, until it confirms. Notices are
//! frequent, so that a former master that restarts gets one before it can win an election.
//!
//! A notice is an authenticated connection handshake that carries the former master's id, so only that master obeys it.
//! An unrelated server at the same address learns no secret, and cannot fake a confirmation. A former master also stops
//! when it gets a heartbeat from a worker that has seen the recovered cluster (cluster/recovery.rs).

use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use citius_wire::{Failure, Status, Target};
use futures::future::join_all;
use tokio::time::{sleep, timeout};

use super::{Member, transport};

const NOTICE_INTERVAL: Duration = Duration::from_millis(500);
/// How long to wait before contacting a former master again, after a different server has answered at its address.
const OCCUPIED_INTERVAL: Duration = Duration::from_secs(30);
const NOTICE_TIMEOUT: Duration = Duration::from_secs(2);

impl Member {
    /// While this master leads, tells the masters from before a disaster recovery to stop serving. Returns when all
    /// have confirmed, or if there are none.
    pub(crate) async fn retire_former_masters(&self) {
        let mut services = self.watch_service();
        drop(services.wait_for(Option::is_some).await);
        let former = self
            .raft
            .with_state(|machine| machine.state.identity().recovery().map(|recovery| recovery.former_masters.clone()));
        join_all(former.into_iter().flatten().map(|(id, address)| self.retire(id, address)).collect::<Vec<_>>()).await;
    }

    async fn retire(&self, id: u64, address: String) {
        let target = Target::Retirement { master: id };
        loop {
            let mut pause = NOTICE_INTERVAL;
            if self.service().is_some() && !self.master_addresses().contains(&address) {
                match timeout(NOTICE_TIMEOUT, transport::connect(&address, &self.config.token, target)).await {
                    Ok(Ok(_)) => {
                        return tracing::warn!("the master at {address} is from before the recovery, and has retired");
                    }
                    Ok(Err(failure)) if matches!(failure.status, Status::Unauthenticated | Status::Protocol) => {
                        pause = OCCUPIED_INTERVAL
                    }
                    _ => {}
                }
            }
            sleep(pause).await;
        }
    }

    /// Handles a retirement notice, which says that the cluster was recovered without the named master. If the notice
    /// names this master, it stops serving.
    pub(crate) fn on_notice(&self, master: u64) -> Result<(), Failure> {
        if master != self.raft.id() {
            return Err(Failure::new(Status::Protocol, "the notice is for another master"));
        }
        self.is_retired.store(true, Relaxed);
        Ok(())
    }
}
