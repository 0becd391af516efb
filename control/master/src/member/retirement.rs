//! Keeps the masters from before a recovery from forming a second cluster over the same workers and under-stores.
//!
//! The leader keeps sending a retirement notice to each former master until it answers, often enough to reach one that
//! restarts before it can be elected. The notice is a handshake whose target names the former master. So only that
//! master obeys it, and a stranger at its address can neither learn a secret nor confirm it. If the notice cannot get
//! through, the heartbeat of any worker that has seen the recovered cluster has the same effect (cluster/recovery.rs).

use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use citius_wire::{Failure, Status, Target};
use futures::future::join_all;
use tokio::time::{sleep, timeout};

use super::{Member, transport};

const NOTICE_INTERVAL: Duration = Duration::from_millis(500);
/// The interval between retirement notices (orders to stop serving) to a former master, while some other server is
/// listening at its address.
const OCCUPIED_INTERVAL: Duration = Duration::from_secs(30);
const NOTICE_TIMEOUT: Duration = Duration::from_secs(2);

impl Member {
    /// While this master leads, tells the masters from before a disaster recovery to stop serving. Returns when all
    /// have confirmed, or if there are none.
    pub(crate) async fn retire_former_masters(&self) {
        let mut services = self.watch_service();
        drop(services.wait_for(Option::is_some).await);
        let former =
            self.raft.with_state(|machine| machine.state.recovery().map(|recovery| recovery.former_masters.clone()));
        join_all(former.into_iter().flatten().map(|(id, address)| self.retire(id, address)).collect::<Vec<_>>()).await;
    }

    async fn retire(&self, id: u64, address: String) {
        let target = Target::Retirement { master: id };
        loop {
            let mut pause = NOTICE_INTERVAL;
            if self.service().is_some() && !self.master_addresses().contains(&address) {
                match timeout(NOTICE_TIMEOUT, transport::connect(&address, &self.token, target)).await {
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
