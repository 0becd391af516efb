//! A network that cuts links in one direction or both, and loses, delays, reorders and duplicates the messages of the
//! log. `socket.rs` has the connections of clients and workers.

use std::collections::BTreeSet;
use std::ops::Range;
use std::{fmt, io};

use bytes::Bytes;
use citius_raft::{CallProgress, Transport};
use futures::StreamExt;
use futures::channel::mpsc;
use futures::future::BoxFuture;

use crate::cluster::cluster;
use crate::executor::{WORLD, chance, event, sleep_ms};
use crate::master::Log;

/// A place in the network, with the number of its host.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Machine {
    Master(usize),
    Worker(usize),
    Client(usize),
    /// The server of a mount. Its kernel and its programs outlive it.
    Mount(usize),
    Endpoint(usize),
    /// The only master of a second cluster on the same store.
    OtherMaster,
    /// The only worker of that cluster.
    OtherWorker,
    /// It forms the cluster, injects the faults and checks the result.
    Operator,
}

impl Machine {
    pub(crate) fn address(self) -> String {
        format!("{self}:1")
    }

    /// The inverse of [`Machine::address`], for servers.
    pub(crate) fn at(address: &str) -> Machine {
        if let Some(other) =
            [Machine::OtherMaster, Machine::OtherWorker].into_iter().find(|other| other.address() == address)
        {
            return other;
        }
        let number =
            address.split(['-', ':']).nth(1).and_then(|digits| digits.parse().ok()).expect("an address has a number");
        if address.starts_with("master") { Machine::Master(number) } else { Machine::Worker(number) }
    }
}

impl fmt::Display for Machine {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Machine::Master(host) => write!(f, "master-{host}"),
            Machine::Worker(host) => write!(f, "worker-{host}"),
            Machine::Client(host) => write!(f, "client-{host}"),
            Machine::Mount(host) => write!(f, "mount-{host}"),
            Machine::Endpoint(host) => write!(f, "endpoint-{host}"),
            Machine::OtherMaster => f.write_str("other-master"),
            Machine::OtherWorker => f.write_str("other-worker"),
            Machine::Operator => f.write_str("operator"),
        }
    }
}

/// The present faults of the network.
#[derive(Default)]
pub(crate) struct Network {
    pub(crate) cut: BTreeSet<Link>,
    /// The share of messages that are lost. As many are late, and as many requests arrive twice.
    pub(crate) fault_percent: u64,
    /// The time that every message of the log takes, if the masters are starved.
    pub(crate) log_delay_ms: Option<Range<u64>>,
    /// The bytes that connections have delivered.
    pub(crate) bytes_to_masters: u64,
    pub(crate) bytes_from_masters: u64,
}

impl Network {
    pub(crate) fn count_bytes(&mut self, link: Link, bytes: usize) {
        match link {
            Link { to: Machine::Master(_), .. } => self.bytes_to_masters += bytes as u64,
            Link { from: Machine::Master(_), .. } => self.bytes_from_masters += bytes as u64,
            _ => {}
        }
    }
}

/// One direction between two hosts.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Link {
    pub(crate) from: Machine,
    pub(crate) to: Machine,
}

impl Link {
    pub(crate) fn reversed(self) -> Link {
        Link { from: self.to, to: self.from }
    }
}

/// The transport of one master.
pub(crate) struct SimulatedTransport {
    pub(crate) host: usize,
}

impl Transport for SimulatedTransport {
    fn call(&self, address: &str, request: Bytes, _: CallProgress) -> BoxFuture<'static, io::Result<Bytes>> {
        let Machine::Master(to) = Machine::at(address) else { panic!("the log calls {address}") };
        let response = call(Machine::Master(self.host), to, |log| async move { log.receive(request).await });
        Box::pin(async { response.await?.map_err(io::Error::other) })
    }
}

/// Runs `handler` in the master of `host`. If no response arrives, the call either fails or hangs.
pub(crate) async fn call<T, F>(
    from: Machine,
    host: usize,
    handler: impl FnOnce(Log) -> F + Clone + Send + 'static,
) -> io::Result<T>
where
    T: Send + 'static,
    F: Future<Output = T> + Send + 'static,
{
    let link = Link { from, to: Machine::Master(host) };
    let (sender, mut responses) = mpsc::unbounded();
    let is_duplicated = chance(cluster().network.lock().fault_percent);
    if is_duplicated {
        event("message duplicated", format_args!("to {}", link.to));
    }
    for (handler, sender) in std::iter::repeat_n((handler, sender), 1 + usize::from(is_duplicated)) {
        // A message outlives its sender, and may reach a later process of its target.
        WORLD.spawn(Box::pin(async move {
            if travel(link).await
                && let Some((process, log)) = cluster().master(host)
            {
                process.spawn(Box::pin(async move { drop(sender.unbounded_send(handler(log).await)) }));
            }
        }));
    }
    if let Some(response) = responses.next().await
        && travel(link.reversed()).await
    {
        return Ok(response);
    }
    if chance(50) { Err(io::ErrorKind::ConnectionReset.into()) } else { std::future::pending().await }
}

/// Waits while a message is on its way, and returns whether it arrives.
async fn travel(link: Link) -> bool {
    let fault_percent = cluster().network.lock().fault_percent;
    let usual_ms = cluster().network.lock().log_delay_ms.clone().unwrap_or(0..3);
    sleep_ms(if chance(fault_percent) { 10..2000 } else { usual_ms }).await;
    !chance(fault_percent) && !cluster().network.lock().cut.contains(&link)
}
