//! A histogram of request latencies with fixed logarithmic buckets.
//!
//! ```text
//!  bucket     0        1        2      …      20        21
//!  below   128 µs   256 µs   512 µs    …    134 s    unbounded
//! ```
//! A quantile is the upper bound of its bucket, so it is never too low and at most twice too high. A hedged request
//! that waits for a quantile therefore waits long enough.

use std::time::Duration;

use citius_wire::{LATENCY_BUCKETS, Latency};

/// Number of latencies per bucket.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub(super) struct Latencies {
    /// The counts.
    pub(super) buckets: [u64; LATENCY_BUCKETS],
    /// Sum of all latencies in microseconds.
    pub(super) sum_us: u64,
}

/// The index of a latency's bucket.
pub(super) fn bucket_of(latency: Duration) -> usize {
    let us = micros(latency);
    (0..LATENCY_BUCKETS - 1)
        .find(|bucket| Latency::upper_bound_us(*bucket).is_none_or(|bound| us < bound))
        .unwrap_or(LATENCY_BUCKETS - 1)
}

pub(super) fn micros(latency: Duration) -> u64 {
    u64::try_from(latency.as_micros()).unwrap_or(u64::MAX)
}

impl Latencies {
    /// The upper bound of a bucket; `None` for the last one.
    pub(super) fn upper_bound(bucket: usize) -> Option<Duration> {
        Latency::upper_bound_us(bucket).map(Duration::from_micros)
    }

    /// Adds one latency.
    pub(super) fn record(&mut self, latency: Duration) {
        let count = &mut self.buckets[bucket_of(latency)];
        *count = count.saturating_add(1);
        self.sum_us = self.sum_us.saturating_add(micros(latency));
    }

    /// Number of latencies.
    pub(super) fn count(&self) -> u64 {
        self.buckets.iter().fold(0, |sum: u64, count| sum.saturating_add(*count))
    }

    /// Upper bound for the fastest `share` of the latencies. `None` if there are none, or if it is in the last bucket.
    pub(super) fn quantile(&self, share: f64) -> Option<Duration> {
        let wanted = (self.count() as f64 * share).ceil().max(1.0) as u64;
        let mut seen = 0;
        for (bucket, count) in self.buckets.iter().enumerate() {
            seen += count;
            if seen >= wanted {
                return Self::upper_bound(bucket);
            }
        }
        None
    }

    /// Halves all counts, so that new latencies weigh more than old ones.
    pub(super) fn age(&mut self) {
        self.buckets.iter_mut().for_each(|count| *count /= 2);
        self.sum_us /= 2;
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    #[test]
    fn every_latency_has_the_first_bucket_above_it() {
        for us in [0, 1, 127, 128, 129, 255, 256, 134_217_727, 134_217_728, u64::MAX] {
            let latency = Duration::from_micros(us);
            let naive = (0..LATENCY_BUCKETS).find(|i| Latencies::upper_bound(*i).is_none_or(|bound| latency < bound));
            assert_eq!(Some(bucket_of(latency)), naive, "{us} µs");
        }
    }

    proptest! {
        /// Compared with sorting: never below the exact quantile, and at most twice above it.
        #[test]
        fn a_quantile_is_at_most_one_bucket_high(
            mut us in prop::collection::vec(128_u64..100_000_000, 1..200),
            share in 0.01_f64..1.0,
        ) {
            let mut latencies = Latencies::default();
            us.iter().for_each(|us| latencies.record(Duration::from_micros(*us)));
            us.sort_unstable();
            let exact = us[((us.len() as f64 * share).ceil() as usize).max(1) - 1];
            let shown = micros(latencies.quantile(share).unwrap());
            prop_assert!(shown > exact && shown <= 2 * exact, "{shown} for {exact}");
        }
    }

    #[test]
    fn nothing_recorded_has_no_quantile_and_old_ones_fade() {
        let mut latencies = Latencies::default();
        assert_eq!(latencies.quantile(0.95), None);
        (0..5).for_each(|_| latencies.record(Duration::from_millis(1)));
        latencies.age();
        assert_eq!((latencies.count(), latencies.quantile(0.5)), (2, Some(Duration::from_micros(1024))));
    }
}
