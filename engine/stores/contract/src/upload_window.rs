//! The bytes that an upload may have in flight, if that is more than one block.
//!
//! A part that shares a slow link with too many others runs into its time limit, so an upload sends only what its link
//! has been seen to deliver. Each delivered part gives a speed: the bytes of all parts that were delivered while it was in
//! flight, divided by that time (the delivery rate of BBR; Cardwell et al., 2016). An upload guesses nothing, so unlike
//! read-ahead it takes the whole window after one round. The next upload to the same store can begin with that window.

use std::time::Duration;

/// The window holds what the link delivers in this many times the duration of the quickest part.
const ROUNDS: u32 = 16;
/// It holds no more than this time, which is a quarter of the time limit of a part.
pub(crate) const TIME_MAX: Duration = Duration::from_secs(20);

/// Has no clock. Times count from any fixed start.
#[derive(Debug, Default)]
pub(crate) struct UploadWindow {
    delivered_bytes: u64,
    quickest: Option<Duration>,
    bytes: u64,
    closings: u64,
}

/// The state of a window when a part was sent.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Departure {
    at: Duration,
    delivered_bytes: u64,
    closings: u64,
}

impl UploadWindow {
    pub(crate) fn bytes(&self) -> u64 {
        self.bytes
    }

    /// Takes over the bytes of an earlier window, unless this one has some, or was closed.
    pub(crate) fn inherit(&mut self, bytes: impl FnOnce() -> u64) {
        if self.bytes == 0 && self.quickest.is_none() && self.closings == 0 {
            self.bytes = bytes();
        }
    }

    pub(crate) fn depart(&self, now: Duration) -> Departure {
        Departure { at: now, delivered_bytes: self.delivered_bytes, closings: self.closings }
    }

    /// Only parts that are sent after this open the window again.
    pub(crate) fn close(&mut self) {
        (self.bytes, self.closings) = (0, self.closings + 1);
    }

    pub(crate) fn deliver(&mut self, departure: Departure, bytes: u64, now: Duration) {
        if departure.closings != self.closings {
            return;
        }
        let time = now.saturating_sub(departure.at).max(Duration::from_millis(1));
        let quickest = *self.quickest.insert(self.quickest.map_or(time, |quickest| quickest.min(time)));
        self.delivered_bytes += bytes;
        let factor = (ROUNDS * quickest).min(TIME_MAX).div_duration_f64(time);
        self.bytes = ((self.delivered_bytes - departure.delivered_bytes) as f64 * factor) as u64;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The window in MiB after rounds of eight parts of 8 MiB, which take these times.
    fn mib_after(rounds_ms: &[u64]) -> u64 {
        let (mut window, mut now) = (UploadWindow::default(), Duration::from_secs(100));
        for ms in rounds_ms {
            let departure = window.depart(now);
            now += Duration::from_millis(*ms);
            (0..8).for_each(|_| window.deliver(departure, 8 << 20, now));
        }
        window.bytes() >> 20
    }

    #[test]
    fn opens_in_one_round_unless_the_link_is_slow_and_follows_it_down() {
        assert_eq!([0, 20, 1000, 10_000, 80_000].map(|ms| mib_after(&[ms])), [1024, 1024, 1024, 128, 16]);
        assert_eq!(mib_after(&[100, 3200]), 32);
    }
}
