//! The agent's client for the metadata RPC of the masters. It follows the leader.

use crate::agent::rpc::{RpcConnection, unreachable_if_stranger};
use citius_wire::{
    Batch, ClientId, ClusterId, Failure, FileKey, Hello, KnownMasters, LEADER_PROBE_INTERVAL, LeaderHint, Operation,
    Outcome, Request, Serial, Status, Token, WorkersOperation, WorkersOutcome,
};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;
use tokio::sync::{Mutex, watch};
use tokio::time::{Instant, sleep, timeout};

/// Time limit for one request. After that the connection counts as broken.
const CALL_TIMEOUT: Duration = Duration::from_secs(30);
/// Delay before the first retry; each further one doubles it, up to [`RETRY_BACKOFF_MAX`].
const RETRY_BACKOFF_MIN: Duration = Duration::from_millis(20);
const RETRY_BACKOFF_MAX: Duration = Duration::from_millis(250);

/// The connection of a worker to its master.
pub(crate) struct MasterClient {
    address: String,
    hello: Hello,
    serial: AtomicU64,
    masters: Mutex<Masters>,
    /// The cluster that the leader has named, sent anew for each connection. `None` with a leader of an earlier release.
    pub(crate) named_cluster: watch::Sender<Option<ClusterId>>,
}

struct Masters {
    known: KnownMasters,
    leader: Option<Arc<Leader>>,
}

/// A connection that was made while its master led.
struct Leader {
    address: String,
    /// The payload of its welcome, which tells one master with two names from two masters.
    hint: Vec<u8>,
    connection: RpcConnection,
}

impl MasterClient {
    /// Creates a client. It connects with the first request, and only to `cluster` if there is one.
    pub(crate) fn new(address: String, cluster: Option<ClusterId>, token: Token, client: ClientId) -> Self {
        let hello = Hello { token, client, shard: 0 };
        let masters = Mutex::new(Masters { known: KnownMasters::new(&address).of_cluster(cluster), leader: None });
        Self { address, hello, serial: AtomicU64::new(1), masters, named_cluster: watch::Sender::new(None) }
    }

    /// The configured addresses of masters.
    pub(crate) fn address(&self) -> &str {
        &self.address
    }

    /// Sends one request, and connects first if necessary.
    pub(crate) async fn call<R: Request>(&self, request: &R) -> Result<R::Reply, Failure> {
        let leader = {
            let mut masters = self.masters.lock().await;
            match masters.leader.clone().filter(|leader| !leader.connection.is_closed()) {
                Some(leader) => leader,
                None => {
                    let found = self.find_leader(&mut masters.known, Vec::new()).await?;
                    self.named_cluster.send_replace(LeaderHint::decode(&found.hint).cluster);
                    Arc::clone(masters.leader.insert(found))
                }
            }
        };
        tokio::select! {
            reply = leader.connection.call(request, CALL_TIMEOUT) => reply,
            () = Box::pin(self.wait_until_replaced(&leader)) => {
                Err(Failure::new(Status::NotLeader, format!("{} no longer leads", leader.address)))
            }
        }
    }

    /// Asks each master once, except those in `tried`.
    async fn find_leader(&self, known: &mut KnownMasters, mut tried: Vec<String>) -> Result<Arc<Leader>, Failure> {
        let mut failure = Failure::new(Status::Unavailable, "no master answers");
        while let Some(address) = known.next(&tried) {
            tried.push(address.clone());
            known.demote(&address);
            let allowed = if known.addresses().len() > 1 { LEADER_PROBE_INTERVAL } else { CALL_TIMEOUT };
            let Ok(connected) = timeout(allowed, RpcConnection::connect(&address, &self.hello)).await else { continue };
            let connected = match connected {
                Err(failure) if known.is_admitted() => Err(unreachable_if_stranger(&address, failure)),
                connected => connected,
            };
            match connected.and_then(|(connection, hint)| known.learn(&address, &hint).map(|()| (connection, hint))) {
                Ok((connection, hint)) => return Ok(Arc::new(Leader { address, hint, connection })),
                Err(latest) if failure.status == Status::Unavailable || latest.status == Status::NotLeader => {
                    failure = latest
                }
                Err(_) => {}
            }
        }
        Err(failure)
    }

    /// A leader that has lost its power or its network closes no connection. Its successor would take this worker for dead
    /// long before a call times out.
    async fn wait_until_replaced(&self, silent: &Arc<Leader>) {
        loop {
            sleep(LEADER_PROBE_INTERVAL).await;
            // Searches with a copy, so that other calls to a leader that is only slow do not wait.
            let mut known = self.masters.lock().await.known.clone();
            if let Ok(other) = self.find_leader(&mut known, vec![silent.address.clone()]).await
                && other.hint != silent.hint
            {
                self.named_cluster.send_replace(LeaderHint::decode(&other.hint).cluster);
                *self.masters.lock().await = Masters { known, leader: Some(other) };
                return;
            }
        }
    }

    /// Executes an operation. Retries with the same serial number until `timeout` has passed, if the master cannot be
    /// reached. The master answers a repeated serial with its first result, so the operation is executed only once.
    pub(crate) async fn operate(&self, operation: Operation, timeout: Duration) -> Result<Outcome, Failure> {
        let batch = Batch { first: Serial(self.serial.fetch_add(1, Ordering::Relaxed)), operations: vec![operation] };
        let deadline = Instant::now() + timeout;
        let mut backoff = RETRY_BACKOFF_MIN;
        loop {
            let failure = match self.call(&batch).await {
                Ok(mut reply) if reply.results.len() == 1 => match reply.results.remove(0) {
                    Ok(outcome) => return Ok(outcome),
                    Err(failure) => failure,
                },
                Ok(reply) => Failure::new(
                    Status::Protocol,
                    format!("the master returned {} results for one operation", reply.results.len()),
                ),
                Err(failure) => failure,
            };
            if !is_transient(&failure) || Instant::now() + backoff > deadline {
                return Err(failure);
            }
            sleep(backoff).await;
            backoff = (backoff * 2).min(RETRY_BACKOFF_MAX);
        }
    }

    /// As [`MasterClient::operate`], for an operation on workers.
    pub(crate) async fn operate_workers(
        &self,
        operation: WorkersOperation,
        timeout: Duration,
    ) -> Result<WorkersOutcome, Failure> {
        match self.operate(Operation::Workers(Box::new(operation)), timeout).await? {
            Outcome::Workers(outcome) => Ok(*outcome),
            _ => Err(unexpected_workers_outcome()),
        }
    }

    /// As [`MasterClient::operate`], for operations on a file being written whose outcome is [`Outcome::Done`].
    pub(crate) async fn report(&self, operation: Operation, file: FileKey, timeout: Duration) -> Result<(), Failure> {
        match self.operate(operation, timeout).await? {
            Outcome::Done => Ok(()),
            other => Err(unexpected_outcome(&other, file)),
        }
    }
}

/// Whether a failure leaves an operation undecided: no leader has answered, or it asked for a retry.
pub(crate) fn is_transient(failure: &Failure) -> bool {
    failure.status.is_retryable() || failure.status == Status::TimedOut
}

/// The failure for an outcome that does not fit its operation.
pub(crate) fn unexpected_outcome(outcome: &Outcome, file: FileKey) -> Failure {
    Failure::new(Status::Protocol, format!("unexpected reply of the master about file {file}: {outcome:?}"))
}

/// The failure for an outcome that does not fit its operation on workers.
pub(crate) fn unexpected_workers_outcome() -> Failure {
    Failure::new(Status::Protocol, "unexpected reply of the master to an operation on workers")
}
