//! Which signals end a call.
//!
//! The kernel reports every signal, also the timers of profilers and `SIGCHLD`. Programs do not expect `EINTR` from a disk, and a
//! cancelled write loses its file. So only Ctrl-C and fatal signals end a call, and only one that goes on after them.

use core::time::Duration;
use rustix::process::Signal;

/// The kernel reports only the first signal, so the caller is looked at again and again.
const CHECK_INTERVAL: Duration = Duration::from_millis(500);

/// Returns once a thread that has got a signal should stop waiting.
pub(crate) async fn until_stop_is_wanted(thread: u32) {
    loop {
        tokio::time::sleep(CHECK_INTERVAL).await;
        if std::fs::read_to_string(format!("/proc/{thread}/status")).is_ok_and(|status| wants_stop(&status)) {
            return;
        }
    }
}

/// Any fatal signal shows as a pending `SIGKILL`; see proc_pid_status(5).
fn wants_stop(status: &str) -> bool {
    let masks = status.lines().filter_map(|line| line.strip_prefix("SigPnd:").or(line.strip_prefix("ShdPnd:")));
    let pending = masks.flat_map(|mask| u64::from_str_radix(mask.trim(), 16)).fold(0, |all, mask| all | mask);
    [Signal::INT, Signal::KILL].iter().any(|signal| pending >> (signal.as_raw() - 1) & 1 == 1)
}
