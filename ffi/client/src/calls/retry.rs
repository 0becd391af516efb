//! Decides whether and when to retry a failed attempt.

use crate::client::ClientInner;
use crate::error::Error;
use crate::stats::add;
use citius_rpc::{Backoff, Deadline, Fault, Peer};
use citius_wire::Status;
use core::time::Duration;
use std::time::Instant;

/// Consecutive attempts that must find a peer unreachable before the call fails early. A single long attempt may have
/// transferred most of its bytes before it failed.
const UNREACHABLE_ATTEMPTS_MIN: u32 = 3;

/// The pauses between the attempts of a call.
pub(crate) const BACKOFF: Backoff = Backoff::new(Duration::from_millis(2), Duration::from_millis(500));

/// The retry state of one call.
pub(crate) struct Retry<'a> {
    deadline: Deadline,
    backoff: Backoff,
    is_single_attempt: bool,
    /// Whether the next broken idle connection is replaced without a pause.
    has_immediate_retry: bool,
    /// The last error other than a timeout.
    last_error: Option<Error>,
    /// When the peer was first found unreachable, and the number of attempts since.
    unreachable_since: Option<(Instant, u32)>,
    /// When the first attempt failed.
    waiting_since: Option<Instant>,
    client: &'a ClientInner,
}

impl<'a> Retry<'a> {
    pub(crate) fn new(deadline: Deadline, client: &'a ClientInner) -> Self {
        Self {
            deadline,
            backoff: BACKOFF,
            is_single_attempt: false,
            has_immediate_retry: true,
            last_error: None,
            unreachable_since: None,
            waiting_since: None,
            client,
        }
    }

    /// Makes the call fail instead of pausing for another attempt.
    pub(crate) fn single_attempt(self, is_single_attempt: bool) -> Self {
        Self { is_single_attempt, ..self }
    }

    pub(crate) fn deadline(&self) -> Deadline {
        self.deadline
    }

    pub(crate) fn set_deadline(&mut self, deadline: Deadline) {
        self.deadline = deadline;
    }

    /// The call made progress: clears earlier errors and sets the deadline for the rest.
    pub(crate) fn record_progress(&mut self, deadline: Deadline) {
        self.set_deadline(deadline);
        self.unreachable_since = None;
        self.last_error = None;
        self.waiting_since = None;
    }

    /// Waits until the next attempt after a failure on a connection.
    ///
    /// # Errors
    /// The final error of the call, if a retry cannot help or no time is left.
    pub(crate) async fn wait_after(&mut self, fault: Fault, peer: &Peer, was_idle: bool) -> Result<(), Error> {
        let is_broken_idle = was_idle && matches!(fault, Fault::Broken(_));
        if is_broken_idle {
            peer.close_idle();
        }
        let retryable = is_retryable(&fault);
        // A worker that reports an unavailable store, as one that cannot be reached.
        let is_unreachable = match &fault {
            Fault::Refused(_) => true,
            Fault::Failed(failure) => failure.status == Status::Unavailable,
            _ => false,
        };
        let error = Error::from_fault(fault, peer.name());
        if !retryable {
            return Err(error);
        }
        if is_broken_idle && self.take_immediate_retry() {
            return Ok(());
        }
        if is_unreachable {
            return self.wait_unreachable(error).await;
        }
        self.wait(error).await
    }

    /// As [`Retry::wait`], after an error that shows the peer to be unreachable.
    ///
    /// # Errors
    /// `error`, if no time is left or the peer has been unreachable for too long.
    pub(crate) async fn wait_unreachable(&mut self, error: Error) -> Result<(), Error> {
        // A peer, or the store behind it, may stay unreachable for the time limit of a call. That of a transfer, which
        // may be much longer, does not apply since no bytes move.
        let config = &self.client.config;
        let (since, attempts) = self.unreachable_since.get_or_insert((config.runtime.now(), 0));
        *attempts += 1;
        if *attempts >= UNREACHABLE_ATTEMPTS_MIN && config.runtime.elapsed(*since) >= config.timeout {
            return Err(self.give_up(error, config.timeout));
        }
        self.back_off(error).await
    }

    /// Takes the one retry without a pause that a call may make after a broken idle connection. A restarted peer has
    /// broken all idle connections, and the next connection is a new one.
    pub(crate) fn take_immediate_retry(&mut self) -> bool {
        let can_retry = core::mem::replace(&mut self.has_immediate_retry, false);
        if can_retry {
            add(&self.client.stats.retries, 1);
        }
        can_retry
    }

    /// Waits until the next attempt after a retryable error that a reachable peer returned.
    ///
    /// # Errors
    /// `error`, if no time is left.
    pub(crate) async fn wait(&mut self, error: Error) -> Result<(), Error> {
        self.unreachable_since = None;
        self.back_off(error).await
    }

    async fn back_off(&mut self, error: Error) -> Result<(), Error> {
        if self.is_single_attempt {
            return Err(error);
        }
        let runtime = self.client.config.runtime;
        let waited = runtime.elapsed(*self.waiting_since.get_or_insert(runtime.now()));
        if !self.client.config.may_wait(&error, waited + error.retry_after().unwrap_or_default()) {
            return Err(self.give_up(error, waited));
        }
        if let Some(pause) = error.retry_after() {
            // A caller that cannot wait for the end of a rate limit learns of it at once, and can pass it on.
            if self.deadline.remaining().is_none_or(|left| left <= pause) {
                return Err(error);
            }
            runtime.sleep(pause).await;
        }
        if !self.backoff.pause(self.deadline).await {
            return Err(self.give_up(error, self.deadline.allowed()));
        }
        add(&self.client.stats.retries, 1);
        if error.status() != Status::TimedOut {
            self.last_error = Some(error);
        }
        Ok(())
    }

    /// The final error of the call. The last attempt may have had no time left, so an earlier error replaces its
    /// timeout.
    fn give_up(&mut self, error: Error, allowed: Duration) -> Error {
        let cause = self.last_error.take().filter(|_| error.status() == Status::TimedOut);
        cause.unwrap_or(error).given_up_after(allowed)
    }

    /// The error to report instead of `error`: if that is only a timeout, the last error that used up the time.
    pub(crate) fn root_cause(&self, error: Error) -> Error {
        match &self.last_error {
            Some(last_error) if error.status() == Status::TimedOut => {
                last_error.clone().given_up_after(self.deadline.allowed())
            }
            _ => error,
        }
    }
}

/// Whether the same request may succeed soon. Timeouts count, since only the attempt may have timed out; if the whole
/// call did, no time is left for another attempt.
pub(crate) fn is_retryable(fault: &Fault) -> bool {
    match fault {
        Fault::Refused(_) | Fault::Broken(_) | Fault::TimedOut(_) => true,
        // Repeating the request cannot correct a wrong ring. Callers that route by a ring handle this status first.
        Fault::Failed(failure) => failure.status.is_retryable() && failure.status != Status::WrongEpoch,
        _ => false,
    }
}
