//! Busy-polls for a moment before a thread sleeps. Waking an idle core takes longer than serving a request from the
//! cache, especially in a virtual machine.

use std::time::{Duration, Instant};

/// How long a thread busy-polls before it sleeps. A worker or an application on the same machine takes about this long
/// to handle a small file.
const SPIN_TIMEOUT: Duration = Duration::from_micros(80);
/// The upper limit of `Spin::credit`, a score of how well spinning has worked lately. A successful spin adds 1, a
/// failed one subtracts 2, and spinning stops at 0. That happens if waits are long, or if the awaited thread needs this
/// core.
const CREDIT_MAX: u8 = 8;
/// A thread that has given up spinning still tries it once in this many waits, to see whether it helps again.
const WAITS_PER_PROBE: u8 = 64;

/// Tracks whether spinning shortens the waits of one thread.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Spin {
    credit: u8,
    waits: u8,
}

impl Spin {
    /// Busy-polls `is_ready` until it returns true, for up to `SPIN_TIMEOUT`. Returns false if the caller should sleep:
    /// the time has run out, or spinning was skipped because it has not paid off lately.
    pub(crate) fn until(&mut self, mut is_ready: impl FnMut() -> bool) -> bool {
        self.waits = (self.waits + 1) % WAITS_PER_PROBE;
        if self.credit == 0 && self.waits != 0 {
            return false;
        }
        if is_ready() {
            return true;
        }
        let began = Instant::now();
        while began.elapsed() < SPIN_TIMEOUT {
            if is_ready() {
                self.credit = CREDIT_MAX.min(self.credit + 1);
                return true;
            }
        }
        self.credit = self.credit.saturating_sub(2);
        false
    }
}
