//! How far the window of a transfer grows: the bytes that it may have in flight.
//!
//! A window grows by twice the bytes that were delivered in the last three round trips. It therefore triples with each
//! round trip until the link is full, and then holds what the link delivers in six. The round trip is the longest wait for
//! a delivery, so the window opens in as many rounds on a distant link as on a near one. On a slow link it holds at most
//! 20 seconds, so that no request runs into its time limit.

use std::time::Duration;

/// Delivered bytes count less by the factor e after this many round trips, within the two limits below.
const DECAY_ROUND_TRIPS: u32 = 3;
const DECAY_TIME_MIN: Duration = Duration::from_millis(1);
const DECAY_TIME_MAX: Duration = Duration::from_secs(10);
/// Enough for 100 Gbit/s with requests that take a quarter of a second.
const GROWTH_BYTES_MAX: u64 = 3 << 30;

/// The recent deliveries of one transfer. Has no clock.
#[derive(Clone, Copy, Debug, Default)]
pub struct Window {
    recent_bytes: f64,
    recorded_at: Duration,
    round_trip: Duration,
}

impl Window {
    /// Records a delivery. With 0 bytes, it only lets time pass. `now` counts from any fixed start.
    pub fn record(&mut self, bytes: u64, now: Duration) {
        let elapsed = now.saturating_sub(std::mem::replace(&mut self.recorded_at, now));
        if bytes > 0 {
            self.round_trip = self.round_trip.max(elapsed);
        }
        self.recent_bytes = self.recent_bytes * self.remainder_after(elapsed) + bytes as f64;
        if self.recent_bytes < 1.0 {
            self.round_trip = Duration::ZERO;
        }
    }

    /// The bytes that the transfer may have in flight beyond those that it began with.
    pub fn growth_bytes(&self) -> u64 {
        ((2.0 * self.recent_bytes) as u64).min(GROWTH_BYTES_MAX)
    }

    /// How much a delivered byte counts after `time`.
    fn remainder_after(&self, time: Duration) -> f64 {
        let decay_time = self.round_trip.saturating_mul(DECAY_ROUND_TRIPS).clamp(DECAY_TIME_MIN, DECAY_TIME_MAX);
        (-time.div_duration_f64(decay_time)).exp()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn holds_six_round_trips_of_a_steady_link_and_forgets_them() {
        let mut window = Window::default();
        (50..3000).for_each(|step| window.record(1 << 20, Duration::from_millis(10 * step)));
        assert!((295..=305).contains(&(window.growth_bytes() >> 20)), "{window:?}");
        window.record(0, Duration::from_secs(90));
        assert_eq!((window.growth_bytes(), window.round_trip), (0, Duration::ZERO));
        window.record(u64::MAX, Duration::from_secs(90));
        assert_eq!(window.growth_bytes(), GROWTH_BYTES_MAX);
    }

    /// The growth in MiB after each of two rounds. The first has 64 MiB, and the second twice as much.
    fn growths_mib(round_trip_ms: u64) -> [u64; 2] {
        let mut window = Window::default();
        [1, 2].map(|round| {
            window.record(round * (64 << 20), Duration::from_millis(round * round_trip_ms));
            window.growth_bytes() >> 20
        })
    }

    #[test]
    fn opens_in_the_same_rounds_at_any_distance() {
        for round_trip_ms in [1, 20, 130, 3000] {
            assert_eq!(growths_mib(round_trip_ms), [128, 347], "{round_trip_ms} ms");
        }
    }
}
