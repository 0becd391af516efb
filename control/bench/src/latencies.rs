//! The times of operations, in bounded memory.

use std::time::{Duration, Instant};

/// The most times that are kept. After that, every second one is, then every fourth, and so on.
const KEPT_MAX: usize = 1 << 20;

/// The times of single operations, or of batches of equal size.
#[derive(Debug, Default)]
pub struct Latencies {
    nanoseconds: Vec<u64>,
    count: u64,
    /// One time in `1 << halvings` is kept.
    halvings: u32,
}

impl Latencies {
    /// Runs `call` and records how long it took.
    pub fn time<T>(&mut self, call: impl FnOnce() -> T) -> T {
        let start = Instant::now();
        let result = call();
        self.add(start.elapsed());
        result
    }

    /// Records a time that was measured elsewhere.
    pub fn add(&mut self, time: Duration) {
        if self.count.trailing_zeros() >= self.halvings {
            self.nanoseconds.push(u64::try_from(time.as_nanos()).unwrap_or(u64::MAX));
        }
        self.count += 1;
        if self.nanoseconds.len() >= KEPT_MAX {
            self.halve();
        }
    }

    /// The number of recorded times.
    pub fn count(&self) -> u64 {
        self.count
    }

    /// The percentile by nearest rank, in nanoseconds.
    ///
    /// # Panics
    /// If no time was recorded, or `percent` is not between 0 and 100.
    pub fn percentile(&mut self, percent: f64) -> u64 {
        assert!(!self.nanoseconds.is_empty() && (0.0..=100.0).contains(&percent));
        let rank = (percent / 100.0 * self.nanoseconds.len() as f64).ceil() as usize;
        *self.nanoseconds.select_nth_unstable(rank.saturating_sub(1)).1
    }

    /// Adds the times of another thread, with the same weight for each operation.
    pub(crate) fn merge(&mut self, mut other: Self) {
        while other.halvings < self.halvings {
            other.halve();
        }
        while self.halvings < other.halvings {
            self.halve();
        }
        self.nanoseconds.append(&mut other.nanoseconds);
        self.count += other.count;
    }

    fn halve(&mut self) {
        self.nanoseconds = self.nanoseconds.iter().copied().step_by(2).collect();
        self.halvings += 1;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn of(nanoseconds: impl Iterator<Item = u64>) -> Latencies {
        let mut latencies = Latencies::default();
        nanoseconds.for_each(|time| latencies.add(Duration::from_nanos(time)));
        latencies
    }

    #[test]
    fn percentiles_by_nearest_rank() {
        let mut latencies = of((1..=200).rev());
        assert_eq!([0.0, 0.5, 50.0, 99.0, 100.0].map(|percent| latencies.percentile(percent)), [1, 1, 100, 198, 200]);
    }

    #[test]
    fn a_fast_thread_keeps_its_weight_although_few_of_its_times_are_kept() {
        let mut fast = of(std::iter::repeat_n(1, 3 * KEPT_MAX));
        assert!(fast.nanoseconds.len() < KEPT_MAX);
        fast.merge(of(std::iter::repeat_n(9, KEPT_MAX / 3)));
        assert_eq!([89.0, 91.0].map(|percent| fast.percentile(percent)), [1, 9]);
    }
}
