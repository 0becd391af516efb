//! Hedged requests for slow reads (Dean and Barroso, "The Tail at Scale", 2013).
//!
//! If a read has no answer after the time in which [`HEDGE_PERCENT`] of this mount's reads had one, it is
//! requested a second time. The first good answer is used. Only for `hedge=on`, because it costs requests: at
//! most [`SHARE_MAX`] of the reads, whatever the latencies are.

use std::time::Duration;

use citius_wire::Latency;

/// Percentage of reads that are fast enough to need no second request. The percentile is rounded up to the end of its
/// bucket, so the delay is never too short, and at most twice too long.
const HEDGE_PERCENT: u64 = 95;
/// Maximum number of hedged requests per read.
const SHARE_MAX: f64 = 0.05;
/// The maximum number of hedged requests that the budget can save up, and so the longest burst of them.
const HEDGES_SAVED_MAX: f64 = 10.0;
/// Number of reads before the first hedged request. With fewer, the quantile is not reliable.
const SAMPLES_MIN: u64 = 100;
/// The number of reads after which the recorded counts are halved, so that recent latencies weigh more.
const SAMPLES_MAX: u64 = 2000;

/// The latencies and the hedging budget of a mount. Has no clock.
#[derive(Debug, Default)]
pub(super) struct Hedger {
    latencies: Latency,
    tokens: f64,
}

impl Hedger {
    /// Starts a read. Returns the delay before its hedged request, or `None` if there must not be one.
    pub(super) fn begin(&mut self) -> Option<Duration> {
        self.tokens = (self.tokens + SHARE_MAX).min(HEDGES_SAVED_MAX);
        let delay_us = self.latencies.percentile_us(HEDGE_PERCENT).filter(|_| self.latencies.count() >= SAMPLES_MIN);
        delay_us.map(Duration::from_micros)
    }

    /// Takes a hedged request from the budget. Returns false if the budget is empty.
    pub(super) fn may_send(&mut self) -> bool {
        let granted = self.tokens >= 1.0;
        if granted {
            self.tokens -= 1.0;
        }
        granted
    }

    /// Records the latency of a read.
    pub(super) fn record(&mut self, latency: Duration) {
        self.latencies.record(latency);
        if self.latencies.count() >= SAMPLES_MAX {
            self.latencies.buckets.iter_mut().for_each(|count| *count /= 2);
        }
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    proptest! {
        /// The limit must hold even if every read is slower than all earlier ones, so that each would be hedged.
        #[test]
        fn hedged_requests_stay_within_their_share(latencies_ms in prop::collection::vec(1_u64..60_000, 1..5000)) {
            let mut hedger = Hedger::default();
            let mut reads = 0;
            let mut hedges = 0;
            for ms in latencies_ms {
                reads += 1;
                let latency = Duration::from_millis(ms);
                if hedger.begin().is_some_and(|delay| latency > delay) && hedger.may_send() {
                    hedges += 1;
                }
                hedger.record(latency);
                prop_assert!(f64::from(hedges) <= f64::from(reads) * SHARE_MAX, "{hedges} of {reads}");
            }
        }
    }

    #[test]
    fn only_slow_reads_are_hedged() {
        let mut hedger = Hedger::default();
        for _ in 0..SAMPLES_MIN {
            assert_eq!(hedger.begin(), None, "too little is known");
            hedger.record(Duration::from_millis(3));
        }
        assert_eq!(hedger.begin(), Some(Duration::from_micros(4096)));
        // One read in thirty takes a second. The hedging delay must still be based on the fast reads.
        for i in 0..3000 {
            hedger.record(if i % 30 == 0 { Duration::from_secs(1) } else { Duration::from_millis(3) });
        }
        assert_eq!(hedger.begin(), Some(Duration::from_micros(4096)));
        // The server becomes slower permanently, and the delay adapts.
        (0..SAMPLES_MAX * 4).for_each(|_| hedger.record(Duration::from_millis(50)));
        assert!(hedger.begin().unwrap() > Duration::from_millis(50));
    }
}
