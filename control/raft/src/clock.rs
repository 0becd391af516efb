//! The clock of the log: milliseconds since 1970 that pass at the pace of real time and never jump within a term.
//!
//! A term starts with the machine's clock, or with the time of the last entry if that is later. Then only the monotonic clock
//! counts. So leases end after their duration, whatever the machine's clock does, and even if it was once wrong by a day.

use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

use super::runtime;

/// See the module.
#[derive(Debug)]
pub(crate) struct Clock {
    /// The time at `started`, in microseconds since 1970.
    start_us: AtomicU64,
    started: Instant,
}

impl Clock {
    pub(crate) fn start() -> Self {
        Self { start_us: AtomicU64::new(runtime::wall_time().as_micros() as u64), started: runtime::now() }
    }

    /// Moves forward to the machine's clock and to `last_ms`, the time of the last entry.
    pub(crate) fn catch_up(&self, last_ms: u64) {
        let now_us = runtime::wall_time().max(Duration::from_millis(last_ms)).as_micros() as u64;
        self.start_us.fetch_max(now_us.saturating_sub(self.elapsed_us()), Ordering::AcqRel);
    }

    pub(crate) fn now_ms(&self) -> u64 {
        (self.start_us.load(Ordering::Acquire) + self.elapsed_us()) / 1000
    }

    fn elapsed_us(&self) -> u64 {
        (runtime::now() - self.started).as_micros() as u64
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Regression: after the machine's clock had been a day ahead, no lease ended for a day.
    #[test]
    fn runs_on_from_an_entry_in_the_future() {
        let clock = Clock::start();
        let day_ahead = clock.now_ms() + 24 * 3_600_000;
        clock.catch_up(day_ahead);
        std::thread::sleep(Duration::from_millis(20));
        assert!((day_ahead + 20..day_ahead + 10_000).contains(&clock.now_ms()));
    }
}
