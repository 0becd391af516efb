//! Unmaps blocks when their worker needs the memory.
//!
//! A mapped block counts against the memory of its worker, so a program that has read much and is idle now must not keep its
//! mappings. One thread for each local worker waits for the list of blocks that the worker wants back.

use crate::client::ClientInner;
use crate::connection::Fault;
use crate::peer::Peer;
use citius_wire::Recall;
use parking_lot::Mutex;
use rustix::event::{PollFd, PollFlags, Timespec, poll};
use std::collections::{HashMap, HashSet};
use std::sync::{Arc, Weak};
use std::time::Instant;

/// How often recalled blocks are looked at while one of them is in use.
const BUSY_INTERVAL: Timespec = Timespec { tv_sec: 0, tv_nsec: 10_000_000 };
/// Otherwise: a recalled block may have been mapped again, or the client dropped.
const IDLE_INTERVAL: Timespec = Timespec { tv_sec: 1, tv_nsec: 0 };

/// The sockets of the workers that a thread listens to.
#[derive(Default)]
pub(crate) struct RecallListeners(Mutex<HashSet<String>>);

impl ClientInner {
    /// Makes sure that a thread listens to the worker of `peer`. Call it after mapping one of its blocks.
    pub(crate) fn listen_for_recalls(self: &Arc<Self>, peer: Arc<Peer>) {
        let name = peer.name().to_owned();
        if !self.recall_listeners.0.lock().insert(name.clone()) {
            return;
        }
        let client = Arc::downgrade(self);
        let run = move || {
            let ended = listen(&client, &peer);
            let Some(client) = client.upgrade() else { return };
            client.recall_listeners.0.lock().remove(peer.name());
            if matches!(ended, Err(Fault::Broken(_))) {
                // The worker has ended, and nobody would recall its blocks any more.
                client.blocks.unmap_idle(&client.stats);
            }
        };
        if std::thread::Builder::new().name("citius-recall".into()).spawn(run).is_err() {
            self.recall_listeners.0.lock().remove(&name);
        }
    }
}

/// Runs until the client is dropped or the connection fails.
fn listen(weak: &Weak<ClientInner>, peer: &Arc<Peer>) -> Result<(), Fault> {
    let Some(client) = weak.upgrade() else { return Ok(()) };
    let mut connection = peer.connect(&client.dialer, client.deadline())?;
    connection.queue(&Recall { seen: 0 });
    connection.flush(client.deadline())?;
    drop(client);
    // When each memfd was first recalled.
    let mut recalled = HashMap::new();
    let mut interval = IDLE_INTERVAL;
    loop {
        let has_reply =
            poll(&mut [PollFd::from_borrowed_fd(connection.socket(), PollFlags::IN)], Some(&interval)) == Ok(1);
        let Some(client) = weak.upgrade() else { return Ok(()) };
        if has_reply {
            connection.receive(0, client.deadline())?;
            let reply = connection.reply::<Recall>()?;
            let since = |inode| recalled.get(&inode).copied().unwrap_or_else(Instant::now);
            recalled = reply.inodes.into_iter().map(|inode| (inode, since(inode))).collect();
            connection.queue(&Recall { seen: reply.version });
            connection.flush(client.deadline())?;
        }
        let is_done = recalled.is_empty() || client.blocks.unmap_recalled(&recalled, &client.stats);
        interval = if is_done { IDLE_INTERVAL } else { BUSY_INTERVAL };
    }
}
