//! A network that cuts links in one direction or both, and loses, delays, reorders and duplicates messages.

use std::collections::BTreeSet;
use std::io;
use std::sync::Arc;

use bytes::Bytes;
use citius_raft::{CallProgress, Transport};
use futures::StreamExt;
use futures::channel::mpsc;
use futures::future::BoxFuture;

use crate::cluster::Cluster;
use crate::executor::{WORLD, chance, event, sleep_ms};
use crate::master::Log;

/// The sender of the clients' messages. No partition cuts it off, so a leader that was replaced still gets requests.
pub(crate) const CLIENTS: usize = usize::MAX;

/// The present faults of the network.
#[derive(Default)]
pub(crate) struct Network {
    pub(crate) cut: BTreeSet<Link>,
    /// The share of messages that are lost. As many are late, and as many requests arrive twice.
    pub(crate) fault_percent: u64,
}

/// One direction between two hosts.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Link {
    pub(crate) from: usize,
    pub(crate) to: usize,
}

/// The transport of one master. An address is the number of a host.
pub(crate) struct SimulatedTransport {
    pub(crate) cluster: Arc<Cluster>,
    pub(crate) host: usize,
}

impl Transport for SimulatedTransport {
    fn call(&self, address: &str, request: Bytes, _: CallProgress) -> BoxFuture<'static, io::Result<Bytes>> {
        let link = Link { from: self.host, to: address.parse().expect("an address is a number") };
        let response = call(self.cluster.clone(), link, |log| async move { log.receive(request).await });
        Box::pin(async { response.await?.map_err(io::Error::other) })
    }
}

/// Runs `handler` in the master at the end of `link`. If no response arrives, the call either fails or hangs.
pub(crate) async fn call<T, F>(
    cluster: Arc<Cluster>,
    link: Link,
    handler: impl FnOnce(Log) -> F + Clone + Send + 'static,
) -> io::Result<T>
where
    T: Send + 'static,
    F: Future<Output = T> + Send + 'static,
{
    let (sender, mut responses) = mpsc::unbounded();
    let is_duplicated = chance(cluster.network.lock().fault_percent);
    if is_duplicated {
        event("message duplicated", format_args!("to host {}", link.to));
    }
    for (cluster, handler, sender) in
        std::iter::repeat_n((cluster.clone(), handler, sender), 1 + usize::from(is_duplicated))
    {
        // A message outlives its sender, and may reach a later process of its target.
        WORLD.spawn(Box::pin(async move {
            if travel(&cluster, link).await
                && let Some((process, log)) = cluster.master(link.to)
            {
                process.spawn(Box::pin(async move { drop(sender.unbounded_send(handler(log).await)) }));
            }
        }));
    }
    if let Some(response) = responses.next().await
        && travel(&cluster, Link { from: link.to, to: link.from }).await
    {
        return Ok(response);
    }
    if chance(50) { Err(io::ErrorKind::ConnectionReset.into()) } else { std::future::pending().await }
}

/// Waits while a message is on its way, and returns whether it arrives.
async fn travel(cluster: &Cluster, link: Link) -> bool {
    let fault_percent = cluster.network.lock().fault_percent;
    sleep_ms(if chance(fault_percent) { 10..2000 } else { 0..3 }).await;
    !chance(fault_percent) && !cluster.network.lock().cut.contains(&link)
}
