//! Polls for a moment before a thread sleeps.
//!
//! Waking an idle core takes longer than a local worker needs for its reply, most of all in a virtual machine. A thread whose waits
//! are long stops spinning, and one that spins yields its core to any thread that can run.

use core::cell::Cell;
use core::time::Duration;
use rustix::event::{PollFd, Timespec, poll};
use std::time::Instant;

/// The longest spin.
const SPIN_MAX: Duration = Duration::from_micros(100);

thread_local! {
    /// Whether a spin would have covered the last wait.
    static WAS_SHORT: Cell<bool> = const { Cell::new(false) };
}

/// As `poll(2)`. It also returns after a signal.
pub(super) fn spin_then_poll(sockets: &mut [PollFd<'_>], timeout: Option<Duration>) {
    let began = Instant::now();
    let spin = if WAS_SHORT.get() { timeout.map_or(SPIN_MAX, |time| time.min(SPIN_MAX)) } else { Duration::ZERO };
    while began.elapsed() < spin {
        if poll(sockets, Some(&Timespec::default())) != Ok(0) {
            return;
        }
        std::thread::yield_now();
    }
    let _ = poll(sockets, timeout.and_then(|time| Timespec::try_from(time - spin).ok()).as_ref());
    WAS_SHORT.set(began.elapsed() < SPIN_MAX);
}
