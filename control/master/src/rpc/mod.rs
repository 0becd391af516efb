//! The metadata RPC: frames of citius-wire over TCP.
//!
//! ```text
//!  acceptor ──round robin──▶ RPC threads, one single-threaded runtime each
//!                              │ one task per connection: read, answer from memory, one write
//!                              └─ deferred requests ──▶ the master's runtime ──reply frames──▶ back to the connection
//! ```
//! A `stat` that can be answered from memory is answered on the thread that read it: no task, no hop, one short read
//! lock. Requests that wait for an under-store or the log are deferred to the master's runtime, and answered in any
//! order. Only small batches of local creates wait for the log on the RPC thread's own runtime.
//!
//! Limits: authenticated connections, and separately unauthenticated ones, so that clients without a token cannot lock
//! others out; bytes of unsent replies per connection; deferred requests per connection; idle time.

mod connection;
mod deferred;
mod follower;
mod refusals;
mod server;
mod sign_in;
mod slow;

pub(crate) use connection::{new_buffer, serve, serve_requests};
pub(crate) use refusals::Refusals;
pub use server::Stream;
pub(crate) use server::{HelloSlot, RpcCounters, RpcServer, Serving, Shared};

use std::time::Duration;

/// How long a peer may take for its handshake.
pub(crate) const HELLO_TIMEOUT: Duration = Duration::from_secs(5);
/// How long one write of replies to a peer may take.
pub(crate) const WRITE_TIMEOUT: Duration = Duration::from_secs(30);
/// Bytes per read of a busy connection.
pub(crate) const READ_BYTES: usize = 64 << 10;
/// Replies are written once they reach this size, even if more requests can be answered.
pub(crate) const REPLY_BYTES_TARGET: usize = 256 << 10;
/// Deferred requests per connection. At the limit, nothing more is read from the connection.
pub(crate) const DEFERRED_REQUESTS_MAX: usize = 64;
/// Queued frames of deferred replies per connection. This bound makes a listing wait for a slow reader.
pub(crate) const REPLY_FRAMES_QUEUED_MAX: usize = 4;
/// Largest number of RPC threads.
pub(crate) const THREADS_MAX: usize = 4;
