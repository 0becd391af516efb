//! Polls for the next request for a moment before the thread sleeps. Waking an idle core takes longer than answering the open of a
//! cached file.

use std::time::{Duration, Instant};

/// About as long as a program takes to read a small file.
const SPIN_TIMEOUT: Duration = Duration::from_micros(50);
/// A success earns one credit, and a failure costs two. So it stops if requests are rare, or if their sender needs this core.
const CREDIT_MAX: u8 = 8;
/// Without credit, one wait in this many tries again.
const WAITS_PER_PROBE: u8 = 64;

#[derive(Default)]
pub(crate) struct Spin {
    credit: u8,
    waits: u8,
}

impl Spin {
    /// Returns when `is_ready`, or when sleeping is the better way to wait.
    pub(crate) fn until(&mut self, is_ready: impl Fn() -> bool) {
        self.waits = (self.waits + 1) % WAITS_PER_PROBE;
        if self.credit == 0 && self.waits != 0 || is_ready() {
            return;
        }
        let began = Instant::now();
        while began.elapsed() < SPIN_TIMEOUT {
            if is_ready() {
                self.credit = CREDIT_MAX.min(self.credit + 1);
                return;
            }
        }
        self.credit = self.credit.saturating_sub(2);
    }
}
