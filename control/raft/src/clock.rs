//! The clock of the log, which measures durations, and the differences between the wall clocks of the members.
//!
//! Only the first term of a cluster starts with the wall clock. Every later one continues from the last entry, plus the
//! time that this member has measured since it applied that entry. So the clock never counts more time than has passed,
//! whatever a wall clock shows, and nothing expires early. Time that no member has measured, as while all were stopped,
//! is not counted.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::{Duration, Instant};

use parking_lot::Mutex;

use super::message::{Request, Response};
use super::node::Node;
use super::runtime;

/// A reading of another member's clock is off by at most half of this.
const READING_TIMEOUT: Duration = Duration::from_secs(2);

/// The clock of the log. It is valid while this member leads.
#[derive(Debug)]
pub(crate) struct Clock {
    /// The time at `started`, in microseconds.
    start_us: AtomicU64,
    started: Instant,
}

/// The time of the last applied entry, and when this member applied it.
#[derive(Clone, Copy, Debug)]
pub(crate) struct AppliedTime {
    time_ms: u64,
    at: Instant,
}

/// How far the wall clocks of other members are ahead of this one's.
#[derive(Default)]
pub(crate) struct WallClocks {
    ahead_ms: Mutex<BTreeMap<u64, i64>>,
    is_wanted: AtomicBool,
}

impl AppliedTime {
    pub(crate) fn new(time_ms: u64) -> Self {
        Self { time_ms, at: runtime::now() }
    }

    /// Entries without a time of their own, such as the first of a term, change nothing.
    pub(crate) fn update(&mut self, time_ms: u64) {
        if time_ms != self.time_ms {
            *self = Self::new(time_ms);
        }
    }
}

impl Clock {
    pub(crate) fn start() -> Self {
        Self { start_us: AtomicU64::new(runtime::wall_time().as_micros() as u64), started: runtime::now() }
    }

    /// Sets the clock for a new term.
    pub(crate) fn continue_from(&self, last: AppliedTime) {
        let now = runtime::now();
        let time = match last.time_ms {
            0 => runtime::wall_time(),
            time_ms => Duration::from_millis(time_ms) + now.saturating_duration_since(last.at),
        };
        // Rounded up, so that the clock is never before the last entry.
        let start_us = time.saturating_sub(now - self.started).as_nanos().div_ceil(1000) as u64 + 1;
        self.start_us.store(start_us, Ordering::Release);
    }

    pub(crate) fn now_ms(&self) -> u64 {
        (self.start_us.load(Ordering::Acquire) + (runtime::now() - self.started).as_micros() as u64) / 1000
    }
}

impl WallClocks {
    /// Returns the last readings by member, and asks for new ones.
    pub(crate) fn readings(&self) -> BTreeMap<u64, i64> {
        self.is_wanted.store(true, Ordering::Relaxed);
        self.ahead_ms.lock().clone()
    }
}

/// Reads the wall clocks of the other members in the background, if somebody has asked for that.
pub(crate) fn read_wall_clocks(node: &Arc<Node>) {
    if !node.wall_clocks.is_wanted.swap(false, Ordering::Relaxed) {
        return;
    }
    let peers = node.network.peers(node.id);
    node.wall_clocks.ahead_ms.lock().retain(|id, _| peers.iter().any(|peer| peer.id == *id));
    for peer in peers {
        let node = node.clone();
        runtime::spawn(async move {
            let sent_at = runtime::now();
            if let Ok(Response::WallClock { time_ms }) = peer.call(Request::WallClock, READING_TIMEOUT).await {
                let own = runtime::wall_time().saturating_sub((runtime::now() - sent_at) / 2);
                let ahead_ms = (time_ms as i64).saturating_sub(own.as_millis() as i64);
                node.wall_clocks.ahead_ms.lock().insert(peer.id, ahead_ms);
            }
        });
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const DAY_MS: u64 = 24 * 3_600_000;

    /// Regressions: after a wall clock had been a day ahead, no lease ended for a day; and a new leader whose wall
    /// clock was ahead ended TTLs early.
    #[test]
    fn continues_from_the_last_entry_whatever_the_wall_clock_shows() {
        let clock = Clock::start();
        for last_ms in [clock.now_ms() + DAY_MS, clock.now_ms() - DAY_MS] {
            let mut last = AppliedTime::new(last_ms);
            std::thread::sleep(Duration::from_millis(20));
            last.update(last_ms);
            clock.continue_from(last);
            assert!((last_ms + 20..last_ms + DAY_MS / 2).contains(&clock.now_ms()));
        }
    }
}
