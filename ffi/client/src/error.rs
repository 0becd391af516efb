//! The error type: status, message, and the path and address concerned.

use citius_rpc::{Fault, round_to_ms};
use citius_wire::{Cause, ExitCode, Failure, Status};
use core::fmt;
use rustix::io::Errno;
use std::io;
use std::sync::Arc;

/// A failed call.
///
/// [`Error::status`] tells programs what went wrong; the `Display` text tells people, and names the path. Converts to
/// [`std::io::Error`] with the nearest [`io::ErrorKind`]. Cloning is cheap.
#[derive(Clone)]
pub struct Error(Arc<Detail>);

#[derive(Clone)]
struct Detail {
    status: Status,
    cause: Cause,
    retry_after_s: u32,
    is_name_too_long: bool,
    message: String,
    path: Option<String>,
    address: Option<String>,
    source: Option<Arc<dyn std::error::Error + Send + Sync>>,
}

impl Error {
    /// Whether no server has answered, or one has asked for a later attempt.
    pub fn is_absence(&self) -> bool {
        self.status().is_retryable() || self.status() == Status::TimedOut
    }

    /// The `Internal` error for a panic that was caught, so that it does not reach the host program.
    pub fn from_panic(payload: &(dyn core::any::Any + Send)) -> Self {
        let text = payload.downcast_ref::<&str>().copied();
        let text = text.or_else(|| payload.downcast_ref::<String>().map(String::as_str)).unwrap_or("no message");
        Self::new(Status::Internal, format!("a defect of Citius stopped the call, please report it: {text}"))
    }

    /// An error of a layer above the client.
    pub fn new(status: Status, message: impl Into<String>) -> Self {
        let message = message.into();
        Self(Arc::new(Detail {
            status,
            cause: Cause::Unspecified,
            retry_after_s: 0,
            is_name_too_long: false,
            message,
            path: None,
            address: None,
            source: None,
        }))
    }

    /// The error for a failure on the connection to `address`.
    pub(crate) fn from_fault(fault: Fault, address: &str) -> Self {
        let mut error = match &fault {
            Fault::Failed(failure) => Self::from(failure.clone()),
            _ => Self::new(fault.status(), fault.describe(address)),
        };
        let detail = Arc::make_mut(&mut error.0);
        detail.address = Some(address.to_owned());
        detail.source = Some(Arc::new(fault));
        error
    }

    /// Marks this as a failure to read the token.
    pub(crate) fn about_token(mut self) -> Self {
        Arc::make_mut(&mut self.0).cause = Cause::InvalidToken;
        self
    }

    /// Adds the path concerned, unless the error already names one.
    #[must_use]
    pub fn with_path(mut self, path: impl fmt::Display) -> Self {
        let detail = Arc::make_mut(&mut self.0);
        detail.path.get_or_insert_with(|| path.to_string());
        self
    }

    /// Notes in the message that the call was given up after `allowed`. `self` is the error of the last attempt.
    pub(crate) fn given_up_after(mut self, allowed: core::time::Duration) -> Self {
        if self.status() != Status::TimedOut {
            let detail = Arc::make_mut(&mut self.0);
            detail.message = format!("{} (given up after {:?})", detail.message, round_to_ms(allowed));
        }
        self
    }

    /// Adds a clause to the message.
    pub(crate) fn with_remark(mut self, remark: &str) -> Self {
        let detail = Arc::make_mut(&mut self.0);
        detail.message = format!("{}; {remark}", detail.message);
        self
    }

    /// The class of the failure.
    pub fn status(&self) -> Status {
        self.0.status
    }

    /// Whether the token cannot be read, or the cluster has refused it. A program can then tell its user how to give it
    /// another one.
    pub fn is_about_token(&self) -> bool {
        matches!(self.0.cause, Cause::InvalidToken | Cause::EndedToken)
    }

    /// Whether the master has passed on an error of an under-store. A `PermissionDenied` then concerns the mount's
    /// credentials, and not the caller's rights.
    pub fn is_from_store(&self) -> bool {
        self.0.cause == Cause::Store
    }

    /// If the rate limit of an under-store is reached, the time until a call can succeed.
    pub fn retry_after(&self) -> Option<core::time::Duration> {
        (self.0.retry_after_s > 0).then(|| core::time::Duration::from_secs(self.0.retry_after_s.into()))
    }

    /// The failed action, the reason and what to do, without the path.
    pub fn message(&self) -> &str {
        &self.0.message
    }

    /// The namespace path concerned, if any.
    pub fn path(&self) -> Option<&str> {
        self.0.path.as_deref()
    }

    /// The master or worker concerned, if any: `HOST:PORT` or the path of a Unix socket.
    pub fn address(&self) -> Option<&str> {
        self.0.address.as_deref()
    }

    /// The exit code for a command that ends with this error.
    pub fn exit_code(&self) -> ExitCode {
        self.status().exit_code()
    }

    /// The errno number that C programs expect, such as `ENOENT`.
    pub fn errno(&self) -> i32 {
        self.system_codes().0.raw_os_error()
    }

    /// The nearest kind of the standard library, `Other` if there is none.
    pub fn io_kind(&self) -> io::ErrorKind {
        self.system_codes().1
    }

    fn system_codes(&self) -> (Errno, io::ErrorKind) {
        match self.status() {
            Status::NotFound => (Errno::NOENT, io::ErrorKind::NotFound),
            Status::AlreadyExists => (Errno::EXIST, io::ErrorKind::AlreadyExists),
            Status::NotADirectory => (Errno::NOTDIR, io::ErrorKind::NotADirectory),
            Status::IsADirectory => (Errno::ISDIR, io::ErrorKind::IsADirectory),
            Status::NotEmpty => (Errno::NOTEMPTY, io::ErrorKind::DirectoryNotEmpty),
            Status::InvalidName if self.0.is_name_too_long => (Errno::NAMETOOLONG, io::ErrorKind::InvalidFilename),
            Status::InvalidArgument | Status::InvalidName => (Errno::INVAL, io::ErrorKind::InvalidInput),
            Status::EscapesMount
            | Status::Unauthenticated
            | Status::PermissionDenied
            | Status::CapabilityForged
            | Status::CapabilityExpired => (Errno::ACCESS, io::ErrorKind::PermissionDenied),
            Status::VersionChanged => (Errno::STALE, io::ErrorKind::Other),
            Status::FileBusy => (Errno::BUSY, io::ErrorKind::ResourceBusy),
            Status::Conflict => (Errno::BUSY, io::ErrorKind::Other),
            Status::Busy => (Errno::AGAIN, io::ErrorKind::ResourceBusy),
            Status::Aborted => (Errno::CANCELED, io::ErrorKind::Other),
            Status::NoSpace => (Errno::NOSPC, io::ErrorKind::StorageFull),
            Status::ReadOnly => (Errno::ROFS, io::ErrorKind::ReadOnlyFilesystem),
            Status::Unsupported => (Errno::OPNOTSUPP, io::ErrorKind::Unsupported),
            Status::CrossMount => (Errno::XDEV, io::ErrorKind::CrossesDevices),
            Status::TimedOut => (Errno::TIMEDOUT, io::ErrorKind::TimedOut),
            Status::Unavailable | Status::NotLeader | Status::WrongEpoch | Status::LogStopped => {
                (Errno::NOTCONN, io::ErrorKind::NotConnected)
            }
            Status::Protocol => (Errno::PROTO, io::ErrorKind::InvalidData),
            Status::DataLost | Status::Corrupt => (Errno::IO, io::ErrorKind::InvalidData),
            // UnderStore, Internal, and statuses of later releases.
            _ => (Errno::IO, io::ErrorKind::Other),
        }
    }
}

/// Turns `NotFound` into `None`, for a call on a path that need not exist.
///
/// # Errors
/// Any other error of the call.
pub fn none_if_missing<T>(result: Result<T, Error>) -> Result<Option<T>, Error> {
    match result {
        Err(error) if error.status() == Status::NotFound => Ok(None),
        result => result.map(Some),
    }
}

impl fmt::Display for Error {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match &self.0.path {
            // Masters and workers often name the path in the message already.
            Some(path) if !self.0.message.contains(path.as_str()) => write!(f, "{path}: {}", self.0.message),
            _ => f.write_str(&self.0.message),
        }
    }
}

impl fmt::Debug for Error {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:?}: {self}", self.status())
    }
}

impl std::error::Error for Error {
    fn source(&self) -> Option<&(dyn std::error::Error + 'static)> {
        self.0.source.as_deref().map(|source| source as &(dyn std::error::Error + 'static))
    }
}

impl From<Failure> for Error {
    fn from(failure: Failure) -> Self {
        let mut error = Self::new(failure.status, failure.message);
        let detail = Arc::make_mut(&mut error.0);
        (detail.cause, detail.retry_after_s) = (failure.cause, failure.retry_after_s);
        detail.is_name_too_long = failure.is_name_too_long;
        error
    }
}

impl From<Error> for io::Error {
    fn from(error: Error) -> Self {
        Self::new(error.io_kind(), error)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use core::time::Duration;

    #[test]
    fn names_path_address_and_timeout() {
        let error = Error::from_fault(Fault::TimedOut(Duration::from_secs(3)), "10.0.0.1:7000").with_path("/a/b");
        assert_eq!(error.to_string(), "/a/b: 10.0.0.1:7000 did not answer within 3s");
        assert_eq!(error.status(), Status::TimedOut);
        assert_eq!(error.exit_code(), ExitCode::Unavailable);
        assert_eq!(error.address(), Some("10.0.0.1:7000"));
        assert!(std::error::Error::source(&error).is_some());
    }

    #[test]
    fn keeps_the_first_path_and_prints_it_once() {
        let error = Error::from(Failure::new(Status::NotFound, "/a does not exist")).with_path("/a").with_path("/b");
        assert_eq!(error.to_string(), "/a does not exist");
        assert_eq!(error.path(), Some("/a"));
        assert_eq!(io::Error::from(error).kind(), io::ErrorKind::NotFound);
    }
}
