//! Other workers: this worker reads blocks from them, to publish a file or because it owns the blocks now.
//!
//! There is one connection to each shard that was asked; it stays open as long as possible. This worker signs the
//! capability that it shows to a peer itself, because workers have the master's keys.

use super::rpc::{RpcConnection, stranger, unreachable_if_stranger};
use crate::store::verify_sectors;
use bytes::Bytes;
use citius_wire::{
    Attach, ClientId, Detach, Failure, Handle, Hello, MacKey, Member, Owner, Read, ReadMode, Right, Ring, Staged,
    Status, TRANSFER_BYTES_MAX, Token, WorkerId,
};
use std::collections::HashMap;
use std::ops::Range;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

/// A shard of another worker.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(crate) struct Peer {
    pub(crate) worker: WorkerId,
    pub(crate) address: String,
    pub(crate) shard: u16,
}

impl Peer {
    /// The owner of a block, according to `ring`.
    pub(super) fn of(ring: &Ring, owner: Owner) -> Self {
        Self::at(&ring.members[owner.member], owner.shard)
    }

    /// A shard of a member.
    pub(super) fn at(member: &Member, shard: u16) -> Self {
        Self { worker: member.worker, address: member.data_address.clone(), shard }
    }
}

/// Parameters of the requests to a peer.
pub(super) struct PeerRequest<'a> {
    /// The file, and what the peer shall permit.
    pub(super) right: &'a Right,
    /// The key that signs the capability.
    pub(super) key: MacKey,
    /// How the peer treats bytes that it does not have.
    pub(super) mode: ReadMode,
    /// Time limit for each reply.
    pub(super) timeout: Duration,
}

/// The connections to other workers.
pub(super) struct Peers {
    token: Token,
    worker: WorkerId,
    connections: Mutex<HashMap<Peer, Arc<RpcConnection>>>,
}

impl Peers {
    pub(super) fn new(token: Token, worker: WorkerId) -> Self {
        Self { token, worker, connections: Mutex::default() }
    }

    /// Reads bytes of one block of a file, and verifies their checksums.
    pub(super) async fn read(
        &self,
        peer: &Peer,
        request: &PeerRequest<'_>,
        range: Range<u64>,
    ) -> Result<Bytes, Failure> {
        let (connection, handle) = self.attach(peer, request).await?;
        let read = read_range(&connection, handle, peer, request, range).await;
        // Also after a failure. The connection stays open, and attached files would pile up.
        let detached = connection.call(&Detach { handle }, request.timeout).await;
        read.and_then(|bytes| detached.map(|_| bytes))
    }

    /// Tells the shard that holds a block that the under-store has the block too.
    pub(super) async fn notify_staged(
        &self,
        peer: &Peer,
        request: &PeerRequest<'_>,
        index: u32,
    ) -> Result<(), Failure> {
        let (connection, handle) = self.attach(peer, request).await?;
        connection.call(&Staged { handle, index }, request.timeout).await?;
        connection.call(&Detach { handle }, request.timeout).await?;
        Ok(())
    }

    async fn attach(&self, peer: &Peer, request: &PeerRequest<'_>) -> Result<(Arc<RpcConnection>, Handle), Failure> {
        let connection = self.connection(peer).await?;
        let attach = Attach { capability: request.right.sign(&request.key) };
        let handle = connection.call(&attach, request.timeout).await?.handle;
        Ok((connection, handle))
    }

    async fn connection(&self, peer: &Peer) -> Result<Arc<RpcConnection>, Failure> {
        let known = {
            let mut connections = self.connections.lock().unwrap_or_else(PoisonError::into_inner);
            connections.retain(|_, connection| !connection.is_closed());
            connections.get(peer).map(Arc::clone)
        };
        if let Some(connection) = known {
            return Ok(connection);
        }
        let mut client = [0xff; 16];
        client[..8].copy_from_slice(&self.worker.0.to_le_bytes());
        let hello = Hello { token: self.token.clone(), client: ClientId(client), shard: peer.shard };
        // No lock is held here, so a peer that does not answer blocks no other request. If two connections are opened
        // at once, one of them ends after its first use.
        let connected = RpcConnection::connect(&peer.address, &hello).await;
        let (connection, _) = connected.map_err(|failure| unreachable_if_stranger(&peer.address, failure))?;
        // Another worker would answer that it has no copy, and a file would be taken for lost.
        if connection.worker != peer.worker {
            return Err(stranger(&peer.address, &format!("it is not worker {}", peer.worker)));
        }
        let connection = Arc::new(connection);
        self.connections.lock().unwrap_or_else(PoisonError::into_inner).insert(peer.clone(), Arc::clone(&connection));
        Ok(connection)
    }
}

async fn read_range(
    connection: &RpcConnection,
    handle: Handle,
    peer: &Peer,
    request: &PeerRequest<'_>,
    range: Range<u64>,
) -> Result<Bytes, Failure> {
    let address = &peer.address;
    let mut bytes = Vec::with_capacity((range.end - range.start) as usize);
    let mut offset = range.start;
    while offset < range.end {
        let length = (range.end - offset).min(u64::from(TRANSFER_BYTES_MAX)) as u32;
        let answer =
            connection.call_with_payload(&Read { handle, length, offset, mode: request.mode }, request.timeout).await?;
        let reply = answer.head().read_reply::<Read>()?;
        verify_sectors(&answer.payload, &reply.crcs).map_err(|sector| {
            let words = format!("{address} sent a corrupt sector: number {sector} of {length} bytes at {offset}");
            Failure::new(Status::Corrupt, words)
        })?;
        if reply.offset != offset || answer.payload.len() != length as usize {
            return Err(Failure::new(Status::Protocol, format!("{address} sent another range than requested")));
        }
        bytes.extend_from_slice(&answer.payload);
        offset += u64::from(length);
    }
    Ok(Bytes::from(bytes))
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;
    use citius_wire::{Encoder, Epoch, Welcome};
    use tokio::io::{AsyncReadExt, AsyncWriteExt};

    /// Connects to worker 1 at an address where the hello gets this reply.
    async fn connect(reply: Result<u64, Status>) -> Result<(), Status> {
        let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
        let peer = Peer { worker: WorkerId(1), address: listener.local_addr().unwrap().to_string(), shard: 0 };
        let welcome = |id| Welcome { worker: WorkerId(id), epoch: Epoch(1), shards: 1, release: String::new() };
        let mut frame = Vec::new();
        Encoder::default().reply::<Hello>(
            &mut frame,
            1,
            &reply.map(welcome).map_err(|status| Failure::new(status, "")),
        );
        let serve = async {
            let (mut stream, _) = listener.accept().await.unwrap();
            stream.read_u8().await.unwrap();
            stream.write_all(&frame).await.unwrap();
            stream
        };
        let peers = Peers::new(Token([0; 32]), WorkerId(9));
        tokio::join!(peers.connection(&peer), serve).0.map(drop).map_err(|failure| failure.status)
    }

    #[tokio::test]
    async fn another_worker_at_the_address_of_a_peer_is_unavailable() {
        assert_eq!(connect(Ok(1)).await, Ok(()));
        assert_eq!(connect(Ok(2)).await, Err(Status::Unavailable));
        assert_eq!(connect(Err(Status::Unauthenticated)).await, Err(Status::Unavailable));
    }
}
