//! Reads `CLOCK_BOOTTIME`, a monotonic clock that keeps running while the machine is suspended.
#![allow(unsafe_code)]

use core::time::Duration;

/// The time since the machine has started. It comes from libc, because the clocks of rustix 1.1 crash under valgrind
/// 3.19.
pub(super) fn uptime() -> Duration {
    let mut time = libc::timespec { tv_sec: 0, tv_nsec: 0 };
    // SAFETY: the call writes only to `time`.
    let result = unsafe { libc::clock_gettime(libc::CLOCK_BOOTTIME, &raw mut time) };
    assert_eq!(result, 0, "every supported kernel has this clock");
    Duration::new(time.tv_sec as u64, time.tv_nsec as u32)
}
