//! Deadlines of calls, and the backoff between attempts.

use crate::fault::Fault;
use crate::runtime::Runtime;
use crate::system::System;
use core::future::poll_fn;
use core::pin::pin;
use core::task::Poll;
use core::time::Duration;
use std::time::Instant;

/// The minimum time that a request gets, even if its deadline has passed. An earlier step of the call may have taken
/// long, or the process may have been suspended, and that must not make a responsive peer time out.
const GRACE: Duration = Duration::from_millis(50);
/// The cap on timeouts. Longer durations could overflow the clock.
const CENTURY: Duration = Duration::from_secs(100 * 365 * 86_400);

/// The time at which a call gives up, on the clock of a runtime. Also keeps the time allowed in total, for error
/// messages.
#[derive(Clone, Copy, Debug)]
pub struct Deadline {
    runtime: &'static dyn Runtime,
    at: Instant,
    allowed: Duration,
}

impl Deadline {
    /// A deadline `allowed` from now, on the system's clock.
    pub fn after(allowed: Duration) -> Self {
        Self::on(&System, allowed)
    }

    /// A deadline `allowed` from now, on the clock of `runtime`.
    pub fn on(runtime: &'static dyn Runtime, allowed: Duration) -> Self {
        Self { runtime, at: runtime.now() + allowed.min(CENTURY), allowed }
    }

    /// Returns a new deadline with the same timeout, counted from now.
    #[must_use]
    pub fn renewed(&self) -> Self {
        Self::on(self.runtime, self.allowed)
    }

    /// Returns this deadline or the moment `time` from now, whichever is earlier.
    #[must_use]
    pub fn at_most(&self, time: Duration) -> Self {
        let earlier = Self::on(self.runtime, time);
        if earlier.at < self.at { earlier } else { *self }
    }

    /// The time left, or `None` once the deadline has passed.
    pub fn remaining(&self) -> Option<Duration> {
        self.at.checked_duration_since(self.runtime.now()).filter(|left| !left.is_zero())
    }

    /// The time that was allowed in total.
    pub fn allowed(&self) -> Duration {
        self.allowed
    }

    /// Runs a future, and returns `None` if it is still pending at the deadline. No timer is created if the future is
    /// ready at once.
    pub async fn timeout<T>(self, future: impl Future<Output = T>) -> Option<T> {
        self.run(future, Duration::ZERO).await
    }

    /// Runs a request like [`Deadline::timeout`], but allows it at least 50 ms.
    ///
    /// # Errors
    /// `TimedOut`, or the fault of the request.
    pub async fn limit<T>(self, request: impl Future<Output = Result<T, Fault>>) -> Result<T, Fault> {
        self.run(request, GRACE).await.unwrap_or(Err(Fault::TimedOut(self.allowed)))
    }

    async fn run<T>(self, future: impl Future<Output = T>, grace: Duration) -> Option<T> {
        let mut future = pin!(future);
        let mut timer = None;
        poll_fn(|context| match future.as_mut().poll(context) {
            Poll::Ready(output) => Poll::Ready(Some(output)),
            Poll::Pending => {
                let start = || self.runtime.sleep_until(self.at.max(self.runtime.now() + grace));
                timer.get_or_insert_with(start).as_mut().poll(context).map(|()| None)
            }
        })
        .await
    }
}

/// Exponential backoff with jitter, so that callers that failed at the same time do not retry at the same time.
#[derive(Clone, Copy, Debug)]
pub struct Backoff {
    next: Duration,
    max: Duration,
}

impl Backoff {
    /// The first pause takes up to `first`. Each further one may take twice as long, up to `max`.
    pub const fn new(first: Duration, max: Duration) -> Self {
        Self { next: first, max }
    }

    /// Returns a random pause between half and all of the current limit, and doubles the limit up to the maximum.
    pub fn next_pause(&mut self, runtime: &dyn Runtime) -> Duration {
        let limit = self.next;
        self.next = (limit * 2).min(self.max);
        // If no random byte is available, the pause merely has no jitter.
        let mut random = [0];
        drop(runtime.fill_random(&mut random));
        limit / 2 + limit / 512 * u32::from(random[0])
    }

    /// Sleeps until the next attempt. Returns `false` at once if the deadline would pass during the pause.
    pub async fn pause(&mut self, deadline: Deadline) -> bool {
        let pause = self.next_pause(deadline.runtime);
        let has_time = deadline.remaining().is_some_and(|left| left > pause);
        if has_time {
            deadline.runtime.sleep(pause).await;
        }
        has_time
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::system::block_on;

    const MS: Duration = Duration::from_millis(1);

    #[test]
    fn pauses_double_up_to_their_limit_and_differ() {
        let mut backoff = Backoff::new(2 * MS, 16 * MS);
        for limit in [2, 4, 8, 16, 16] {
            let pause = backoff.next_pause(&System);
            assert!((limit * MS / 2..=limit * MS).contains(&pause), "{pause:?}");
        }
        let first = backoff.next_pause(&System);
        assert!((0..100).any(|_| backoff.next_pause(&System) != first));
    }

    #[test]
    fn no_pause_ends_after_the_deadline() {
        let mut backoff = Backoff::new(MS, MS);
        assert!(block_on(backoff.pause(Deadline::after(Duration::MAX))));
        assert!(!block_on(backoff.pause(Deadline::after(MS / 4))));
    }

    #[test]
    fn only_a_future_that_waits_times_out() {
        let passed = Deadline::after(Duration::ZERO);
        assert_eq!(block_on(passed.timeout(async { 7 })), Some(7));
        assert_eq!(block_on(passed.timeout(core::future::pending::<()>())), None);
    }
}
