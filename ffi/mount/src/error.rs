//! The errors of a mounted file system.

use citius_client::Status;
use rustix::io::Errno;

pub(crate) type Result<T, E = Error> = core::result::Result<T, E>;

/// A failed call of a [`Vfs`](crate::Vfs).
#[derive(Clone, Debug, thiserror::Error)]
#[non_exhaustive]
pub enum Error {
    /// An error that is just an errno, usually because POSIX forbids the call.
    #[error(transparent)]
    Refused(#[from] Errno),
    /// A refusal with a message, for cases that the errno alone does not explain.
    #[error("{1}")]
    Explained(Errno, String),
    /// An error from the cluster, or from the local spool that buffers writes.
    #[error(transparent)]
    Failed(#[from] citius_client::Error),
}

impl Error {
    /// The error for a file whose content this mount has lost.
    pub(crate) fn lost(reason: &str) -> Self {
        Self::Explained(Errno::IO, reason.to_owned())
    }

    /// Converts the error that caused an open file's unpublished changes to be lost. Errors about the path, such as
    /// `NotFound`, are turned into `Conflict`. A program does not expect `ENOENT` for a file that it has open, and the
    /// mount does not log such routine errors.
    pub(crate) fn of_draft(error: citius_client::Error) -> Self {
        let is_name = matches!(error.status(), Status::NotFound | Status::AlreadyExists | Status::IsADirectory);
        Self::Failed(if is_name { citius_client::Error::new(Status::Conflict, error.to_string()) } else { error })
    }

    /// The errno that the calling program gets.
    pub fn errno(&self) -> Errno {
        let error = match self {
            Self::Refused(errno) | Self::Explained(errno, _) => return *errno,
            Self::Failed(error) => error,
        };
        match error.status() {
            // The client has already retried until its time limit, so report a timeout. ENOTCONN would suggest that the
            // mount is dead.
            status if status.is_retryable() => Errno::TIMEDOUT,
            Status::Aborted | Status::LogStopped => Errno::IO,
            Status::Conflict => Errno::STALE,
            _ => Errno::from_raw_os_error(error.errno()),
        }
    }

    /// Whether the errno explains the error well enough that it need not be logged.
    pub fn is_routine(&self) -> bool {
        let routine = [Errno::NOENT, Errno::EXIST, Errno::NOTDIR, Errno::ISDIR, Errno::NOTEMPTY, Errno::XDEV];
        matches!(self, Self::Refused(errno) if *errno != Errno::IO) || routine.contains(&self.errno())
    }
}
