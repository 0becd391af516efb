//! Other workers: this worker reads blocks from them, to publish a file or to cache them.
//!
//! There is one connection to each shard that was asked. This worker signs the
//! capability that it shows to a peer itself, because workers have the master's keys.

use crate::shard::SharedCache;
use bytes::Bytes;
use citius_rpc::{Address, Channel, Checkout, Deadline, Dialer, Fault, Runtime, Tokio, Usage};
use citius_wire::{
    Attach, Attached, Claims, ClientId, CountersRequest, Detach, Failure, FindSource, FoundSource, Handle, MacKey,
    Member, Place, Read, ReadMode, Request, ShardAddress, TRANSFER_BYTES_MAX, Token, WorkerId,
};
use parking_lot::Mutex;
use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::{sleep, timeout};

/// How often idle connections are closed. Nothing else ends those to workers that have left.
const CLEANUP_INTERVAL: Duration = Duration::from_secs(600);
const PING_INTERVAL: Duration = Duration::from_secs(1);
/// The reply queues behind the bytes of reads. On full links of 100 Mbit/s, 2 s were too short now and then.
const PING_TIMEOUT: Duration = Duration::from_secs(4);

/// The shard of a member that would hold a block.
pub(super) fn shard_for(member: &Member, place: Place, index: u32) -> ShardAddress {
    ShardAddress { worker: member.worker, address: member.data_address.clone(), shard: member.shard_of(place, index) }
}

/// Parameters of the requests to a peer.
pub(super) struct PeerRequest<'a> {
    /// The file, and what the peer shall permit.
    pub(super) claims: &'a Claims,
    /// The key that signs the capability.
    pub(super) key: MacKey,
    /// How the peer treats bytes that it does not have.
    pub(super) mode: ReadMode,
    /// Time limit for each reply.
    pub(super) timeout: Duration,
}

impl PeerRequest<'_> {
    fn deadline(&self) -> Deadline {
        Deadline::on(&Tokio, self.timeout)
    }
}

/// The connections to other workers.
pub(super) struct Peers {
    shards: citius_rpc::Peers,
    next_cleanup: Mutex<Deadline>,
}

impl Peers {
    /// `token` is the cluster's, although the client token would be admitted: any client could answer that one as a
    /// worker.
    pub(super) fn new(network: &'static dyn Runtime, token: Token, worker: WorkerId, zone: String) -> Self {
        let dialer = Dialer::new(network, token, ClientId::of_peer(worker));
        dialer.zone.get_or_init(|| zone);
        Self {
            next_cleanup: Mutex::new(Deadline::on(&Tokio, CLEANUP_INTERVAL)),
            shards: citius_rpc::Peers::new(Arc::new(dialer)),
        }
    }

    /// Reads bytes of one block of a file, and verifies their checksums. Tells `cache` which erasures they have missed.
    pub(super) async fn read(
        &self,
        cache: &Arc<SharedCache>,
        peer: &ShardAddress,
        request: &PeerRequest<'_>,
        range: Range<u64>,
    ) -> Result<Bytes, Failure> {
        let (mut channel, Attached { handle, erased_until }) = Box::pin(self.attach(peer, request)).await?;
        let read = read_range(&mut channel, handle, request, range.clone()).await;
        detach(channel, handle, request, read)
            .await
            .inspect(|_| cache.note_copied(request.claims, range.start, erased_until))
    }

    /// Attaches the file, and sends the peer one message about it.
    pub(super) async fn call_on_file<R: Request>(
        &self,
        peer: &ShardAddress,
        request: &PeerRequest<'_>,
        message: impl FnOnce(Handle) -> R,
    ) -> Result<(), Failure> {
        let (mut channel, Attached { handle, .. }) = Box::pin(self.attach(peer, request)).await?;
        let called = request.deadline().limit(channel.call(&message(handle))).await.map(drop);
        detach(channel, handle, request, called).await
    }

    /// The outer error says that the peer has not answered. It may wait for its under-store, so there is no time limit.
    pub(super) async fn find_source(
        &self,
        peer: &ShardAddress,
        request: &FindSource,
    ) -> Result<Result<FoundSource, Failure>, Failure> {
        Ok(self.call_first(peer, request, Deadline::on(&Tokio, Duration::MAX)).await?.1)
    }

    /// Returns when a peer has not answered a request that it need not wait for. So a peer that hangs is told from one
    /// that waits for an under-store, or for another worker.
    pub(super) async fn until_silent(&self, peer: &ShardAddress) {
        loop {
            sleep(PING_INTERVAL).await;
            // The outer limit includes the time to connect.
            let ping = self.call_first(peer, &CountersRequest {}, Deadline::on(&Tokio, PING_TIMEOUT));
            if !matches!(timeout(PING_TIMEOUT, ping).await, Ok(Ok(_))) {
                return;
            }
        }
    }

    /// The handle is not shared with other requests, whose rights to the same file may differ.
    async fn attach(&self, peer: &ShardAddress, request: &PeerRequest<'_>) -> Result<(Checkout, Attached), Failure> {
        let attach = Attach { capability: request.claims.sign(&request.key).into() };
        let (channel, attached) = self.call_first(peer, &attach, request.deadline()).await?;
        Ok((channel, attached?))
    }

    /// Takes a channel, and returns it with the answer to its first request.
    async fn call_first<R: Request + Sync>(
        &self,
        peer: &ShardAddress,
        request: &R,
        deadline: Deadline,
    ) -> Result<(Checkout, Result<R::Reply, Failure>), Failure> {
        loop {
            let mut channel = self.checkout(peer).await?;
            match deadline.limit(channel.call(request)).await {
                Ok(reply) => return Ok((channel, Ok(reply))),
                Err(Fault::Failed(failure)) => return Ok((channel, Err(failure))),
                // It may have ended long ago: nobody reads an idle connection.
                Err(Fault::Broken(_)) if channel.was_idle() && deadline.remaining().is_some() => {}
                Err(fault) => return Err(fault.into_failure(&peer.address)),
            }
        }
    }

    /// Fails if another worker answers at the address. That would have no copy, and a file would be taken for lost.
    async fn checkout(&self, peer: &ShardAddress) -> Result<Checkout, Failure> {
        let shard = self.shards.shard(Address::Tcp(peer.address.clone()), peer.worker, peer.shard);
        {
            let mut next_cleanup = self.next_cleanup.lock();
            if next_cleanup.remaining().is_none() {
                *next_cleanup = next_cleanup.renewed();
                self.shards.remove_unused();
            }
        }
        // The dialer limits the time to connect.
        let no_limit = Deadline::on(&Tokio, Duration::MAX);
        shard.checkout(Usage::Bulk, no_limit).await.map_err(|fault| fault.into_unreachable(&peer.address))
    }
}

/// Returns `result` once the handle is detached, also after a refusal: the connection stays open, and handles would
/// pile up.
async fn detach<T>(
    mut channel: Checkout,
    handle: Handle,
    request: &PeerRequest<'_>,
    mut result: Result<T, Fault>,
) -> Result<T, Failure> {
    if result.as_ref().err().is_none_or(Fault::is_answer) {
        let detached = request.deadline().limit(channel.call(&Detach { handle })).await;
        result = result.and_then(|result| detached.map(|_| result));
    }
    result.map_err(|fault| fault.into_failure(channel.peer().name()))
}

async fn read_range(
    channel: &mut Channel,
    handle: Handle,
    request: &PeerRequest<'_>,
    range: Range<u64>,
) -> Result<Bytes, Fault> {
    let mut bytes = vec![0; (range.end - range.start) as usize];
    let mut offset = range.start;
    for piece in bytes.chunks_mut(TRANSFER_BYTES_MAX as usize) {
        let end = offset + piece.len() as u64;
        let read = async {
            channel.queue(&Read { handle, length: piece.len() as u32, offset, mode: request.mode });
            channel.flush().await?;
            channel.receive(piece.len()).await?;
            channel.read_sectors(offset..end, 0, piece).await
        };
        request.deadline().limit(read).await?;
        offset = end;
    }
    Ok(Bytes::from(bytes))
}
