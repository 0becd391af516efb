//! The interface between a worker and its standby, which belongs to the control plane.

use citius_wire::{Authenticated, MountId, SnapshotPiece, StandbyPoll, WorkerId};
use futures::future::BoxFuture;
use std::net::IpAddr;
use std::sync::Arc;
use tokio::io::{AsyncRead, AsyncWrite};

/// Answers opens, stats and listings while clients reach no master. The worker polls the leader for it, and passes it
/// the connections for [`Target::Standby`](citius_wire::Target::Standby).
pub trait Standby: Send + Sync {
    /// The next request for the leader.
    fn next_poll(&self, worker: WorkerId) -> StandbyPoll;

    /// Takes the reply to the last poll.
    fn on_piece(&self, piece: SnapshotPiece);

    /// Whether any mount has fallback, as far as the standby knows.
    fn has_mounts(&self) -> bool;

    /// Serves a connection until it ends.
    fn serve(self: Arc<Self>, connection: StandbyConnection) -> BoxFuture<'static, ()>;
}

/// A connection whose handshake is complete.
pub struct StandbyConnection {
    /// The bytes in both directions.
    pub stream: Box<dyn Duplex>,
    /// The client at the other end.
    pub client: Authenticated,
    /// Its address.
    pub address: IpAddr,
    /// Whether the worker is known to have the same store behind a mount as the masters, and can use it.
    pub can_use: Box<dyn Fn(MountId) -> bool + Send + Sync>,
}

/// A stream on tokio.
pub trait Duplex: AsyncRead + AsyncWrite + Unpin + Send {}

impl<S: AsyncRead + AsyncWrite + Unpin + Send> Duplex for S {}
