//! Classifies the outcomes of requests. The limiter, retries and the circuit breaker share this classification.

use std::time::Duration;

use citius_wire::FAILURE_NAMES;

/// Reasons why a request got no good answer.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub enum Failure {
    /// No connection was made, so the server has not seen the request.
    Unreachable,
    /// No answer within the timeout. The server may have processed the request.
    TimedOut,
    /// The connection broke before the whole answer arrived. The server may have processed the request.
    Broken,
    /// The server rejected the request because it gets too many: 429, 498, 503, `SlowDown`. It has not processed it.
    Throttled,
    /// The server failed: any other 5xx. It may have processed the request.
    Server,
    /// The server refused the request, and would refuse it again.
    Refused,
}

impl Failure {
    /// All kinds, in the order of [`MountTraffic::failures`](citius_wire::MountTraffic::failures).
    pub const ALL: [Self; FAILURE_NAMES.len()] =
        [Self::Unreachable, Self::TimedOut, Self::Broken, Self::Throttled, Self::Server, Self::Refused];

    /// Its name in metrics.
    pub fn name(self) -> &'static str {
        FAILURE_NAMES[self as usize]
    }

    /// Whether there was no sign of life from the server.
    pub(super) fn is_silence(self) -> bool {
        matches!(self, Self::Unreachable | Self::TimedOut)
    }

    /// Whether fewer concurrent requests might have avoided the failure.
    pub(super) fn is_overload(self) -> bool {
        matches!(self, Self::Throttled | Self::TimedOut)
    }
}

/// Classification of the outcome of one attempt.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Verdict {
    /// The server answered, perhaps that a file does not exist.
    Good,
    /// The server or the connection failed.
    Bad {
        /// The kind of failure.
        failure: Failure,
        /// Minimum delay that the server asks for.
        retry_after: Option<Duration>,
    },
}

impl Verdict {
    /// Creates a failure without a delay from the server.
    pub fn bad(failure: Failure) -> Self {
        Self::Bad { failure, retry_after: None }
    }

    pub(super) fn is_good(self) -> bool {
        self == Self::Good
    }
}
