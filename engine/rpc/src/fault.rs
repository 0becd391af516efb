//! Why a request has failed.

use crate::deadline::Deadline;
use citius_wire::{Cause, Failure, FrameError, Status};
use core::time::Duration;
use std::io;

/// Why a request on a connection failed.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum Fault {
    /// The connection was not established.
    #[error("cannot connect: {0}")]
    Refused(#[source] io::Error),
    /// The connection was lost.
    #[error("the connection was lost: {0}")]
    Broken(#[source] io::Error),
    /// The deadline passed. Contains the time that was allowed.
    #[error("no reply within {0:?}")]
    TimedOut(Duration),
    /// The peer sent bytes that are not a valid frame.
    #[error(transparent)]
    Frame(#[from] FrameError),
    /// The peer sent a valid frame that does not fit the request.
    #[error("{0}")]
    Unexpected(&'static str),
    /// The peer replied with a failure.
    #[error(transparent)]
    Failed(#[from] Failure),
    /// The payload does not match its checksums. The connection remains usable.
    #[error("data does not match its checksum at offset {offset}")]
    Corrupt {
        /// Offset of the first corrupt sector in the file, in bytes.
        offset: u64,
    },
}

impl Fault {
    /// The fault for a reply to a request that was never sent, or was already answered.
    pub const UNKNOWN_REPLY: Self = Self::Unexpected("it sent a reply to an unknown request");

    /// The failure class that users see.
    pub fn status(&self) -> Status {
        match self {
            Self::Refused(_) | Self::Broken(_) => Status::Unavailable,
            Self::TimedOut(_) => Status::TimedOut,
            Self::Frame(_) | Self::Unexpected(_) => Status::Protocol,
            Self::Failed(failure) => failure.status,
            Self::Corrupt { .. } => Status::Corrupt,
        }
    }

    /// Makes a timeout report the time limit of the whole call instead of the limit of the last attempt.
    #[must_use]
    pub fn within(self, call: Deadline) -> Self {
        if matches!(self, Self::TimedOut(_)) { Self::TimedOut(call.allowed()) } else { self }
    }

    /// Turns a handshake's protocol or authentication error into `Refused`. For callers that know their token to be
    /// valid, such an error means that an unrelated server has taken over the address.
    pub(crate) fn unreachable_if_stranger(self) -> Self {
        match self.status() {
            _ if matches!(&self, Self::Failed(refusal) if refusal.cause == Cause::EndedToken) => self,
            Status::Protocol | Status::Unauthenticated => Self::stranger(&self),
            _ => self,
        }
    }

    /// The fault for an address that now belongs to another server.
    pub(crate) fn stranger(why: &dyn core::fmt::Display) -> Self {
        Self::Refused(io::Error::other(format!("another server answers there ({why})")))
    }

    /// Whether the peer has answered, so that the connection can be used for further requests.
    pub fn is_answer(&self) -> bool {
        match self {
            Self::Failed(failure) => failure.status != Status::Protocol,
            Self::Corrupt { .. } => true,
            _ => false,
        }
    }

    /// Describes the fault of the connection to `address` in a message for users.
    pub fn describe(&self, address: &str) -> String {
        match self {
            Self::Failed(failure) => failure.message.clone(),
            Self::Refused(error) => {
                format!("cannot connect to {address}: {error}; check the address, and that Citius is running there")
            }
            Self::Broken(error) => format!("the connection to {address} was lost: {error}"),
            Self::TimedOut(allowed) => format!("{address} did not answer within {:?}", round_to_ms(*allowed)),
            Self::Frame(error) => format!("{address} violated the protocol: {error}"),
            Self::Unexpected(what) => format!("{address} violated the protocol: {what}"),
            Self::Corrupt { offset } => format!("data from {address} does not match its checksum at offset {offset}"),
        }
    }

    /// Converts the fault into the failure that a server reports after it has called `address`. Protocol violations
    /// become `Unavailable`.
    pub fn into_failure(self, address: &str) -> Failure {
        match self {
            Self::Failed(failure) => failure,
            Self::Frame(_) | Self::Unexpected(_) => Failure::new(Status::Unavailable, self.describe(address)),
            _ => Failure::new(self.status(), self.describe(address)),
        }
    }

    /// As [`Fault::into_failure`], for an attempt to connect. No request was sent, so a timeout becomes `Unavailable`
    /// too.
    pub fn into_unreachable(self, address: &str) -> Failure {
        match self {
            Self::TimedOut(_) => Failure::new(Status::Unavailable, self.describe(address)),
            _ => self.into_failure(address),
        }
    }
}

/// Faults are cloned because every caller that shares a connection receives the connection's fault.
impl Clone for Fault {
    fn clone(&self) -> Self {
        let copy = |error: &io::Error| io::Error::new(error.kind(), error.to_string());
        match self {
            Self::Refused(error) => Self::Refused(copy(error)),
            Self::Broken(error) => Self::Broken(copy(error)),
            Self::TimedOut(allowed) => Self::TimedOut(*allowed),
            Self::Frame(error) => Self::Frame(*error),
            Self::Unexpected(what) => Self::Unexpected(what),
            Self::Failed(failure) => Self::Failed(failure.clone()),
            Self::Corrupt { offset } => Self::Corrupt { offset: *offset },
        }
    }
}

impl From<Fault> for io::Error {
    fn from(fault: Fault) -> Self {
        match fault {
            Fault::Refused(error) | Fault::Broken(error) => error,
            other => Self::other(other),
        }
    }
}

/// Rounds a time to milliseconds for error messages: what is left of a deadline has meaningless further digits.
pub fn round_to_ms(time: Duration) -> Duration {
    Duration::from_millis((time.as_secs_f64() * 1e3).round() as u64)
}
