//! Converts Citius errors to S3 error codes, and keeps their messages.

use citius_client::Status;
use http::{HeaderMap, HeaderName, HeaderValue, StatusCode};
use s3s::{S3Error, S3ErrorCode};

pub(crate) type Result<T, E = Error> = core::result::Result<T, E>;

#[derive(Debug)]
pub(crate) enum Error {
    Refused(S3Error),
    /// An error of the cluster. It is converted late, so that callers can still match on its status.
    Cluster(citius_client::Error),
}

/// Builds an error from an S3 error code and a formatted message.
macro_rules! refusal {
    ($code:ident, $($message:tt)+) => {
        $crate::error::Error::Refused(s3s::s3_error!($code, $($message)+))
    };
}
pub(crate) use refusal;

impl Error {
    /// Builds an error with an explicit code and HTTP status. Use it if the `s3s` crate lacks the code, or would choose
    /// a different status for it.
    pub(crate) fn with_code(status: StatusCode, code: &'static str, message: &'static str) -> Self {
        let mut error = S3Error::with_message(S3ErrorCode::Custom(code.into()), message);
        error.set_status_code(status);
        Self::Refused(error)
    }

    pub(crate) fn with_header(self, name: HeaderName, value: &str) -> Self {
        let mut error = S3Error::from(self);
        error.set_headers(HeaderMap::from_iter(HeaderValue::try_from(value).map(|value| (name, value))));
        Self::Refused(error)
    }

    pub(crate) fn status(&self) -> Option<Status> {
        match self {
            Self::Refused(_) => None,
            Self::Cluster(error) => Some(error.status()),
        }
    }

    /// Whether the error means that the object does not exist: its path is missing, has the wrong type, or is invalid.
    pub(crate) fn is_absent(&self) -> bool {
        matches!(
            self.status(),
            Some(Status::NotFound | Status::NotADirectory | Status::IsADirectory | Status::InvalidName)
        )
    }
}

impl From<citius_client::Error> for Error {
    fn from(error: citius_client::Error) -> Self {
        Self::Cluster(error)
    }
}

impl From<citius_wire::Failure> for Error {
    fn from(failure: citius_wire::Failure) -> Self {
        Self::Cluster(failure.into())
    }
}

impl From<Error> for S3Error {
    fn from(error: Error) -> Self {
        let error = match error {
            Error::Refused(mut error) => {
                if let Some(message) = error.message().map(printable) {
                    error.set_message(message);
                }
                return error;
            }
            Error::Cluster(error) => error,
        };
        let code = match error.status() {
            Status::NotFound => S3ErrorCode::NoSuchKey,
            // Answer 400 instead of 409, which some clients retry and others take for a lost race.
            Status::AlreadyExists | Status::NotADirectory | Status::IsADirectory => S3ErrorCode::InvalidRequest,
            Status::InvalidArgument | Status::InvalidName => S3ErrorCode::InvalidArgument,
            Status::PermissionDenied | Status::Unauthenticated | Status::ReadOnly | Status::EscapesMount => {
                S3ErrorCode::AccessDenied
            }
            Status::Unsupported => S3ErrorCode::NotImplemented,
            Status::Busy | Status::FileBusy => S3ErrorCode::SlowDown,
            Status::Aborted | Status::Conflict | Status::VersionChanged | Status::TimedOut | Status::LogStopped => {
                S3ErrorCode::ServiceUnavailable
            }
            status if status.is_retryable() => S3ErrorCode::ServiceUnavailable,
            _ => S3ErrorCode::InternalError,
        };
        if code.status_code().is_some_and(|status| status.is_server_error()) {
            tracing::warn!(%error, "an S3 request has failed");
        }
        Self::with_message(code, printable(&error.to_string()))
    }
}

/// XML cannot hold control characters.
fn printable(message: &str) -> String {
    message.replace(char::is_control, "?")
}
