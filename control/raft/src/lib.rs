//! The replicated log. Every state change goes through it, and the master keeps no other state on disk.
//!
//! ```text
//!  callers (any runtime)          the raft thread (one tokio runtime)              flusher thread
//!  ---------------------          -----------------------------------              --------------
//!  propose() --bounded queue-->  proposer: many commands, one entry
//!                                   | openraft: term, index, quorum
//!                                   v
//!                                LogStorage -> LogStore (WalLog) ------write, fsync, mark---> disk
//!                                   ^--------------- entry is durable ------------------------'
//!                                   | openraft: committed
//!                                   v
//!  with_state() <--RwLock------  Applier: Machine::apply, one reply a command
//!  reply        <-------------------'
//! ```
//!
//! Invariants:
//! - A reply is sent only after the command's entry is on the disks of a majority and applied, so a caller that has its
//!   reply reads its own write through [`Raft::with_state`].
//! - The [`Machine`] gets time and position only from the log ([`Position`]); applying the same log twice gives the
//!   same state.
//! - The first I/O error stops the log: nothing is acknowledged after it, and every later call returns
//!   [`Error::Failed`]. An entry in flight at that moment may or may not survive.
//! - A committed command that the machine does not understand stops the log in the same way. The command is not
//!   skipped, its caller gets no reply, and no snapshot is taken.
//! - Acknowledged entries never vanish silently: a high-water mark beside the log is written after each fsync and
//!   before the acknowledgement, and compared with the log before the log is opened.
//! - A snapshot is written to a temporary file, synced and renamed. The log is purged up to a snapshot only once that
//!   snapshot is durable.
//!
//! Between members: network.rs sends the requests of message.rs, and receiver.rs answers them. election.rs decides on
//! heartbeats, campaigns and the read lease, and ticker.rs carries that out. members.rs adds and removes members, and
//! snapshot_transfer.rs brings them up to date. lag.rs tells which of them are behind. offline.rs continues from a
//! backup or from one surviving member. No other crate uses openraft.
//!
//! The directory:
//! ```text
//! log/r-*.wal    the records (wal/), and a LOCK
//! mark           how far the log was acknowledged (wal/high_water_mark.rs)
//! member         the id of a member that joined (stores.rs)
//! snapshots/     at most one snapshot, and a temporary file while one is written (snapshot.rs)
//! ```

mod applier;
mod batch;
mod clock;
mod config;
mod directory;
mod election;
mod error;
mod first_error;
mod handle;
mod instant;
mod lag;
mod log;
mod machine;
mod members;
mod membership;
mod message;
mod network;
mod node;
pub mod offline;
pub mod private;
mod proposer;
mod receiver;
mod runtime;
mod snapshot;
mod snapshot_scheduler;
mod snapshot_transfer;
mod startup;
mod storage;
mod stores;
mod ticker;
mod types;
mod wal;

#[doc(hidden)]
pub mod bench;

/// The scheduler and the stores under a member. A simulator provides its own, and calls [`Raft::start`].
pub mod host {
    pub use crate::config::FOUNDER_ID;
    pub use crate::directory::{Directory, File};
    pub use crate::log::{Bounds, DoneCallback, EntryId, LogStats, LogStore, Record, StoredVote, index_after};
    pub use crate::runtime::{Scheduler, Timeout, set_scheduler, sleep, timeout, unblock};
    pub use crate::stores::Stores;
}

pub use config::{Config, MESSAGE_BYTES_MAX};
pub use error::{Error, STOPPED_LOG_ADVICE};
pub use handle::{Metrics, Raft};
pub use machine::{Machine, Position, SnapshotWriter};
pub use members::Member;
pub use network::{CallProgress, Transport};

/// The result of every fallible call of this module.
pub type Result<T> = std::result::Result<T, Error>;
