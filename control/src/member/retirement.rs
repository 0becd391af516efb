//! Keeps the masters from before a recovery from forming a second cluster over the same workers and under-stores.
//!
//! The leader calls their addresses for as long as they do not answer, more often than a master that starts can be elected. The
//! notice is a hello whose token is derived from the cluster's token and the id of the former master. So only that master obeys
//! it, and a stranger at its address learns no secret. If the notice cannot get through, the heartbeat of any worker that has
//! seen the recovered cluster has the same effect (service/recovery.rs).

use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use citius_wire::{ClientId, Failure, Hello, MASTER_PEER_SHARD, Status, Token};
use futures::future::join_all;
use tokio::time::{sleep, timeout};

use super::{Member, transport};

/// The client id in a notice.
pub(crate) const NOTICE_CLIENT: ClientId = ClientId([2; 16]);
const NOTICE_INTERVAL: Duration = Duration::from_millis(500);
/// The interval while another master or a worker has the address.
const OCCUPIED_INTERVAL: Duration = Duration::from_secs(30);
const NOTICE_TIMEOUT: Duration = Duration::from_secs(2);

impl Member {
    /// Sends notices while this master leads. It returns if all former masters have confirmed, or there are none.
    pub(crate) async fn retire_former_masters(&self) {
        let mut services = self.watch_service();
        drop(services.wait_for(Option::is_some).await);
        let former = self.raft.with_state(|machine| machine.state.recovery().map(|it| it.former_masters.clone()));
        join_all(former.into_iter().flatten().map(|(id, address)| self.retire(id, address)).collect::<Vec<_>>()).await;
    }

    async fn retire(&self, id: u64, address: String) {
        let hello = Hello { token: notice_token(&self.token, id), client: NOTICE_CLIENT, shard: MASTER_PEER_SHARD };
        loop {
            let mut pause = NOTICE_INTERVAL;
            if self.service().is_some() && !self.master_addresses().contains(&address) {
                match timeout(NOTICE_TIMEOUT, transport::greet(&address, &hello)).await {
                    Ok(Err(failure)) if failure.status == Status::Aborted => {
                        return tracing::warn!("the master at {address} is from before the recovery, and has retired");
                    }
                    Ok(Err(failure)) if failure.status == Status::Unauthenticated => pause = OCCUPIED_INTERVAL,
                    _ => {}
                }
            }
            sleep(pause).await;
        }
    }

    /// Takes a notice, and returns the reply.
    pub(crate) fn on_notice(&self, hello: &Hello) -> Failure {
        if !hello.token.matches(&notice_token(&self.token, self.raft.id())) {
            return Failure::new(Status::Unauthenticated, "the notice is for another master");
        }
        self.is_retired.store(true, Relaxed);
        Failure::new(Status::Aborted, "this master has retired")
    }
}

fn notice_token(token: &Token, id: u64) -> Token {
    Token(blake3::derive_key("citius 2026-12-26 retirement of a master", &[&token.0[..], &id.to_le_bytes()].concat()))
}
