//! How far the window of a transfer grows: the bytes that it may have in flight.
//!
//! A window grows by a multiple, its *gain*, of the bytes that were delivered in the last three round trips. With a
//! gain of two it triples with each round trip until the link is full, and then holds what the link delivers in six.
//! The round trip is the longest wait for a delivery, so the window opens in as many rounds on a distant link as on a
//! near one. On a slow link it holds at most 20 seconds, so that no request runs into its time limit.

use std::time::Duration;

/// Delivered bytes count less by the factor e after this many round trips, within the two limits below.
const DECAY_ROUND_TRIPS: u32 = 3;
const DECAY_TIME_MIN: Duration = Duration::from_millis(1);
const DECAY_TIME_MAX: Duration = Duration::from_secs(10);
/// A quarter of the time limit of a part.
const GROWTH_SECONDS_MAX: f64 = 20.0;
/// Enough for 100 Gbit/s with requests that take a quarter of a second.
const GROWTH_BYTES_MAX: u64 = 3 << 30;

/// The recent deliveries of one transfer. Has no clock: times count from any fixed start.
#[derive(Clone, Copy, Debug)]
pub struct Window {
    gain: f64,
    recent_bytes: f64,
    /// The time that those bytes have taken. It decays with them.
    recent_seconds: f64,
    recorded_at: Duration,
    round_trip: Duration,
}

/// For a transfer that may be cancelled, or whose bytes are a guess.
impl Default for Window {
    fn default() -> Self {
        Self { gain: 2.0, ..Self::EAGER }
    }
}

impl Window {
    /// For a transfer that needs all of its bytes. After a first round of 64 MiB, it allows 1 GiB.
    pub const EAGER: Self = Self {
        gain: 16.0,
        recent_bytes: 0.0,
        recent_seconds: 0.0,
        recorded_at: Duration::ZERO,
        round_trip: Duration::ZERO,
    };

    /// Records a delivery. With 0 bytes, it only lets time pass, which then does not count as a wait.
    pub fn record(&mut self, bytes: u64, now: Duration) {
        let elapsed = now.saturating_sub(self.recorded_at);
        let waited = if bytes > 0 { elapsed } else { Duration::ZERO };
        (self.recorded_at, self.round_trip) = (self.recorded_at + elapsed, self.round_trip.max(waited));
        let decay_time = self.round_trip.saturating_mul(DECAY_ROUND_TRIPS).clamp(DECAY_TIME_MIN, DECAY_TIME_MAX);
        let remainder = (-elapsed.div_duration_f64(decay_time)).exp();
        self.recent_bytes = self.recent_bytes * remainder + bytes as f64;
        self.recent_seconds = self.recent_seconds * remainder + waited.as_secs_f64();
        if self.recent_bytes < 1.0 {
            self.round_trip = Duration::ZERO;
        }
    }

    /// The bytes that the transfer may have in flight beyond those that it began with.
    pub fn growth_bytes(&self) -> u64 {
        ((self.gain.min(GROWTH_SECONDS_MAX / self.recent_seconds) * self.recent_bytes) as u64).min(GROWTH_BYTES_MAX)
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
    fn growths_mib(mut window: Window, round_trip_ms: u64) -> [u64; 2] {
        [1, 2].map(|round| {
            window.record(round * (64 << 20), Duration::from_millis(round * round_trip_ms));
            window.growth_bytes() >> 20
        })
    }

    #[test]
    fn opens_in_the_same_rounds_at_any_distance() {
        for round_trip_ms in [1, 20, 130, 700] {
            let growths = [Window::default(), Window::EAGER].map(|window| growths_mib(window, round_trip_ms));
            assert_eq!(growths, [[128, 347], [1024, 2781]], "{round_trip_ms} ms");
        }
    }

    #[test]
    fn holds_twenty_seconds_of_a_slow_link() {
        for window in [Window::default(), Window::EAGER] {
            assert_eq!([10_000, 80_000].map(|ms| growths_mib(window, ms)[0]), [128, 16]);
        }
    }
}
