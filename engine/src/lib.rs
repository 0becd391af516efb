//! The data plane of Citius: a worker, its pinned shards, and the memory that they serve from.
//!
//! ```text
//!   clients --> net: acceptor (tokio) --socket--> net: connection --> shard
//!                                                                      |  decisions    |  I/O
//!                                              cache, index (pure) <---+               +---> io, tier, under-store
//!   master <--> agent (tokio) --messages--> shard
//! ```
//! | module | purpose |
//! |---|---|
//! | `worker` | starts and stops a worker |
//! | `host` | the agent without shards, sockets and files, for the simulator |
//! | `executor` | runs the tasks of a shard, on glommio where that can start |
//! | `io_queue` | the I/O of a shard, by io_uring or epoll |
//! | `cache` | what is cached where, and who waits for memory (pure) |
//! | `tier` | block storage: memory and disks |
//! | `index` | index of a shard's blocks, checksums (pure) |
//! | `shard` | the event loop of a shard; reads, writes, fetches and maps blocks |
//! | `spread` | decides how a hot block reaches many hosts (pure) |
//! | `net` | listeners, connections, replies |
//! | `agent` | registration, heartbeats, publishing to under-stores, copies for other workers, draining |
//! | `journal` | durable copies of `async-through` blocks, until they are persisted |
//! | `block_format` | a block in a file, for the journal and the disk tiers |
//! | `warm_restart` | the process that keeps the memory tier over a restart |
//! | `fault` | fault injection for tests |
//! | `inbox` | message queue from other threads to a shard |

mod agent;
mod block_format;
pub mod cache;
mod error;
mod executor;
mod fault;
#[doc(hidden)]
pub mod host;
mod inbox;
pub mod index;
pub mod io_queue;
mod journal;
mod net;
mod shard;
mod spread;
pub mod tier;
mod warm_restart;
mod worker;

pub use error::{Error, Result};
pub use journal::rescue::{RescuedFile, rescue_journals};
pub use warm_restart::{KeeperConfig, KeptMemory};
pub use worker::{CachedFiles, MemoryGrant, Pins, Worker, WorkerConfig};
