//! Errors that stop a master from starting, written for the person who started it.

use std::io;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};

use citius_wire::Failure;

use crate::raft;

/// Why a master did not start.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum Error {
    /// An I/O error in the home.
    #[error(
        "cannot {doing} {}: {source}; check that the home is writable and that its disk has free space", path.display()
    )]
    Home {
        /// The failed action, as in "cannot *create* /x".
        doing: &'static str,
        /// The file or folder.
        path: PathBuf,
        /// The cause.
        source: io::Error,
    },
    /// The home was written by a release with another format.
    #[error(
        "the home has format {found:?} (in {}), but this release supports only {known:?}: \
         start it with the release that wrote it, or choose another home", path.display()
    )]
    OtherVersion {
        /// The file that names the format.
        path: PathBuf,
        /// The format that it names.
        found: String,
        /// The format of this release.
        known: &'static str,
    },
    /// Another process listens on the port.
    #[error(
        "{what} cannot listen on {address}, which is in use: stop the process that uses it, or choose another port \
         (0 picks one)"
    )]
    PortInUse {
        /// The server that failed to listen.
        what: &'static str,
        /// The listen address.
        address: SocketAddr,
    },
    /// The listen address cannot be used.
    #[error("{what} cannot listen on {address}: {source}; use an address of this machine")]
    Listen {
        /// The server that failed to listen.
        what: &'static str,
        /// The listen address.
        address: SocketAddr,
        /// The cause.
        source: io::Error,
    },
    /// The replicated log cannot be opened.
    #[error(transparent)]
    Log(#[from] raft::Error),
    /// The under-store of `/` cannot be used.
    #[error("the root of the namespace cannot be mounted: {reason}")]
    Root {
        /// The error of the under-store.
        reason: String,
    },
    /// The namespace was created with another root.
    #[error("this home was created with the root {has}, not {asked}: omit the root, or choose another home")]
    OtherRoot {
        /// The current root, without secrets.
        has: String,
        /// The requested root, without secrets.
        asked: String,
    },
    /// The cluster did not take this master.
    #[error("cannot join the cluster: {0}")]
    Join(Failure),
    /// The cluster was recovered from a backup, or from another master.
    #[error(
        "the cluster was recovered without this master, so it serves no more: start it with an empty home and --join"
    )]
    Retired,
    /// The state refused to create the cluster.
    #[error("cannot create the cluster: {0}")]
    Refused(Failure),
    /// The system returned no random bytes for keys and ids.
    #[error("cannot generate keys: the system returned no random bytes: {0}")]
    Random(String),
}

impl Error {
    /// Adds the path and the failed action to an I/O error.
    pub(crate) fn home(doing: &'static str, path: &Path) -> impl FnOnce(io::Error) -> Self {
        let path = path.to_path_buf();
        move |source| Self::Home { doing, path, source }
    }

    /// Converts an error of binding a listener. A port in use has its own message.
    pub(crate) fn listen(what: &'static str, address: SocketAddr) -> impl FnOnce(io::Error) -> Self {
        move |source| match source.kind() {
            io::ErrorKind::AddrInUse => Self::PortInUse { what, address },
            _ => Self::Listen { what, address, source },
        }
    }
}
