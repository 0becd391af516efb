//! Error classes that all parts share. The status decides the exit code, and whether a retry can help.

use crate::added::Added;
use crate::frame::Kind;
use crate::ring::Ring;
use rkyv::{Archive, Deserialize, Serialize};

/// The class of a failure. Numbers are part of the wire format and never change meaning.
#[derive(Archive, Serialize, Deserialize, Clone, Copy, Debug, PartialEq, Eq, Hash)]
#[rkyv(derive(Debug, Clone, Copy, PartialEq, Eq))]
#[non_exhaustive]
#[repr(u8)]
pub enum Status {
    /// The path, mount or block does not exist.
    NotFound = 1,
    /// `create`, `mkdir` or `rename` met something that is there.
    AlreadyExists = 2,
    /// A directory was expected.
    NotADirectory = 3,
    /// A file was expected.
    IsADirectory = 4,
    /// A directory with children was to be removed without `recursive`.
    NotEmpty = 5,
    /// An argument makes no sense; trying again cannot help.
    InvalidArgument = 6,
    /// A name that Citius or the under-store cannot carry.
    InvalidName = 7,
    /// A path or symbolic link that leads out of its mount.
    EscapesMount = 8,
    /// No token, or a wrong one.
    Unauthenticated = 9,
    /// The token is right, the right is not there.
    PermissionDenied = 10,
    /// A capability whose MAC is wrong.
    CapabilityForged = 11,
    /// A capability past its time: open again.
    CapabilityExpired = 12,
    /// Asked of a worker that does not own the block in its epoch; the failure carries the ring.
    WrongEpoch = 13,
    /// The under-store's file is not the one that was opened.
    VersionChanged = 14,
    /// Another writer holds the path.
    FileBusy = 15,
    /// The under-store's file changed while it was being replaced.
    Conflict = 16,
    /// The file being written was deleted, renamed over, or its lease ran out.
    Aborted = 17,
    /// No room, and nothing may be evicted.
    NoSpace = 18,
    /// Unpersisted data whose every replica is gone.
    DataLost = 19,
    /// Bytes that do not match their checksum, with no good copy left.
    Corrupt = 20,
    /// Nobody answers, or the answer is "not now".
    Unavailable = 21,
    /// The deadline passed.
    TimedOut = 22,
    /// A bounded queue is full.
    Busy = 23,
    /// The mount is read-only.
    ReadOnly = 24,
    /// Asked of a master that does not lead.
    NotLeader = 25,
    /// The under-store or this version cannot do it.
    Unsupported = 26,
    /// The peer broke the protocol.
    Protocol = 27,
    /// The under-store failed, with its own words in the message.
    UnderStore = 28,
    /// Across two mounts, where only a copy would do.
    CrossMount = 29,
    /// A defect of Citius.
    Internal = 30,
    /// The log of this master stopped at an error of its disk. After a full disk it goes on when there is room, and
    /// otherwise a person must restart it. Only then does it show whether a change that was under way has happened.
    LogStopped = 31,
    /// Many clients read this block, so this one should read a copy. The client handles it; no program sees it.
    Redirected = 32,
}

/// Exit codes of the command line; one meaning each, for scripts.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[repr(u8)]
pub enum ExitCode {
    /// Any failure with no code of its own.
    Failure = 1,
    /// The command line makes no sense.
    Usage = 2,
    /// Not found.
    NotFound = 3,
    /// Denied.
    Denied = 4,
    /// Unavailable: try again later.
    Unavailable = 5,
    /// Integrity: data is lost or corrupt.
    Integrity = 6,
    /// Some of it worked.
    Partial = 7,
}

impl Status {
    /// Whether the same request may succeed soon, unchanged.
    pub const fn is_retryable(self) -> bool {
        matches!(self, Self::Unavailable | Self::Busy | Self::NotLeader | Self::WrongEpoch)
    }

    /// The exit code of a command that ends with this.
    pub const fn exit_code(self) -> ExitCode {
        match self {
            Self::NotFound => ExitCode::NotFound,
            Self::Unauthenticated
            | Self::PermissionDenied
            | Self::CapabilityForged
            | Self::CapabilityExpired
            | Self::EscapesMount
            | Self::ReadOnly => ExitCode::Denied,
            Self::Unavailable | Self::TimedOut | Self::Busy | Self::NotLeader | Self::WrongEpoch | Self::LogStopped => {
                ExitCode::Unavailable
            }
            Self::DataLost | Self::Corrupt => ExitCode::Integrity,
            Self::InvalidArgument | Self::InvalidName => ExitCode::Usage,
            _ => ExitCode::Failure,
        }
    }
}

/// Tells apart failures of one [`Status`], for the few callers that act on the difference.
#[derive(Archive, Serialize, Deserialize, Clone, Copy, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub enum Cause {
    /// The status says all that a program can use.
    #[default]
    Unspecified,
    /// The master passes on an error of an under-store. So a `PermissionDenied` is not about the caller's rights.
    Store,
    /// The token is wrong, expired or revoked.
    InvalidToken,
    /// The server refuses a connection without TLS.
    TlsRequired,
    /// The peer uses another protocol version.
    OtherVersion,
    /// As `InvalidToken`, from a server that has proven that it knows the token. It is never sent.
    EndedToken,
}

/// A failure as it crosses the wire: its class, the words for the user, and the ring if that is what was wrong.
#[derive(Archive, Serialize, Deserialize, Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{message}")]
pub struct Failure {
    /// The class.
    pub status: Status,
    /// The failed action, its object, the reason, and what to do. Never contains a secret.
    pub message: String,
    /// With [`Status::WrongEpoch`]: the ring to route by. With [`Status::Redirected`]: its one member to ask.
    pub ring: Option<Box<Ring>>,
    /// The cause, where the status does not tell it.
    #[rkyv(with = Added<108>)]
    pub cause: Cause,
    /// If the rate limit of an under-store is reached, the seconds until a request can succeed; otherwise 0.
    #[rkyv(with = Added<120>)]
    pub retry_after_s: u32,
    /// With [`Status::InvalidName`]: whether only the length is wrong. It is no [`Cause`], because a peer or a log reader
    /// of an earlier release cannot decode a new variant.
    #[rkyv(with = Added<122>)]
    pub is_name_too_long: bool,
}

impl Failure {
    /// A failure without a ring.
    pub fn new(status: Status, message: impl Into<String>) -> Self {
        let message = message.into();
        Self { status, message, ring: None, cause: Cause::Unspecified, retry_after_s: 0, is_name_too_long: false }
    }

    /// A failure with [`Status::InvalidName`] for a name or a path that is too long.
    pub fn name_too_long(message: impl Into<String>) -> Self {
        Self { is_name_too_long: true, ..Self::new(Status::InvalidName, message) }
    }

    /// A failure with [`Status::InvalidArgument`].
    pub fn invalid(message: impl Into<String>) -> Self {
        Self::new(Status::InvalidArgument, message)
    }

    /// The same failure with this cause.
    #[must_use]
    pub fn caused_by(self, cause: Cause) -> Self {
        Self { cause, ..self }
    }

    /// The one refusal for a token that is wrong, expired or revoked.
    pub fn invalid_token() -> Self {
        let message = "the token is not valid for this cluster: use the token file in the home of the master, or ask an \
                       administrator for a new token";
        Self::new(Status::Unauthenticated, message).caused_by(Cause::InvalidToken)
    }

    /// Whether this is [`Failure::invalid_token`].
    pub fn is_invalid_token(&self) -> bool {
        matches!(self.cause, Cause::InvalidToken | Cause::EndedToken)
    }

    /// The refusal of an undamaged request whose kind, operation or value this release does not know. Nothing of it was
    /// executed, and the connection goes on.
    pub fn unknown_request(kind: Kind) -> Self {
        let message = format!(
            "this server does not understand a request of kind {kind:?}, which may be of a later release: upgrade masters and \
             workers before their clients"
        );
        Self::new(Status::Unsupported, message)
    }

    /// The refusal of a worker that does not own what it was asked for.
    pub fn wrong_epoch(ring: Ring) -> Self {
        let message = format!("the ring is now of epoch {}", ring.epoch);
        Self { ring: Some(Box::new(ring)), ..Self::new(Status::WrongEpoch, message) }
    }
}
