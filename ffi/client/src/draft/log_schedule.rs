//! Decides how often a log that stays open is published. This module reads no clock and does no I/O.
//!
//! A longer log is published less often, because each upload sends the whole file. If a file grows fast enough, its
//! interval grows faster than time passes, so it is published only when it is closed. Such a file is probably a dump or
//! a download.

use core::time::Duration;

/// How often open logs must be checked. New bytes of a small log wait for `WAIT_MIN` plus at most two of these
/// intervals, so publishing starts within 30 s.
pub const LOG_CHECK_INTERVAL: Duration = Duration::from_secs(5);
const WAIT_MIN: Duration = Duration::from_secs(15);
/// Each time a log grows by this many bytes, its interval grows by one second.
const BYTES_PER_SECOND: u64 = 1 << 20;
/// A publication is slow if it takes longer than the usual interval divided by this number. Publishing blocks the
/// program's writes, so the interval is doubled after a slow publication.
const STALL_DIVISOR: u32 = 5;
/// The interval doubles after each consecutive slow or failed attempt, at most this many times.
const DOUBLINGS_MAX: u32 = 5;

/// The interval at which one open log is published.
#[derive(Clone, Copy, Debug, Default)]
pub struct LogSchedule {
    /// The number of consecutive attempts that failed or were slow.
    doublings: u32,
}

impl LogSchedule {
    /// Whether to publish a log of `length` bytes, whose oldest unpublished bytes have `waited` that long.
    pub fn is_due(self, length: u64, waited: Duration) -> bool {
        waited >= usual_wait(length) * (1 << self.doublings)
    }

    /// Records an attempt to publish a log of `length` bytes.
    pub fn note_attempt(&mut self, length: u64, took: Duration, is_published: bool) {
        let is_setback = !is_published || took > usual_wait(length) / STALL_DIVISOR;
        self.doublings = if is_setback { DOUBLINGS_MAX.min(self.doublings + 1) } else { 0 };
    }
}

fn usual_wait(length: u64) -> Duration {
    WAIT_MIN + Duration::from_secs(length / BYTES_PER_SECOND)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn wait_seconds(schedule: LogSchedule, length: u64) -> u64 {
        (0..10_000).find(|seconds| schedule.is_due(length, Duration::from_secs(*seconds))).unwrap()
    }

    #[test]
    fn a_log_waits_longer_if_it_is_long_or_its_uploads_are_slow_or_fail() {
        let mut schedule = LogSchedule::default();
        assert_eq!((wait_seconds(schedule, 1), wait_seconds(schedule, 100 << 20)), (15, 115));
        schedule.note_attempt(1, Duration::from_secs(4), true);
        assert_eq!(wait_seconds(schedule, 1), 30);
        (0..100).for_each(|_| schedule.note_attempt(1, Duration::ZERO, false));
        assert_eq!(wait_seconds(schedule, 1), 15 << DOUBLINGS_MAX);
        schedule.note_attempt(1, Duration::from_secs(3), true);
        assert_eq!(wait_seconds(schedule, 1), 15);
    }
}
