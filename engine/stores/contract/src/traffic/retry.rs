//! Decides whether and when a request is retried. Nothing else decides that.
//!
//! - [`may_repeat`]: which failures of which requests are retried.
//! - [`RetrySchedule`]: how often and how long one call is retried, with exponential backoff and full jitter (Brooker,
//!   "Exponential Backoff and Jitter", AWS Architecture Blog 2015). A server's Retry-After is the minimum delay.
//! - [`RetryBudget`]: a token bucket for the whole mount, so that a failing server gets few requests besides first
//!   attempts.
//! - [`retry_while_contended`]: the same schedule for a request that a healthy server refused because of another one.
//!
//! Except in the last, time and random numbers are parameters.

use std::{
    hash::{BuildHasher, RandomState},
    sync::atomic::{AtomicU64, Ordering::Relaxed},
    time::{Duration, Instant},
};

use super::Failure;

/// Upper bound of the delay before the first retry. It doubles with each retry.
const BACKOFF_FIRST: Duration = Duration::from_millis(100);
/// Upper bound of the delay before any retry, unless the server asks for more.
const BACKOFF_MAX: Duration = Duration::from_secs(10);
/// Retries that each request adds to the budget.
const BUDGET_PER_REQUEST: f64 = 0.2;
/// Retries that each second adds to the budget, so that a mount with few requests can also retry.
const BUDGET_PER_SECOND: f64 = 1.0;
/// Maximum and initial number of retries in the budget.
const BUDGET_MAX: f64 = 100.0;

/// Whether a request can be repeated without knowing its first outcome.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Idempotency {
    /// Repeating it has no further effect, or the caller recognizes its own work when the second request is refused.
    Idempotent,
    /// Repeating it does damage if the server processed the first request and only the answer was lost.
    NotIdempotent,
    /// It cannot be repeated, because its content is consumed by the first attempt.
    NotReplayable,
}

/// Whether a request can be retried after this failure.
pub(super) fn may_repeat(failure: Failure, idempotency: Idempotency) -> bool {
    match failure {
        Failure::Unreachable | Failure::Throttled => idempotency != Idempotency::NotReplayable,
        Failure::TimedOut | Failure::Broken | Failure::Server => idempotency == Idempotency::Idempotent,
        Failure::Refused => false,
    }
}

/// The remaining retries of one call.
#[derive(Debug)]
pub(super) struct RetrySchedule {
    retries_left: u32,
    backoff: Duration,
    deadline: Instant,
}

impl RetrySchedule {
    pub(super) fn new(retries_max: u32, deadline: Instant) -> Self {
        Self { retries_left: retries_max, backoff: BACKOFF_FIRST, deadline }
    }

    /// Whether there was no retry yet.
    pub(super) fn is_unused(&self) -> bool {
        self.backoff == BACKOFF_FIRST
    }

    /// The time after which no retry begins.
    pub(super) fn deadline(&self) -> Instant {
        self.deadline
    }

    /// Returns the delay before the next attempt, or `None` if there must not be one. `chance` is uniform in 0..1.
    pub(super) fn next(&mut self, retry_after: Option<Duration>, now: Instant, chance: f64) -> Option<Duration> {
        self.retries_left = self.retries_left.checked_sub(1)?;
        let pause = self.backoff.mul_f64(chance).max(retry_after.unwrap_or_default());
        self.backoff = (self.backoff * 2).min(BACKOFF_MAX);
        // A time that the clock cannot represent is after every deadline.
        let next = now.checked_add(pause)?;
        (next < self.deadline).then_some(pause)
    }
}

/// Sends a request, and retries it up to `retries_max` times while `is_contended` says that it conflicted with another
/// request for the same file. Returns the last answer, and whether the request was retried.
///
/// # Errors
/// The first error of `request`.
pub async fn retry_while_contended<T, F: Future<Output = crate::Result<T>>>(
    retries_max: u32,
    request: impl Fn() -> F,
    is_contended: impl Fn(&T) -> bool,
) -> crate::Result<(T, bool)> {
    let start = Instant::now();
    let mut schedule = RetrySchedule::new(retries_max, start + BACKOFF_MAX * 2);
    loop {
        let answer = request().await?;
        // The conflicting request needs time to finish, so always wait at least half of the maximum backoff.
        let chance = || Jitter::new().sample().midpoint(1.0);
        match is_contended(&answer).then(|| schedule.next(None, start, chance())).flatten() {
            Some(pause) => tokio::time::sleep(pause).await,
            None => return Ok((answer, !schedule.is_unused())),
        }
    }
}

/// The retries that a mount can make.
#[derive(Debug)]
pub(super) struct RetryBudget {
    tokens: f64,
    filled: Instant,
}

impl RetryBudget {
    pub(super) fn new(now: Instant) -> Self {
        Self { tokens: BUDGET_MAX, filled: now }
    }

    /// Adds the share of a new request.
    pub(super) fn deposit(&mut self) {
        self.tokens = (self.tokens + BUDGET_PER_REQUEST).min(BUDGET_MAX);
    }

    /// Takes one retry from the budget. Returns false if the budget is empty.
    pub(super) fn withdraw(&mut self, now: Instant) -> bool {
        let idle = now.saturating_duration_since(self.filled).as_secs_f64();
        self.tokens = (self.tokens + idle * BUDGET_PER_SECOND).min(BUDGET_MAX);
        self.filled = self.filled.max(now);
        let granted = self.tokens >= 1.0;
        if granted {
            self.tokens -= 1.0;
        }
        granted
    }
}

/// Random numbers for the jitter of delays: SplitMix64 (Steele, Lea and Flood 2014) from a random seed.
#[derive(Debug)]
pub(super) struct Jitter(AtomicU64);

impl Jitter {
    pub(super) fn new() -> Self {
        Self(AtomicU64::new(RandomState::new().hash_one("backoff")))
    }

    /// Returns a random number, uniform in 0..1.
    pub(super) fn sample(&self) -> f64 {
        const STEP: u64 = 0x9e37_79b9_7f4a_7c15;
        let mut bits = self.0.fetch_add(STEP, Relaxed).wrapping_add(STEP);
        bits = (bits ^ (bits >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
        bits = (bits ^ (bits >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
        ((bits ^ (bits >> 31)) >> 11) as f64 / (1_u64 << 53) as f64
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    #[test]
    fn repeats_only_idempotent_requests_after_unknown_outcomes() {
        let repeated = |idempotency| Failure::ALL.into_iter().filter(move |failure| may_repeat(*failure, idempotency));
        assert_eq!(
            repeated(Idempotency::NotIdempotent).collect::<Vec<_>>(),
            [Failure::Unreachable, Failure::Throttled]
        );
        assert_eq!(repeated(Idempotency::Idempotent).count(), Failure::ALL.len() - 1);
        assert_eq!(repeated(Idempotency::NotReplayable).count(), 0);
        assert!(!may_repeat(Failure::Refused, Idempotency::Idempotent));
    }

    /// Callers that failed together retry at different times.
    #[test]
    fn jitter_spreads_the_delays() {
        let now = Instant::now();
        let pause = |chance| RetrySchedule::new(1, now + BACKOFF_MAX).next(None, now, chance).unwrap();
        assert_eq!([0.0, 0.5].map(pause), [Duration::ZERO, BACKOFF_FIRST / 2]);
    }

    proptest! {
        /// Delays stay in their bounds, are at least as long as the server asks, and end before the deadline.
        #[test]
        fn retries_are_limited_in_number_and_time(
            retries_max in 0_u32..20,
            timeout_ms in 0_u64..60_000,
            steps in prop::collection::vec((0.0_f64..1.0, prop::option::of(0_u64..20_000)), 30),
        ) {
            let start = Instant::now();
            let deadline = start + Duration::from_millis(timeout_ms);
            let mut schedule = RetrySchedule::new(retries_max, deadline);
            let mut now = start;
            let mut retries = 0;
            for (chance, after) in steps {
                let after = after.map(Duration::from_millis);
                let Some(pause) = schedule.next(after, now, chance) else { break };
                retries += 1;
                let backoff = BACKOFF_FIRST.mul_f64(f64::from(1 << (retries - 1).min(20))).min(BACKOFF_MAX);
                prop_assert!(pause >= after.unwrap_or_default());
                prop_assert!(pause <= backoff.max(after.unwrap_or_default()));
                now += pause;
                prop_assert!(now < deadline);
            }
            prop_assert!(retries <= retries_max);
        }

        /// Ten thousand requests to a server that always fails, each with many retries. The number of retries is
        /// limited to the budget's share per request, its initial size, and one per second.
        #[test]
        fn budget_limits_retries_of_a_failing_server(gap_ms in 0_u64..20) {
            const REQUESTS: u64 = 10_000;
            let start = Instant::now();
            let mut budget = RetryBudget::new(start);
            let mut now = start;
            let mut retries = 0;
            for _ in 0..REQUESTS {
                budget.deposit();
                now += Duration::from_millis(gap_ms);
                let mut schedule = RetrySchedule::new(10, now + Duration::from_secs(3600));
                while schedule.next(None, now, 0.5).is_some() && budget.withdraw(now) {
                    retries += 1;
                }
            }
            let seconds = (now - start).as_secs_f64();
            let most = BUDGET_PER_REQUEST * REQUESTS as f64 + BUDGET_MAX + seconds * BUDGET_PER_SECOND;
            prop_assert!(f64::from(retries) <= most, "{retries} retries, at most {most}");
            prop_assert!(f64::from(retries) >= 0.9 * (most - BUDGET_MAX), "{retries} retries: the budget is not usable");
        }
    }

    #[test]
    fn endless_delay_ends_the_retries() {
        let now = Instant::now();
        let mut schedule = RetrySchedule::new(1, now + Duration::from_secs(60));
        assert_eq!(schedule.next(Some(Duration::MAX), now, 0.0), None);
    }

    #[test]
    fn empty_budget_refills_with_time() {
        let start = Instant::now();
        let mut budget = RetryBudget::new(start);
        while budget.withdraw(start) {}
        assert!(!budget.withdraw(start + Duration::from_millis(900)));
        assert!(budget.withdraw(start + Duration::from_millis(1100)));
    }

    #[test]
    fn jitter_is_uniform() {
        let jitter = Jitter::new();
        let mut tenths = [0; 10];
        for _ in 0..10_000 {
            tenths[(jitter.sample() * 10.0) as usize] += 1;
        }
        assert!(tenths.iter().all(|count| (800..1200).contains(count)), "{tenths:?}");
    }
}
