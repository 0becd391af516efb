//! Decides when a large request is sent a second time: a part that takes long, or a read whose bytes stop coming.
//!
//! One slow response in a hundred holds up a transfer that needs all of them. A request counts as slow after one and a
//! half times what nine in ten of its kind take. The second requests of a mount have at most a twentieth of its bytes,
//! whatever the latencies are. The adapter sends them, because only it knows which may be repeated. A request that
//! publishes never is. [`LargeHedger`] has no clock.

use std::{collections::VecDeque, future::pending, sync::atomic::Ordering::Relaxed, time::Duration};

use parking_lot::Mutex;
use tokio::time::{Instant, sleep};

use super::{Hedging, Traffic};

/// Smaller requests cost more by their number than by their bytes, and are left to `hedge.rs`.
const BYTES_MIN: u64 = 1 << 20;
/// One byte may be sent twice for this many.
const BYTES_PER_HEDGED_BYTE: u64 = 20;
/// The most bytes that can be saved up for second requests.
const SAVED_BYTES_MAX: u64 = 256 << 20;
/// The share of requests whose latency counts as usual.
const USUAL_PERCENT: usize = 90;
/// Shorter waits are as often this machine's fault as the store's.
const DELAY_MIN: Duration = Duration::from_millis(100);
/// The latencies of parts are compared for each of these many bytes.
const PART_UNIT_BYTES: u64 = 8 << 20;
/// Latencies that must be known before the first second request.
const SAMPLES_MIN: usize = 16;
/// Older latencies are forgotten, so that the delay follows a growing window.
const SAMPLES_MAX: usize = 128;

/// The kind of a large request.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Direction {
    /// A read. Its latency is the time until the head of its answer.
    Down,
    /// A part of an upload.
    Up,
}

/// The latencies and the saved bytes of one direction.
#[derive(Debug, Default)]
pub(super) struct LargeHedger {
    latencies: VecDeque<Duration>,
    saved_bytes: u64,
}

impl LargeHedger {
    fn record(&mut self, bytes: u64, latency: Duration) {
        self.saved_bytes = (self.saved_bytes + bytes / BYTES_PER_HEDGED_BYTE).min(SAVED_BYTES_MAX);
        self.latencies.truncate(SAMPLES_MAX - 1);
        self.latencies.push_front(latency);
    }

    fn delay(&self) -> Option<Duration> {
        let mut latencies = Vec::from(self.latencies.clone());
        let usual = (latencies.len() >= SAMPLES_MIN).then(|| latencies.len() * USUAL_PERCENT / 100)?;
        Some((*latencies.select_nth_unstable(usual).1 * 3 / 2).max(DELAY_MIN))
    }

    fn withdraw(&mut self, bytes: u64) -> bool {
        self.saved_bytes.checked_sub(bytes).map(|rest| self.saved_bytes = rest).is_some()
    }
}

/// Watches one request.
#[derive(Debug)]
pub struct Hedge<'a> {
    traffic: &'a Traffic,
    /// `None` if the request is never sent twice.
    hedger: Option<&'a Mutex<LargeHedger>>,
    bytes: u64,
    units: u32,
    began: Instant,
}

impl Traffic {
    /// Starts watching a request of `bytes`. A mount with a bandwidth limit spends none of it on second requests.
    pub fn hedge(&self, direction: Direction, bytes: u64) -> Hedge<'_> {
        let settings = self.settings();
        let (rate, units) = match direction {
            Direction::Down => (settings.read_bytes_per_second, 1),
            Direction::Up => (settings.write_bytes_per_second, bytes.div_ceil(PART_UNIT_BYTES).max(1) as u32),
        };
        let is_hedged = settings.hedge != Hedging::Off && rate.is_none() && bytes >= BYTES_MIN;
        let hedger = is_hedged.then(|| &self.0.large_hedgers[direction as usize]);
        Hedge { traffic: self, hedger, bytes, units, began: Instant::now() }
    }
}

impl Hedge<'_> {
    /// Records that the request has got a good answer.
    pub fn record_answer(&self) {
        if let Some(hedger) = self.hedger {
            hedger.lock().record(self.bytes, self.began.elapsed() / self.units);
        }
    }

    /// Returns when the caller has waited too long since this call, and should send a second request for `bytes`. That
    /// also needs room in the limiter, so a request that only waits for its turn is not sent twice.
    pub async fn until_due(&self, bytes: u64) {
        let Some(hedger) = self.hedger else { return pending().await };
        let since = Instant::now();
        sleep(DELAY_MIN).await;
        loop {
            let delay = hedger.lock().delay();
            let left = delay.map(|delay| (delay * self.units).saturating_sub(since.elapsed()));
            let (limit, in_flight) = self.traffic.0.limiter.usage();
            if left == Some(Duration::ZERO) && in_flight < limit && hedger.lock().withdraw(bytes) {
                self.traffic.0.counters.hedges.fetch_add(1, Relaxed);
                return;
            }
            sleep(left.filter(|left| !left.is_zero()).unwrap_or(DELAY_MIN)).await;
        }
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    #[test]
    fn the_delay_follows_the_recent_latencies_but_for_the_slowest() {
        let mut hedger = LargeHedger::default();
        for usual_ms in [1100, 600, 130] {
            let latency = |number| Duration::from_millis(if number % 20 == 0 { 9000 } else { usual_ms });
            (0..SAMPLES_MAX).for_each(|number| hedger.record(BYTES_MIN, latency(number)));
            assert_eq!(hedger.delay(), Some(Duration::from_millis(usual_ms * 3 / 2)));
        }
    }

    proptest! {
        #[test]
        fn second_requests_stay_within_their_share(sizes in prop::collection::vec(BYTES_MIN..1 << 28, 1..500)) {
            let (mut hedger, mut first_bytes, mut second_bytes) = (LargeHedger::default(), 0, 0);
            for bytes in sizes {
                second_bytes += if hedger.withdraw(bytes) { bytes } else { 0 };
                prop_assert!(second_bytes * 20 <= first_bytes);
                hedger.record(bytes, DELAY_MIN);
                first_bytes += bytes;
            }
        }
    }
}
