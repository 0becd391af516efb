//! Limits the work that callers without a credential can cause. A token bucket limits their total rate. A *tarpit*
//! delays any single connection that sends too many requests, so that one connection cannot empty the bucket.
//!
//! Both release waiting callers in batches, so a flood of requests is served in a few bursts per second. If the same
//! work were spread evenly, it would interrupt a worker's thread or a reading program on the same core a thousand times
//! per second, and raise their tail latency.

use std::time::Duration;

use tokio::sync::Mutex;
use tokio::time::Instant;

const REFILL_INTERVAL: Duration = Duration::from_millis(100);
const TOKENS_PER_REFILL: u64 = 100;
/// The capacity of the token bucket. It is enough for many browsers that load the web UI at once.
const TOKENS_MAX: u64 = 1000;
/// How many requests a connection may send in quick succession (a *streak*) before it is delayed. Loading the web UI
/// takes fewer.
const STREAK_MAX: u64 = 64;
/// A pause of this length resets a connection's count of requests, so periodic health checks are never delayed as a
/// streak.
const STREAK_TIMEOUT: Duration = Duration::from_millis(500);

/// A token bucket that limits the rate of its callers. Waiting callers are served in order.
pub(super) struct Throttle(Mutex<Bucket>);

struct Bucket {
    tokens: u64,
    refilled: Instant,
}

impl Throttle {
    pub(super) fn new() -> Self {
        Self(Mutex::new(Bucket { tokens: TOKENS_MAX, refilled: Instant::now() }))
    }

    /// Takes a token, and waits if there is none.
    pub(super) async fn pass(&self) {
        let mut bucket = self.0.lock().await;
        if bucket.tokens == 0 {
            tokio::time::sleep_until(bucket.refilled + REFILL_INTERVAL).await;
        }
        if let refills @ 1.. = (bucket.refilled.elapsed().as_millis() / REFILL_INTERVAL.as_millis()) as u64 {
            *bucket = Bucket {
                tokens: (bucket.tokens + refills * TOKENS_PER_REFILL).min(TOKENS_MAX),
                refilled: Instant::now(),
            };
        }
        bucket.tokens -= 1;
    }
}

/// Holds its callers, and releases all of them once a second.
#[derive(Clone, Copy)]
pub(super) struct Tarpit {
    started: Instant,
}

impl Tarpit {
    pub(super) fn new() -> Self {
        Self { started: Instant::now() }
    }

    pub(super) async fn wait(self) {
        tokio::time::sleep_until(self.started + Duration::from_secs(self.started.elapsed().as_secs() + 1)).await;
    }
}

/// The requests that one connection has sent in quick succession, and when the last of them passed.
pub(super) struct Streak(Mutex<(u64, Instant)>);

impl Streak {
    pub(super) fn new() -> Self {
        Self(Mutex::new((0, Instant::now())))
    }

    /// Counts a request, and waits in the tarpit if there were too many.
    pub(super) async fn extend(&self, tarpit: Tarpit) {
        let (count, passed) = &mut *self.0.lock().await;
        *count = if passed.elapsed() < STREAK_TIMEOUT { *count + 1 } else { 1 };
        if *count > STREAK_MAX {
            tarpit.wait().await;
        }
        *passed = Instant::now();
    }

    pub(super) async fn end(&self) {
        self.0.lock().await.0 = 0;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn a_flood_passes_in_bursts_however_long_it_was_quiet() {
        let throttle = Throttle::new();
        tokio::time::sleep(1000 * REFILL_INTERVAL).await;
        let start = Instant::now();
        for (refills, count) in [(0, TOKENS_MAX), (1, TOKENS_PER_REFILL), (2, TOKENS_PER_REFILL)] {
            for _ in 0..count {
                throttle.pass().await;
                assert_eq!(start.elapsed(), refills * REFILL_INTERVAL);
            }
        }
    }

    #[tokio::test(start_paused = true)]
    async fn the_tarpit_releases_callers_together() {
        let tarpit = Tarpit::new();
        let released = async |arrival_ms| {
            tokio::time::sleep(Duration::from_millis(arrival_ms)).await;
            tarpit.wait().await;
            tarpit.started.elapsed().as_millis()
        };
        assert_eq!(tokio::join!(released(0), released(999), released(1000)), (1000, 1000, 2000));
    }

    #[tokio::test(start_paused = true)]
    async fn only_requests_without_a_pause_get_into_the_tarpit() {
        let streak = Streak::new();
        let tarpit = Tarpit::new();
        for _ in 0..STREAK_MAX + 3 {
            streak.extend(tarpit).await;
        }
        assert_eq!(tarpit.started.elapsed(), Duration::from_secs(3));
        for _ in 0..100 {
            tokio::time::sleep(STREAK_TIMEOUT).await;
            streak.extend(tarpit).await;
        }
        assert_eq!(tarpit.started.elapsed(), Duration::from_secs(3) + 100 * STREAK_TIMEOUT);
    }
}
