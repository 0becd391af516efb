//! Unmaps blocks when their worker needs the memory.
//!
//! A mapped block counts against the memory of its worker, so a program that has read much and is idle now must not
//! keep its mappings. One task for each local worker waits for the list of blocks that the worker wants back.

use crate::client::ClientInner;
use citius_rpc::{Deadline, Fault, Peer};
use citius_wire::Recall;
use std::collections::HashMap;
use std::sync::{Arc, Weak};
use std::time::{Duration, Instant};

/// How often recalled blocks are looked at while one of them is in use.
const BUSY_INTERVAL: Duration = Duration::from_millis(10);
/// Otherwise: a recalled block may have been mapped again, or the client dropped.
const IDLE_INTERVAL: Duration = Duration::from_secs(1);

impl ClientInner {
    /// Makes sure that a task listens to the worker of `peer`. Call it after mapping one of its blocks.
    pub(super) fn listen_for_recalls(self: &Arc<Self>, peer: Arc<Peer>) {
        let name = peer.name().to_owned();
        if !self.recall_listeners.lock().insert(name.clone()) {
            return;
        }
        let client = Arc::downgrade(self);
        let deadline = self.deadline();
        let run = async move {
            let ended = listen(&client, &peer, deadline).await;
            let Some(client) = client.upgrade() else { return };
            client.recall_listeners.lock().remove(peer.name());
            if matches!(ended, Err(Fault::Broken(_))) {
                // The worker has ended, and nobody would recall its blocks any more.
                client.blocks.unmap_idle(&client.stats);
            }
        };
        if self.config.runtime.spawn(Box::pin(run)).is_err() {
            self.recall_listeners.lock().remove(&name);
        }
    }
}

/// Runs until the client is dropped or the connection fails.
async fn listen(weak: &Weak<ClientInner>, peer: &Peer, deadline: Deadline) -> Result<(), Fault> {
    let mut channel = peer.connect(deadline).await?;
    channel.queue(&Recall { seen: 0 });
    // When each memfd was first recalled.
    let mut recalled = HashMap::new();
    let mut interval = IDLE_INTERVAL;
    loop {
        deadline.renewed().limit(channel.flush()).await?;
        let received = deadline.renewed().at_most(interval).timeout(channel.receive(0)).await;
        let Some(client) = weak.upgrade() else { return Ok(()) };
        if received.transpose()?.is_some() {
            let reply = channel.reply::<Recall>()?;
            let since = |inode| recalled.get(&inode).copied().unwrap_or_else(Instant::now);
            recalled = reply.inodes.into_iter().map(|inode| (inode, since(inode))).collect();
            channel.queue(&Recall { seen: reply.version });
        }
        let is_done = recalled.is_empty() || client.blocks.unmap_recalled(&recalled, &client.stats);
        interval = if is_done { IDLE_INTERVAL } else { BUSY_INTERVAL };
    }
}
