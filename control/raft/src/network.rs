//! Requests to other members: the [`Transport`], and openraft's network over it.

use std::collections::BTreeMap;
use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use bytes::Bytes;
use futures::future::BoxFuture;
use openraft::errors::{RPCError, ReplicationClosed, StreamingError, Unreachable};
use openraft::impls::BasicNode;
use openraft::network::{RPCOption, RaftNetworkFactory, RaftNetworkV2};
use openraft::raft::{AppendEntriesRequest, AppendError, AppendResult, SnapshotResponse, VoteRequest, VoteResponse};
use openraft::type_config::alias::SnapshotOf;
use parking_lot::Mutex;

use super::config::{
    Config, MESSAGE_BYTES_TARGET, REPLICATION_TIMEOUT, ROUND_TRIP_MAX, ROUND_TRIPS_PER_CALL_MAX, STALL_TIMEOUT,
    VOTE_TIMEOUT,
};
use super::log::EntryId;
use super::message::{Request, Response};
use super::snapshot::SnapshotFile;
use super::storage::record_of;
use super::types::{LogId, StoredMembership, Types, Vote};
use super::{runtime, snapshot_transfer};

/// Longer than the lease. A late answer still shows that the member runs, and keeps the connection of a congested link.
const PING_TIMEOUT: Duration = Duration::from_secs(2);
const PROBE_TIMEOUT: Duration = Duration::from_secs(20);

/// Carries messages between the members of one cluster. It must authenticate them and detect damage.
pub trait Transport: Send + Sync + 'static {
    /// Passes `request` to [`Raft::receive`](crate::Raft::receive) of the member at `address`, and returns its
    /// response.
    ///
    /// The future is polled on the raft thread, and dropped after a timeout. Calls to one address overlap, and must not
    /// wait for each other: a heartbeat is answered at once, an append after an fsync.
    fn call(&self, address: &str, request: Bytes, progress: CallProgress) -> BoxFuture<'static, io::Result<Bytes>>;
}

/// Lets a transport extend the timeout of a call, so that entries and snapshots cross a link of any speed.
#[derive(Clone, Debug, Default)]
pub struct CallProgress(Arc<AtomicBool>);

impl CallProgress {
    /// Reports that more of the request has reached the other member.
    pub fn report(&self) {
        self.0.store(true, Ordering::Relaxed);
    }
}

/// The way to all other members.
#[derive(Clone)]
pub(crate) struct Network {
    transport: Option<Arc<dyn Transport>>,
    /// Addresses are looked up for each call, because openraft keeps its clients when an address changes.
    pub(crate) membership: Arc<Mutex<Arc<StoredMembership>>>,
    /// How long the last ping or probe that each member answered took.
    round_trips: Arc<Mutex<BTreeMap<u64, Duration>>>,
    snapshot_piece_bytes: usize,
}

/// The way to one member.
pub(crate) struct Peer {
    network: Network,
    pub(crate) id: u64,
    /// Used while the network's membership does not have the member.
    first_address: String,
    /// The last entry that this client has delivered.
    delivered: Option<LogId>,
}

impl Network {
    pub(crate) fn new(config: &Config) -> Network {
        let snapshot_piece_bytes = config.snapshot_piece_bytes.clamp(1, MESSAGE_BYTES_TARGET);
        Network {
            transport: config.transport.clone(),
            membership: Arc::default(),
            round_trips: Arc::default(),
            snapshot_piece_bytes,
        }
    }

    pub(crate) fn address_of(&self, id: u64) -> Option<String> {
        self.membership.lock().get_node(&id).map(|node| node.addr.clone())
    }

    /// All members but `own_id`.
    pub(crate) fn peers(&self, own_id: u64) -> Vec<Peer> {
        self.membership.lock().nodes().filter(|(id, _)| **id != own_id).map(|(id, node)| self.peer(*id, node)).collect()
    }

    fn peer(&self, id: u64, node: &BasicNode) -> Peer {
        Peer { network: self.clone(), id, first_address: node.addr.clone(), delivered: None }
    }
}

impl Peer {
    /// Sends a request that is of no use after `timeout`.
    pub(crate) async fn call(&self, request: Request, timeout: Duration) -> io::Result<Response> {
        runtime::timeout(timeout, self.send(request.encode(self.id), CallProgress::default())).await?
    }

    /// Sends a request that the member answers at once. The timeout grows with the last round trip.
    pub(crate) async fn ping(&self, request: Request) -> io::Result<Response> {
        self.measure(request, PING_TIMEOUT + ROUND_TRIPS_PER_CALL_MAX * self.round_trip()).await
    }

    /// As [`Peer::ping`], but waits long enough to learn that the member has become slow. Each call that waits holds a
    /// connection, so probes must be rare.
    pub(crate) async fn probe(&self, request: Request) -> io::Result<Response> {
        let response = self.measure(request, PROBE_TIMEOUT).await;
        if response.is_err() {
            self.network.round_trips.lock().remove(&self.id);
        }
        response
    }

    async fn measure(&self, request: Request, timeout: Duration) -> io::Result<Response> {
        let sent_at = runtime::now();
        let response = self.call(request, timeout).await?;
        self.network.round_trips.lock().insert(self.id, (runtime::now() - sent_at).min(ROUND_TRIP_MAX));
        Ok(response)
    }

    fn round_trip(&self) -> Duration {
        self.network.round_trips.lock().get(&self.id).copied().unwrap_or_default()
    }

    /// Sends entries or a piece of a snapshot, and waits for as long as they make progress. A transport need not
    /// report any, so a large request gets its first timeout once more for each [`MESSAGE_BYTES_TARGET`].
    pub(crate) async fn replicate(&self, request: Request) -> io::Result<Response> {
        let request = request.encode(self.id);
        let progress = CallProgress::default();
        let mut timeout =
            REPLICATION_TIMEOUT * (1 + request.len() / MESSAGE_BYTES_TARGET) as u32 + 2 * self.round_trip();
        let mut sending = std::pin::pin!(self.send(request, progress.clone()));
        loop {
            match runtime::timeout(timeout, &mut sending).await {
                Err(_) if progress.0.swap(false, Ordering::Relaxed) => timeout = STALL_TIMEOUT,
                outcome => return outcome?,
            }
        }
    }

    async fn send(&self, request: Bytes, progress: CallProgress) -> io::Result<Response> {
        let transport =
            self.network.transport.as_ref().ok_or_else(|| io::Error::other("this member has no transport"))?;
        let address = self.network.address_of(self.id).unwrap_or_else(|| self.first_address.clone());
        let response = transport.call(&address, request, progress).await?;
        Response::decode(response).ok_or_else(|| io::Error::other("this release does not know the response"))
    }
}

impl RaftNetworkFactory<Types> for Network {
    type Network = Peer;

    async fn new_client(&mut self, target: u64, node: &BasicNode) -> Peer {
        self.peer(target, node)
    }
}

impl RaftNetworkV2<Types> for Peer {
    type SnapshotData = SnapshotFile;

    async fn append_entries(
        &mut self,
        append: AppendEntriesRequest<Types>,
        _option: RPCOption,
    ) -> Result<AppendResult<Types>, RPCError<Types>> {
        // openraft announces each commit with an empty append, which doubles the messages and delays the next entry.
        // Followers serve no reads, so they can wait for that entry, or for the next tick (ticker.rs).
        if append.entries.is_empty() && self.delivered.is_some() && append.prev_log_id == self.delivered {
            return Ok(Ok(self.delivered));
        }
        self.delivered = None;
        let request = Request::Append {
            vote: (&append.vote).into(),
            previous: append.prev_log_id.as_ref().map(EntryId::from),
            committed: append.leader_commit.as_ref().map(EntryId::from),
            records: append.entries.iter().map(record_of).collect(),
        };
        match self.replicate(request).await {
            Ok(Response::Accepted) => {
                self.delivered = append.entries.last().map(|entry| entry.log_id);
                Ok(Ok(self.delivered.or(append.prev_log_id)))
            }
            Ok(Response::Refused) if let Some(log_id) = append.prev_log_id => {
                Ok(Err(AppendError::Conflict { log_id, hint: None }))
            }
            Ok(Response::HigherVote { vote }) => Ok(Err(AppendError::HigherVote(vote.into()))),
            other => Err(unreachable(other).into()),
        }
    }

    async fn vote(
        &mut self,
        request: VoteRequest<Types>,
        _option: RPCOption,
    ) -> Result<VoteResponse<Types>, RPCError<Types>> {
        let request =
            Request::Vote { vote: (&request.vote).into(), last: request.last_log_id.as_ref().map(EntryId::from) };
        match self.call(request, VOTE_TIMEOUT).await {
            Ok(Response::Vote { is_granted, vote, last }) => {
                Ok(VoteResponse::new(Vote::from(vote), last.map(LogId::from), is_granted))
            }
            other => Err(unreachable(other).into()),
        }
    }

    async fn full_snapshot(
        &mut self,
        vote: Vote,
        snapshot: SnapshotOf<Types, SnapshotFile>,
        cancel: impl Future<Output = ReplicationClosed> + Send + 'static,
        _option: RPCOption,
    ) -> Result<SnapshotResponse<Types>, StreamingError<Types>> {
        let response = tokio::select! {
            biased;
            closed = cancel => return Err(closed.into()),
            response = snapshot_transfer::send(self, (&vote).into(), snapshot, self.network.snapshot_piece_bytes) => response,
        };
        match response {
            Ok(Response::Accepted) => Ok(SnapshotResponse::new(vote)),
            Ok(Response::HigherVote { vote }) => Ok(SnapshotResponse::new(vote.into())),
            other => Err(unreachable(other).into()),
        }
    }
}

/// The error after which openraft backs off and tries again.
fn unreachable(outcome: io::Result<Response>) -> Unreachable<Types> {
    Unreachable::from_string(
        outcome.map_or_else(|error| error.to_string(), |response| format!("it answered {response:?}")),
    )
}
