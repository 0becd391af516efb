//! Errors of under-stores, with messages for the person who mounted one.
//!
//! Every message says what happened, why, and what to do next. No variant contains a secret: URIs are stored after
//! [`crate::redact`], and options are named without their values.

use citius_wire::{Failure, Status};
use rustix::io::Errno;
use std::{fmt, io};

/// An error of a library or of the store. It is kept for its text and its causes.
pub type Source = Box<dyn std::error::Error + Send + Sync>;

/// The result of the calls of this crate.
pub type Result<T, E = Error> = std::result::Result<T, E>;

/// Reasons why an under-store refuses a request or fails.
#[non_exhaustive]
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// No under-store of this build has this URI scheme.
    #[error("cannot mount {uri}: the scheme \"{scheme}\" is unknown; {advice}")]
    UnknownScheme {
        /// The URI, redacted.
        uri: String,
        /// The part before the colon.
        scheme: String,
        /// The schemes of this build, or how to mount such a store.
        advice: String,
    },
    /// The URI is malformed.
    #[error("cannot mount {uri}: {reason}")]
    InvalidUri {
        /// The URI, redacted.
        uri: String,
        /// The mistake, and the right form.
        reason: String,
    },
    /// No under-store of this scheme has this option.
    #[error("cannot mount {uri}: unknown option \"{option}\"; {advice}")]
    UnknownOption {
        /// The URI, redacted.
        uri: String,
        /// The name of the option.
        option: String,
        /// The existing options, or the one that was probably meant.
        advice: String,
    },
    /// An option has an unusable value, or needs another option.
    #[error("cannot mount {uri}: option \"{option}\": {reason}")]
    InvalidOption {
        /// The URI, redacted.
        uri: String,
        /// The name of the option.
        option: String,
        /// The reason, and a value that works; never the value of a secret.
        reason: String,
    },
    /// The bucket does not exist at this endpoint.
    #[error("{kind} \"{bucket}\" does not exist at {endpoint}; {advice}")]
    MissingBucket {
        /// The system's own term: bucket or container.
        kind: &'static str,
        /// The bucket.
        bucket: String,
        /// The endpoint.
        endpoint: String,
        /// The next step, with the names of this system's options.
        advice: &'static str,
    },
    /// The mounted folder does not exist.
    #[error("folder {path} does not exist; create it, or check the path")]
    MissingFolder {
        /// The folder.
        path: String,
    },
    /// The mounted path is not a folder.
    #[error("{path} is not a folder, so it cannot be mounted; mount the folder that holds it")]
    NotAFolder {
        /// The path.
        path: String,
    },
    /// The endpoint does not answer.
    #[error("{endpoint} does not answer ({reason}); {advice}")]
    Unreachable {
        /// The endpoint.
        endpoint: String,
        /// The error of the connection.
        reason: String,
        /// The next step, with the names of this system's options.
        advice: &'static str,
    },
    /// The server rejects requests because it gets too many. It has not processed this one.
    #[error("{endpoint} is overloaded ({reason}); try again later, or lower max_concurrency")]
    Throttled {
        /// The endpoint.
        endpoint: String,
        /// The server's message.
        reason: String,
        /// Minimum delay that the server asks for.
        retry_after: Option<std::time::Duration>,
    },
    /// The server's certificate is not trusted, or the server does not speak TLS.
    #[error("no safe connection to {endpoint} ({reason}); {advice}")]
    Untrusted {
        /// The endpoint.
        endpoint: String,
        /// The error of the handshake.
        reason: String,
        /// The next step.
        advice: &'static str,
    },
    /// The store does not know the access key or user, or the secret is wrong.
    #[error("{endpoint} refused the keys ({reason}); {advice}")]
    WrongKeys {
        /// The endpoint.
        endpoint: String,
        /// The store's error code.
        reason: String,
        /// The next step, with the names of this system's options.
        advice: &'static str,
    },
    /// No credential source returned keys.
    #[error("no keys for {endpoint} ({reason}); {advice}")]
    MissingKeys {
        /// The endpoint.
        endpoint: String,
        /// The sources that were tried.
        reason: String,
        /// The next step, with the names of this system's options.
        advice: &'static str,
    },
    /// The bucket is in another region than the one for which requests are signed.
    #[error("bucket \"{bucket}\" is not in region {region} ({reason}); {advice}")]
    WrongRegion {
        /// The bucket.
        bucket: String,
        /// The region for which requests were signed.
        region: String,
        /// The store's message.
        reason: String,
        /// The next step, with the names of this system's options.
        advice: &'static str,
    },
    /// The clocks of this machine and of the store differ by more than the store allows.
    #[error("{endpoint} refused the time of this machine ({reason}); set the clock")]
    ClockSkew {
        /// The endpoint.
        endpoint: String,
        /// The store's message.
        reason: String,
    },
    /// The credentials are valid but do not permit this.
    #[error("{path}: the under-store denies access ({reason}); give these credentials the right, or use others")]
    PermissionDenied {
        /// The path.
        path: String,
        /// The store's message.
        reason: String,
    },
    /// A write was definitely not published, because the only request to publish it was refused. The inner error is the
    /// reason for the refusal.
    #[error(transparent)]
    Unpublished(Box<Self>),
    /// The path does not exist.
    #[error("{path}: no such file or directory in the under-store")]
    NotFound {
        /// The path.
        path: String,
    },
    /// The path already exists.
    #[error("{path}: exists already; choose another name, or overwrite")]
    AlreadyExists {
        /// The path.
        path: String,
    },
    /// The path is not a directory, but the operation needs one.
    #[error("{path}: is not a directory")]
    NotADirectory {
        /// The path.
        path: String,
    },
    /// The path is a directory, but the operation needs a file.
    #[error("{path}: is a directory")]
    IsADirectory {
        /// The path.
        path: String,
    },
    /// The directory is not empty.
    #[error("{path}: the directory is not empty; delete its entries first, or delete recursively")]
    NotEmpty {
        /// The path.
        path: String,
    },
    /// The store does not allow this name, or it cannot be shown.
    #[error("{path:?}: this name is not allowed: {reason}")]
    InvalidName {
        /// The path.
        path: String,
        /// The rule that it breaks.
        reason: String,
    },
    /// A name or the whole path is too long for the store.
    #[error("{path:?}: this name is not allowed: {reason}")]
    NameTooLong {
        /// The path.
        path: String,
        /// The limit that it exceeds.
        reason: String,
    },
    /// A symbolic link leads out of the mounted folder.
    #[error("{path}: a symbolic link leads out of the mounted folder; mount the folder it points to")]
    EscapesMount {
        /// The path.
        path: String,
    },
    /// A socket, a pipe, a device or a dangling link.
    #[error("{path}: is {what}, which cannot be read as a file")]
    NotAFile {
        /// The path.
        path: String,
        /// Its kind.
        what: &'static str,
    },
    /// The store does not return the content of this object to us, because of how it is stored: archived, for example.
    #[error("{path}: cannot be read from the under-store ({reason}); {advice}")]
    Unreadable {
        /// The path.
        path: String,
        /// The store's message.
        reason: String,
        /// The next step.
        advice: &'static str,
    },
    /// The file is no longer the version that the reader opened.
    #[error("{path}: changed in the under-store since it was opened; open it again")]
    VersionChanged {
        /// The path.
        path: String,
    },
    /// Another program changed the target between the creation and the publication of a file.
    #[error("{path}: changed in the under-store meanwhile ({reason}); nothing was overwritten or deleted")]
    Conflict {
        /// The path.
        path: String,
        /// The version that exists instead.
        reason: String,
    },
    /// Bytes of a write no longer match the checksums that they got on arrival.
    #[error("its bytes were damaged in memory before they were stored: write the file again")]
    Damaged,
    /// The store copied something other than the requested version.
    #[error("{path}: the under-store made a wrong copy ({reason}); nothing was deleted: check the file at this path")]
    WrongCopy {
        /// The path of the copy.
        path: String,
        /// The difference.
        reason: &'static str,
    },
    /// The store sent more or fewer bytes than requested.
    #[error("{path}: the under-store sent {got} bytes instead of {expected}; try again")]
    WrongLength {
        /// The path.
        path: String,
        /// Number of bytes requested.
        expected: u64,
        /// Number of bytes received; a lower bound if there were too many.
        got: u64,
    },
    /// The store sent the right number of bytes from the wrong offset.
    #[error(
        "{path}: the under-store sent bytes {}-{} instead of {}-{}; try again", got.start, got.end, expected.start, expected.end
    )]
    WrongRange {
        /// The path.
        path: String,
        /// The requested range.
        expected: std::ops::Range<u64>,
        /// The received range.
        got: std::ops::Range<u64>,
    },
    /// The received bytes do not match the digest that the store sent with them.
    #[error(
        "{path}: the received data does not match the digest ({digest}) from the under-store; try again, and check for whatever damages data in transit: a proxy, a disk, memory"
    )]
    ChecksumMismatch {
        /// The path.
        path: String,
        /// The kind of digest.
        digest: &'static str,
    },
    /// The mount, or the file system below it, is read-only.
    #[error("{path}: the mount is read-only; mount it without the read-only option to write")]
    ReadOnly {
        /// The path.
        path: String,
    },
    /// The store is full.
    #[error("{path}: no space left in the under-store; free some, or raise its quota")]
    NoSpace {
        /// The path.
        path: String,
    },
    /// The disk of a folder has only its reserve left; see [`DiskClaim`](crate::DiskClaim).
    #[error("{path}: {reason}")]
    DiskReserved {
        /// The path.
        path: String,
        /// The reserve, the use of the disk, and what to do.
        reason: String,
    },
    /// The file is larger than the store allows.
    #[error(
        "{path}: is too large: this under-store stores at most {bytes_max} bytes per file; split the file, or write it to another mount"
    )]
    TooLarge {
        /// The path.
        path: String,
        /// The store's maximum in bytes.
        bytes_max: u64,
    },
    /// The store does not support this operation.
    #[error("{store} cannot {operation}")]
    NotSupported {
        /// The store.
        store: String,
        /// The operation, as a verb.
        operation: &'static str,
    },
    /// A limit is reached.
    #[error("too many {what} at once (at most {limit}); try again shortly")]
    Busy {
        /// The things that are limited.
        what: &'static str,
        /// The limit.
        limit: usize,
    },
    /// The call timed out.
    #[error("{path}: the under-store took longer than {seconds} s; check its health, then try again")]
    TimedOut {
        /// The path.
        path: String,
        /// The timeout.
        seconds: u64,
    },
    /// The file system of a mounted folder does not respond.
    #[error("no answer came from {target} for {seconds} s; check the server of this file system, then try again")]
    Unresponsive {
        /// The folder's URI with the path below it.
        target: String,
        /// The timeout.
        seconds: u64,
    },
    /// The time limit for publishing a staged write has passed.
    #[error("{path}: was sealed too long ago to be published safely; seal it again")]
    Expired {
        /// The path.
        path: String,
    },
    /// The staged bytes are missing or were changed after the seal.
    #[error("{path}: the staged write {file_id} is gone ({reason}); write the file again")]
    StagedLost {
        /// The path.
        path: String,
        /// The file's id, in hex.
        file_id: String,
        /// The state that was found.
        reason: String,
    },
    /// A stored record is unreadable.
    #[error("a staged record cannot be read: {reason}")]
    BadRecord {
        /// The defect.
        reason: &'static str,
    },
    /// The job was dropped before it ended: the runtime shut down, the sink panicked, or a [`Fence`](crate::Fence)
    /// stopped it.
    #[error("{path}: the request was cancelled; try again")]
    Cancelled {
        /// The path.
        path: String,
    },
    /// A system call failed.
    #[error("{path}: {operation} failed: {source}")]
    Io {
        /// The path.
        path: String,
        /// The operation, as a verb.
        operation: &'static str,
        /// The error of the operating system.
        source: io::Error,
    },
    /// A failure of the store that no other variant describes.
    #[error("{path}: the under-store failed: {source}")]
    Store {
        /// The path.
        path: String,
        /// The store's message.
        source: Source,
    },
}

/// Advice on how to fix the mistakes that are possible with any storage system. Each system defines its own `Advice`
/// beside its options, so that the texts can name those options.
#[derive(Debug)]
pub struct Advice {
    /// The system's own term for what contains its objects: bucket or container.
    pub bucket: &'static str,
    /// The advice that is shown with [`Error::MissingBucket`].
    pub missing_bucket: &'static str,
    /// The advice that is shown with [`Error::Unreachable`].
    pub unreachable: &'static str,
    /// The advice that is shown with [`Error::WrongKeys`].
    pub wrong_keys: &'static str,
    /// The advice that is shown with [`Error::MissingKeys`].
    pub missing_keys: &'static str,
    /// The advice that is shown with [`Error::WrongRegion`].
    pub wrong_region: &'static str,
}

impl Error {
    /// Wraps a failure of a store that no other variant describes.
    pub fn store(path: &str, source: impl Into<Source>) -> Self {
        Self::Store { path: path.to_owned(), source: source.into() }
    }

    /// Converts the error to the `Failure` that a client gets. `action` says what was being done to `path`, such as
    /// "reading". The message contains no secret.
    pub fn to_failure(&self, action: &str, path: impl fmt::Display) -> Failure {
        let retry_after_s = match self {
            Self::Throttled { retry_after: Some(pause), .. } => pause.as_secs().clamp(1, u32::MAX.into()) as u32,
            _ => 0,
        };
        let is_name_too_long = matches!(self, Self::NameTooLong { .. });
        Failure { retry_after_s, is_name_too_long, ..Failure::new(self.status(), self.to_message(action, path)) }
    }

    /// Formats the action, the path and the cause, without repeating the path.
    pub fn to_message(&self, action: &str, path: impl fmt::Display) -> String {
        let path = path.to_string();
        let words = self.to_string();
        let cause = words.strip_prefix(&path).and_then(|rest| rest.strip_prefix(": ")).unwrap_or(&words);
        format!("{action} {path}: {cause}")
    }

    /// Whether the path does not exist.
    pub fn is_not_found(&self) -> bool {
        matches!(self, Self::NotFound { .. })
    }

    /// Whether this error proves that the publication did not happen and never will.
    pub fn refuses_publication(&self) -> bool {
        matches!(self, Self::AlreadyExists { .. } | Self::Conflict { .. } | Self::Unpublished(_))
    }

    /// If `is_known` is true, marks this error as proof that the write was not published.
    pub fn unpublished_if(self, is_known: bool) -> Self {
        if is_known && !self.refuses_publication() { Self::Unpublished(Box::new(self)) } else { self }
    }

    /// The status code that clients get. It groups errors by what can be done about them, and all callers use it to
    /// classify errors.
    pub fn status(&self) -> Status {
        match self {
            Self::Unpublished(error) => error.status(),
            Self::UnknownScheme { .. }
            | Self::InvalidUri { .. }
            | Self::UnknownOption { .. }
            | Self::InvalidOption { .. }
            | Self::MissingBucket { .. }
            | Self::MissingFolder { .. }
            | Self::NotAFolder { .. }
            | Self::WrongRegion { .. } => Status::InvalidArgument,
            Self::WrongKeys { .. }
            | Self::MissingKeys { .. }
            | Self::Untrusted { .. }
            | Self::ClockSkew { .. }
            | Self::PermissionDenied { .. } => Status::PermissionDenied,
            Self::NotFound { .. } => Status::NotFound,
            Self::AlreadyExists { .. } => Status::AlreadyExists,
            Self::NotADirectory { .. } => Status::NotADirectory,
            Self::IsADirectory { .. } => Status::IsADirectory,
            Self::NotEmpty { .. } => Status::NotEmpty,
            Self::InvalidName { .. } | Self::NameTooLong { .. } => Status::InvalidName,
            Self::EscapesMount { .. } => Status::EscapesMount,
            Self::NotAFile { .. } | Self::Unreadable { .. } | Self::NotSupported { .. } | Self::TooLarge { .. } => {
                Status::Unsupported
            }
            Self::VersionChanged { .. } => Status::VersionChanged,
            Self::Conflict { .. } => Status::Conflict,
            Self::Expired { .. } | Self::StagedLost { .. } => Status::Aborted,
            Self::ReadOnly { .. } => Status::ReadOnly,
            Self::NoSpace { .. } | Self::DiskReserved { .. } => Status::NoSpace,
            Self::Busy { .. } => Status::Busy,
            Self::TimedOut { .. } | Self::Unresponsive { .. } => Status::TimedOut,
            Self::Unreachable { .. } | Self::Throttled { .. } | Self::Cancelled { .. } => Status::Unavailable,
            Self::Io { source, .. } if is_server_unreachable(source) => Status::Unavailable,
            Self::Damaged => Status::Corrupt,
            Self::WrongLength { .. }
            | Self::WrongRange { .. }
            | Self::ChecksumMismatch { .. }
            | Self::BadRecord { .. }
            | Self::WrongCopy { .. }
            | Self::Io { .. }
            | Self::Store { .. } => Status::UnderStore,
        }
    }

    /// Whether the same call may succeed later without any change by the caller.
    pub fn is_transient(&self) -> bool {
        match self {
            Self::Unreachable { .. }
            | Self::Throttled { .. }
            | Self::TimedOut { .. }
            | Self::Unresponsive { .. }
            | Self::Busy { .. }
            | Self::WrongLength { .. }
            | Self::WrongRange { .. }
            | Self::ChecksumMismatch { .. }
            | Self::Store { .. } => true,
            Self::Io { source, .. } => is_server_unreachable(source),
            _ => false,
        }
    }
}

/// Whether the error says that the server of a file system is unreachable, as NFS and FUSE clients do after a timeout.
/// GlusterFS says it with `EBADFD` in some calls on open descriptors, such as the `fsync` of a directory.
fn is_server_unreachable(error: &io::Error) -> bool {
    use io::ErrorKind::{
        ConnectionAborted, ConnectionRefused, ConnectionReset, HostUnreachable, NetworkDown, NetworkUnreachable,
        NotConnected, StaleNetworkFileHandle, TimedOut,
    };
    matches!(
        error.kind(),
        NotConnected
            | TimedOut
            | StaleNetworkFileHandle
            | HostUnreachable
            | NetworkUnreachable
            | NetworkDown
            | ConnectionAborted
            | ConnectionRefused
            | ConnectionReset
    ) || Errno::from_io_error(error) == Some(Errno::BADFD)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_errors_that_can_pass_are_transient() {
        let path = || "a".to_owned();
        assert!(Error::TimedOut { path: path(), seconds: 1 }.is_transient());
        assert!(!Error::NotFound { path: path() }.is_transient());
        assert!(!Error::Conflict { path: path(), reason: String::new() }.is_transient());
        assert!(Error::NotFound { path: path() }.is_not_found());
        let io = |kind: io::ErrorKind| Error::Io { path: path(), operation: "read", source: kind.into() };
        let away = io(io::ErrorKind::NotConnected);
        let broken = io(io::ErrorKind::InvalidInput);
        assert!(away.is_transient() && away.status() == Status::Unavailable);
        assert!(!broken.is_transient() && broken.status() == Status::UnderStore);
    }

    /// Regression test: a write failed for good if GlusterFS lost its server before the directory was synced.
    #[test]
    fn bad_descriptor_state_of_glusterfs_is_transient() {
        let fsync = |errno: Errno| Error::Io { path: "a".to_owned(), operation: "fsync", source: errno.into() };
        assert!(fsync(Errno::BADFD).is_transient() && fsync(Errno::BADFD).status() == Status::Unavailable);
        assert!(!fsync(Errno::BADF).is_transient() && !fsync(Errno::IO).is_transient());
    }

    /// Regression test: the error of an unreachable endpoint did not name the file.
    #[test]
    fn message_names_action_and_path() {
        let away = Error::Unreachable { endpoint: "http://h".into(), reason: "refused".into(), advice: "wait" };
        assert_eq!(away.to_message("reading", "d/f"), "reading d/f: http://h does not answer (refused); wait");
        let gone = Error::NotFound { path: "d/f".into() };
        assert_eq!(gone.to_message("listing", "d/f"), "listing d/f: no such file or directory in the under-store");
        let other = gone.to_message("renaming", "d");
        assert_eq!(other, "renaming d: d/f: no such file or directory in the under-store");
    }

    /// Regression test: callers classified these errors differently.
    #[test]
    fn errors_map_to_the_documented_status() {
        let path = || "a".to_owned();
        let skew = Error::ClockSkew { endpoint: path(), reason: String::new() };
        let lost = Error::StagedLost { path: path(), file_id: String::new(), reason: String::new() };
        let sorted = [
            (Error::NotAFile { path: path(), what: "a pipe" }, Status::Unsupported),
            (skew, Status::PermissionDenied),
            (lost, Status::Aborted),
            (Error::Expired { path: path() }, Status::Aborted),
            (Error::MissingFolder { path: path() }, Status::InvalidArgument),
            (Error::WrongLength { path: path(), expected: 2, got: 1 }, Status::UnderStore),
        ];
        for (error, class) in sorted {
            assert_eq!(error.status(), class, "{error}");
        }
    }
}
