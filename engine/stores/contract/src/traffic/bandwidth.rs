//! Limits the bandwidth of a mount, if its settings have a limit.
//!
//! This is a token bucket that can go into debt: bytes are charged at once, and the caller then waits until the debt is
//! paid off. So a transfer of any size can pass. In any period, the bytes exceed the rate by at most [`BURST`] seconds'
//! worth.

use std::time::{Duration, Instant};

use parking_lot::Mutex;

/// The burst that is allowed after an idle period: as many bytes as the rate allows in this many seconds.
const BURST: f64 = 0.25;

/// A token bucket. It reads no clock: callers pass in the time.
#[derive(Debug)]
pub(super) struct TokenBucket {
    bytes_per_second: f64,
    /// Bytes that can be transferred now. Negative if it is overdrawn.
    tokens: f64,
    filled: Instant,
}

impl TokenBucket {
    pub(super) fn new(bytes_per_second: u64, now: Instant) -> Self {
        assert!(bytes_per_second > 0, "a rate of zero would let nothing through");
        let bytes_per_second = bytes_per_second as f64;
        Self { bytes_per_second, tokens: bytes_per_second * BURST, filled: now }
    }

    /// Takes `bytes` tokens, and returns how long the caller must wait to stay within the rate.
    pub(super) fn take(&mut self, bytes: u64, now: Instant) -> Duration {
        let idle = now.saturating_duration_since(self.filled).as_secs_f64();
        self.filled = self.filled.max(now);
        self.tokens = (self.tokens + idle * self.bytes_per_second).min(self.bytes_per_second * BURST);
        self.tokens -= bytes as f64;
        // A delay that does not fit into a `Duration` is endless.
        Duration::try_from_secs_f64((-self.tokens / self.bytes_per_second).max(0.0)).unwrap_or(Duration::MAX)
    }
}

/// The bandwidth limit of one direction.
#[derive(Debug)]
pub(super) struct RateLimit(Option<Mutex<TokenBucket>>);

impl RateLimit {
    /// Creates a limit; `None` means unlimited.
    pub(super) fn new(bytes_per_second: Option<u64>, now: Instant) -> Self {
        Self(bytes_per_second.map(|rate| Mutex::new(TokenBucket::new(rate, now))))
    }

    /// Accounts for `bytes`, and waits as long as is needed to stay within the rate.
    pub(super) async fn take(&self, bytes: u64) {
        let Some(bucket) = &self.0 else { return };
        let pause = bucket.lock().take(bytes, tokio::time::Instant::now().into_std());
        if !pause.is_zero() {
            tokio::time::sleep(pause).await;
        }
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    proptest! {
        /// Senders that observe the delays stay within the rate, whatever the size of their pieces.
        #[test]
        fn rate_is_observed_and_used(
            rate in 1_000_u64..1_000_000_000,
            pieces in prop::collection::vec(1_u64..10_000_000, 1..100),
        ) {
            let start = Instant::now();
            let mut bucket = TokenBucket::new(rate, start);
            let mut now = start;
            for bytes in &pieces {
                now += bucket.take(*bytes, now);
            }
            let sent = pieces.iter().sum::<u64>() as f64;
            let seconds = (now - start).as_secs_f64();
            let most = rate as f64 * (seconds + BURST);
            prop_assert!(sent <= most * 1.000_001 + 1.0, "{sent} bytes in {seconds} s at {rate}");
            prop_assert!(seconds == 0.0 || sent >= most * 0.999_999 - 1.0, "{sent} bytes in {seconds} s at {rate}");
        }
    }

    #[test]
    fn idle_time_is_not_saved() {
        let start = Instant::now();
        let mut bucket = TokenBucket::new(1000, start);
        assert_eq!(bucket.take(250, start), Duration::ZERO);
        assert_eq!(bucket.take(1000, start), Duration::from_secs(1));
        let later = start + Duration::from_secs(3600);
        assert_eq!(bucket.take(250, later), Duration::ZERO);
        assert_eq!(bucket.take(500, later), Duration::from_millis(500));
    }
}
