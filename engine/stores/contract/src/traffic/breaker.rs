//! Circuit breaker (Nygard, "Release It!", 2007): stops sending requests to a server that does not answer.
//!
//! ```text
//!            FAILURES_MIN requests without an answer for SILENCE_MIN
//!   closed ───────────────────────────────────────────────────▶ open
//!     ▲                                                        │   ▲
//!     │ any answer                       its timeout is over   │   │ no answer again: twice the timeout
//!     │                                                        ▼   │
//!     └───────────────────────────────────────────────────── half-open (one probe)
//! ```
//! A request has no answer if the connection fails or the answer does not arrive in time. The breaker needs both a
//! number of requests and a duration, because forty reads may fail in the one second in which a server restarts. Every
//! answer counts, even 503: overload is the limiter's responsibility.

use std::time::{Duration, Instant};

use citius_wire::BreakerState;

/// Number of consecutive requests without an answer before the breaker opens.
const FAILURES_MIN: u32 = 5;
/// Duration without an answer before the breaker opens.
const SILENCE_MIN: Duration = Duration::from_secs(2);
/// How long the breaker stays open the first time.
const OPEN_TIMEOUT_FIRST: Duration = Duration::from_secs(1);
/// How long the breaker stays open at most. A server can be back for this long before it is noticed.
const OPEN_TIMEOUT_MAX: Duration = Duration::from_secs(15);
/// Maximum length of a stored reason in bytes.
const REASON_BYTES_MAX: usize = 256;

/// Permission to send a request. It must be returned with the outcome.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Admission {
    /// An ordinary request.
    Ordinary,
    /// The single trial request that is allowed while the breaker is half-open. Probes are numbered, so that the
    /// outcome of an older probe is not mistaken for that of the current one.
    Probe(u64),
}

/// The breaker is open: no request may be sent now.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct BreakerOpen {
    /// Time until the next request may be sent.
    pub(super) wait: Duration,
    /// The error of the last request.
    pub(super) reason: String,
}

/// The state of the circuit breaker, with the last error. It reads no clock: callers pass in the time.
#[derive(Debug, Default)]
pub(super) struct Breaker {
    phase: Phase,
    /// The last error since the server last answered.
    reason: String,
    /// Number of probes so far.
    probes: u64,
}

#[derive(Debug, Clone, Copy)]
enum Phase {
    /// Number of consecutive requests without an answer, and the time of the first.
    Closed { failures: u32, silent_since: Option<Instant> },
    /// No request may be sent before `until`.
    Open { until: Instant, timeout: Duration },
    /// The probe with this number is in progress.
    HalfOpen { timeout: Duration, probe: u64 },
}

impl Default for Phase {
    fn default() -> Self {
        Self::Closed { failures: 0, silent_since: None }
    }
}

impl Breaker {
    pub(super) fn state(&self) -> BreakerState {
        match self.phase {
            Phase::Closed { .. } => BreakerState::Closed,
            Phase::Open { .. } => BreakerState::Open,
            Phase::HalfOpen { .. } => BreakerState::HalfOpen,
        }
    }

    /// The reason why the breaker is not closed; empty if it is.
    pub(super) fn reason(&self) -> &str {
        if self.state() == BreakerState::Closed { "" } else { &self.reason }
    }

    /// The error of the last request if the server has not answered since; empty otherwise.
    pub(super) fn silence_reason(&self) -> &str {
        &self.reason
    }

    /// Asks for permission to send a request.
    pub(super) fn admit(&mut self, now: Instant) -> Result<Admission, BreakerOpen> {
        match self.phase {
            Phase::Closed { .. } => Ok(Admission::Ordinary),
            Phase::Open { until, timeout } if now >= until => {
                self.probes += 1;
                self.phase = Phase::HalfOpen { timeout, probe: self.probes };
                Ok(Admission::Probe(self.probes))
            }
            Phase::Open { until, .. } => Err(BreakerOpen { wait: until - now, reason: self.reason.clone() }),
            Phase::HalfOpen { .. } => Err(BreakerOpen { wait: Duration::ZERO, reason: self.reason.clone() }),
        }
    }

    /// Records an answer to any request, and closes the breaker.
    pub(super) fn record_answer(&mut self) {
        self.phase = Phase::default();
        self.reason.clear();
    }

    /// Records that a request got no answer.
    pub(super) fn record_silence(&mut self, admission: Admission, reason: &str, now: Instant) {
        self.phase = match (self.phase, admission) {
            (Phase::HalfOpen { timeout, probe }, Admission::Probe(number)) if probe == number => {
                let timeout = (timeout * 2).min(OPEN_TIMEOUT_MAX);
                Phase::Open { until: now + timeout, timeout }
            }
            (Phase::Closed { failures, silent_since }, _) => {
                let failures = failures.saturating_add(1);
                let since = silent_since.unwrap_or(now);
                if failures >= FAILURES_MIN && now.saturating_duration_since(since) >= SILENCE_MIN {
                    Phase::Open { until: now + OPEN_TIMEOUT_FIRST, timeout: OPEN_TIMEOUT_FIRST }
                } else {
                    Phase::Closed { failures, silent_since: Some(since) }
                }
            }
            // Requests from before the breaker opened say nothing new.
            (other, _) => other,
        };
        let ends = reason.char_indices().map(|(at, c)| at + c.len_utf8());
        let end = ends.take_while(|end| *end <= REASON_BYTES_MAX).last().unwrap_or(0);
        reason[..end].clone_into(&mut self.reason);
    }

    /// Records that a request was dropped before its outcome was known. The next request can then be the probe.
    pub(super) fn record_dropped(&mut self, admission: Admission, now: Instant) {
        if let (Phase::HalfOpen { timeout, probe }, Admission::Probe(number)) = (self.phase, admission)
            && probe == number
        {
            self.phase = Phase::Open { until: now, timeout };
        }
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn opened(start: Instant) -> Breaker {
        let mut breaker = Breaker::default();
        for i in 0..FAILURES_MIN {
            breaker.record_silence(Admission::Ordinary, "connection refused", start + i * SILENCE_MIN);
        }
        assert_eq!((breaker.state(), breaker.reason()), (BreakerState::Open, "connection refused"));
        breaker
    }

    #[test]
    fn failures_at_one_moment_do_not_open_it() {
        let mut breaker = Breaker::default();
        let start = Instant::now();
        (0..1000).for_each(|_| breaker.record_silence(Admission::Ordinary, "x", start));
        assert_eq!(breaker.state(), BreakerState::Closed);
        breaker.record_silence(Admission::Ordinary, "x", start + SILENCE_MIN);
        assert_eq!(breaker.state(), BreakerState::Open);
        // An answer resets the count.
        let mut breaker = Breaker::default();
        (0..1000).for_each(|_| breaker.record_silence(Admission::Ordinary, "x", start));
        breaker.record_answer();
        breaker.record_silence(Admission::Ordinary, "x", start + SILENCE_MIN);
        assert_eq!((breaker.state(), breaker.reason()), (BreakerState::Closed, ""));
    }

    #[test]
    fn timeouts_double_up_to_the_maximum() {
        let mut now = Instant::now();
        let mut breaker = opened(now);
        let mut timeouts = Vec::new();
        for _ in 0..7 {
            let wait = loop {
                match breaker.admit(now) {
                    Err(open) => now += open.wait,
                    Ok(admission) => {
                        breaker.record_silence(admission, "still", now);
                        break breaker.admit(now).unwrap_err().wait;
                    }
                }
            };
            timeouts.push(wait.as_secs());
        }
        assert_eq!(timeouts, [2, 4, 8, 15, 15, 15, 15]);
        breaker.record_answer();
        assert_eq!(breaker.admit(now), Ok(Admission::Ordinary));
    }

    #[test]
    fn dropped_probe_allows_the_next_one() {
        let start = Instant::now();
        let mut breaker = opened(start);
        let later = start + Duration::from_secs(60);
        let probe = breaker.admit(later).unwrap();
        assert!(breaker.admit(later).is_err());
        breaker.record_dropped(probe, later);
        assert_eq!(breaker.admit(later), Ok(Admission::Probe(2)));
    }

    proptest! {
        /// In any order of events, there is exactly one probe while the breaker is half-open, and the outcome of
        /// another request is never taken for that of the probe.
        #[test]
        fn never_more_than_one_probe(steps in prop::collection::vec((0_u8..6, 0_u64..3000, 0_usize..8), 0..300)) {
            let mut now = Instant::now();
            let mut breaker = Breaker::default();
            let mut in_progress: Vec<Admission> = Vec::new();
            for (step, ms, which) in steps {
                now += Duration::from_millis(ms);
                let ended = (step > 2 && !in_progress.is_empty()).then(|| in_progress.swap_remove(which % in_progress.len()));
                match (step, ended) {
                    (_, None) => in_progress.extend(breaker.admit(now)),
                    (3, Some(admission)) => breaker.record_dropped(admission, now),
                    (4, Some(_)) => breaker.record_answer(),
                    (_, Some(admission)) => breaker.record_silence(admission, "silence", now),
                }
                let asking = in_progress.iter().filter(|admission| **admission == Admission::Probe(breaker.probes)).count();
                if breaker.state() == BreakerState::HalfOpen {
                    prop_assert_eq!(asking, 1);
                }
            }
        }
    }

    #[test]
    fn long_reasons_are_truncated_between_characters() {
        let mut breaker = Breaker::default();
        breaker.record_silence(Admission::Ordinary, &"ü".repeat(1000), Instant::now());
        breaker.record_silence(Admission::Ordinary, &format!("x{}", "ü".repeat(1000)), Instant::now());
        assert!(breaker.reason.len() <= REASON_BYTES_MAX && breaker.reason.starts_with("xü"));
    }
}
