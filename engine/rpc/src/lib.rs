//! Calls to masters and workers, for clients and for the servers themselves.
//!
//! ```text
//! Masters ──► Peer ──checkout──► Channel ─┐
//! Peers   ──► Peer ──checkout──► Channel ─┼─► Connection ──► Socket ──► Runtime: System │ Tokio │ a simulator
//!  servers     pool               one caller's requests      one socket
//! ```
//!
//! A call is a future, and dropping it cancels the call. A connection has no background task: a caller that waits for a
//! reply reads the socket. Clock, sockets and randomness come from a [`Runtime`], so nothing else here does I/O.
//!
//! - `runtime` defines the interface to the clock, sockets and background tasks.
//! - `system` implements that interface for client programs, and has [`block_on`]. `tokio` implements it for servers.
//! - `spin` busy-polls for a moment before a thread sleeps.
//! - `deadline` has time limits, and the backoff between attempts.
//! - `connection` sends queued frames on one socket, and dispatches the replies to their channels.
//! - `channel` sends the requests of one caller, and receives their replies.
//! - `handles` tracks the file handles of a connection, and `checksum` computes and verifies the checksums of sectors.
//! - `dialer` opens connections, and `peer` pools them.
//! - `tls` encrypts the connections that leave the machine.
//! - `masters` finds and follows the leader.
//! - `batching` combines concurrent changes into one request to the master.
//! - `standby` is the interface between a worker and the part that answers its clients when masters do not.
//! - `waits` divides the time of a call among the master, workers and under-stores.
//! - `fault` defines the errors of requests.

mod batching;
mod channel;
mod checksum;
mod connection;
mod deadline;
mod dialer;
mod fault;
mod handles;
mod masters;
mod peer;
mod runtime;
mod spin;
#[cfg(feature = "tokio")]
mod standby;
mod system;
#[cfg(test)]
mod tests;
mod tls;
#[cfg(feature = "tokio")]
mod tokio;
mod waits;

#[cfg(feature = "tokio")]
pub use self::tokio::{Tokio, end_runtime};
pub use batching::SharedCall;
pub use channel::Channel;
pub use checksum::{SectorCrcs, sector_crcs, verify_sectors};
pub use deadline::{Backoff, Deadline};
pub use dialer::Dialer;
pub use fault::{Fault, round_to_ms};
pub use masters::Masters;
pub use peer::{Checkout, Peer, Peers, TRANSIENT_CONNECTION, Usage};
pub use runtime::{Address, Runtime, Socket, race, yield_now};
#[cfg(feature = "tokio")]
pub use standby::{Duplex, Standby, StandbyConnection};
pub use system::{
    STOP_CHECK_INTERVAL, System, Watched, block_on, block_on_until, installed_memory, memory_budget, process_id,
    unblock, usable_memory,
};
pub use tls::{Route, Stream, TlsMode, TlsSession, crypto_provider, install_crypto_provider};
pub use waits::{Server, Spent, measure, note_store_wait, waiting_for};

/// Makes an `async fn` return a boxed future, at the cost of one allocation for each call.
///
/// A plain `async fn` becomes part of each future that awaits it, and every crate that awaits it compiles it again,
/// with that crate's optimisation level. Use `#[boxed]` on a large function that many futures or other crates await.
pub use async_recursion::async_recursion as boxed;
