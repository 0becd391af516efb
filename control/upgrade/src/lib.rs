//! Converts the homes and backups of Citius 0.1.0. Only the binary calls this crate.
//!
//! ```text
//!  raft/ ──copy──▶ upgrade/old/ ──replay──▶ state of 0.1.0 ──export──▶ upgrade/new/ ──exchange──▶ raft/
//! ```
//!
//! | file | content |
//! |---|---|
//! | `home` | the steps from an old log to a new one, each of which may be interrupted |
//! | `peers` | which of several masters has the newest log |
//! | `renames` | finishes the renames that 0.1.0 has acknowledged before their bucket had them |
//! | `old_log` | reads an old log or backup, and writes the converted state |
//! | `old_state/` | the state machine of 0.1.0 |
//!
//! The result has the formats of 0.2.0, which every later release reads. So nothing here follows the master's state.

mod home;
mod old_log;
mod old_state;
mod peers;
mod renames;

#[cfg(test)]
mod tests;

pub use home::{Start, finish, upgrade_master, upgrade_together};
#[doc(hidden)]
pub use home::{Step, upgrade_observed};
pub use old_log::{read_backup, read_home};

use std::io;
use std::path::{Path, PathBuf};

/// The reason why a conversion has failed. The old log is then as it was.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum Error {
    /// A file of the home cannot be read or written.
    #[error("cannot {action} {}: {source}", path.display())]
    Home {
        /// The step that failed.
        action: &'static str,
        /// The file or directory.
        path: PathBuf,
        /// The error of the system.
        source: io::Error,
    },
    /// The old log is damaged, or the new one cannot be written.
    #[error(transparent)]
    Log(#[from] citius_control::raft::Error),
    /// The backup is damaged.
    #[error("the backup cannot be used: {0}; take or choose another")]
    Backup(#[source] io::Error),
    /// This release does not accept the converted state, which is a bug.
    #[error("the converted state is invalid: {0}")]
    Invalid(#[source] io::Error),
    /// The master cannot listen for the other masters.
    #[error("cannot listen on {0}: {1}; stop the process that uses the address, or choose another")]
    Listen(std::net::SocketAddr, #[source] io::Error),
    /// A bucket does not make a rename that 0.1.0 has acknowledged.
    #[error(
        "the bucket still lacks the rename of {from} to {to}: {reason}. Start again when the bucket works, or give up \
         such renames with `citius masters recover`"
    )]
    Rename {
        /// The old path.
        from: String,
        /// The new path.
        to: String,
        /// The answer of the bucket.
        reason: String,
    },
}

impl Error {
    fn home(action: &'static str, path: &Path) -> impl FnOnce(io::Error) -> Self {
        let path = path.to_owned();
        move |source| Self::Home { action, path, source }
    }
}
