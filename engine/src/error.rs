//! Errors that keep a worker from starting. Clients get a [`Failure`] instead.

use citius_wire::{Failure, Status};
use std::io;
use std::path::PathBuf;

/// An error of a worker, with the next step for the operator.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum Error {
    /// The listener cannot be bound.
    #[error(
        "cannot listen on {address}: {source}. If the port is in use, choose another one with --data-listen, or 0 for \
         any free port"
    )]
    Listen {
        /// `HOST:PORT` as configured.
        address: String,
        /// The error of the system.
        source: io::Error,
    },
    /// The Unix socket cannot be created.
    #[error("cannot create the Unix socket {path}: {source}", path = path.display())]
    Socket {
        /// Path of the socket.
        path: PathBuf,
        /// The error of the system.
        source: io::Error,
    },
    /// The folder of the journal cannot be created or read.
    #[error("cannot open the journal {path}: {source}. Choose its folder with --journal", path = path.display())]
    Journal {
        /// Path of the folder.
        path: PathBuf,
        /// The error of the system.
        source: io::Error,
    },
    /// The executor or the I/O queue of a shard cannot start.
    #[error("shard {shard} cannot start: {source}. It needs a thread, and `ulimit -n` of 1024 or more")]
    Shard {
        /// Number of the shard.
        shard: u16,
        /// The cause.
        source: io::Error,
    },
    /// There is no memory for the memory tier.
    #[error("cannot create the memory tier: {0}")]
    Memory(String),
    /// The folder of a disk tier is unsuitable.
    #[error("cannot use {path} for the tier {tier}: {source}. Name another folder with --tier", path = path.display())]
    Tier {
        /// Name of the tier.
        tier: String,
        /// The folder.
        path: PathBuf,
        /// The cause.
        source: io::Error,
    },
    /// The master refused the worker.
    #[error("cannot register with the master at {address}: {reason}")]
    Master {
        /// `HOST:PORT` of the master.
        address: String,
        /// The cause.
        reason: String,
    },
    /// Another worker with the same id is running.
    #[error("{0}")]
    Twin(String),
    /// The configuration is invalid.
    #[error("{0}")]
    Config(String),
}

/// A result with an [`Error`] of the worker.
pub type Result<T, E = Error> = std::result::Result<T, E>;

/// The failure for work whose task, thread or queue has ended.
pub(crate) fn stopping() -> Failure {
    Failure::new(Status::Unavailable, "the worker is stopping")
}
