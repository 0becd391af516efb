//! Errors of the log. Each message says what to do.

use std::io;
use std::path::{Path, PathBuf};

/// The advice for an operator whose log has stopped.
pub const STOPPED_LOG_ADVICE: &str =
    "Free space on a full disk, and the master goes on by itself. Otherwise repair the disk and restart the master";

/// An error of the replicated log.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum Error {
    /// A file of the log or a snapshot could not be read or written while the log was opened.
    #[error("cannot {doing} {}: {source}", path.display())]
    Io {
        /// The verb that fits "cannot ... /x", such as "create".
        doing: &'static str,
        /// The file or directory.
        path: PathBuf,
        /// The reason.
        source: io::Error,
    },
    /// A file does not hold what was written to it. The check changed nothing.
    #[error(
        "{} is damaged: {what}. Nothing was changed. If there are other masters, remove this one with `citius masters rm` \
         and join again with an empty home. Otherwise run `citius masters restore` with a backup, or move the home away to \
         start with an empty namespace", path.display()
    )]
    Corrupt {
        /// The file or directory.
        path: PathBuf,
        /// The expected and the actual content.
        what: String,
    },
    /// Another process has the log open.
    #[error("{} is in use by another process; stop it first, or choose another home", path.display())]
    InUse {
        /// The log's directory.
        path: PathBuf,
    },
    /// This member is not the leader; the command was not logged.
    #[error("this master is not the leader{}", leader.as_ref().map(|at| format!("; ask {at}")).unwrap_or_default())]
    NotLeader {
        /// The leader's address, if it is known.
        leader: Option<String>,
    },
    /// The log failed and accepts no more commands. A command that was in flight may or may not be there after the
    /// restart.
    #[error("the log in {} stopped: {why}. {STOPPED_LOG_ADVICE}", path.display())]
    Failed {
        /// The log's directory.
        path: PathBuf,
        /// The first error.
        why: String,
    },
    /// The log holds something that this release does not support, such as a command of a newer release, and accepts no
    /// more commands.
    #[error("the log in {} stopped: {why}", path.display())]
    Unsupported {
        /// The log's directory.
        path: PathBuf,
        /// The unsupported feature, and what to do.
        why: String,
    },
    /// The leader changed while the command was in flight: the command may or may not have been committed.
    #[error("leadership changed while the command was in flight; it may or may not have been carried out")]
    Uncertain,
    /// The log is shutting down. The command was not logged, unless it was in flight.
    #[error("the log is closed")]
    Closed,
    /// The commands do not fit into one entry.
    #[error("a batch of {bytes} bytes is larger than an entry of the log may be ({bytes_max} bytes)")]
    TooLarge {
        /// Size of the commands.
        bytes: usize,
        /// The largest size allowed.
        bytes_max: usize,
    },
    /// A change of the membership was refused.
    #[error("{why}")]
    Membership {
        /// The reason, and what to do.
        why: String,
        /// Whether the same call may succeed later.
        is_temporary: bool,
    },
    /// A message of another member was not carried out.
    #[error("a message from another master is invalid: {why}")]
    InvalidMessage {
        /// The reason.
        why: String,
    },
    /// The log was not ready in time.
    #[error("the log in {} did not get ready: nothing happened for {waited_ms} ms", path.display())]
    NotReady {
        /// The log's directory.
        path: PathBuf,
        /// How long the caller waited.
        waited_ms: u64,
    },
}

impl Error {
    /// Adds the path and the failed operation to an I/O error.
    pub(crate) fn io(doing: &'static str, path: &Path) -> impl FnOnce(io::Error) -> Error {
        let path = path.to_path_buf();
        move |source| Error::Io { doing, path, source }
    }

    pub(crate) fn corrupt(path: &Path, what: impl Into<String>) -> Error {
        Error::Corrupt { path: path.to_path_buf(), what: what.into() }
    }
}
