//! Two things that the standard library lacks: a clock that keeps running while the machine is suspended, and the id of this
//! process without a system call.
#![allow(unsafe_code)]

use core::sync::atomic::{AtomicBool, AtomicU32, Ordering::Relaxed};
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

/// As [`std::process::id`]. It is remembered until the next fork, because each wait asks for it.
pub fn process_id() -> u32 {
    static KNOWN: AtomicU32 = AtomicU32::new(0);
    static HAS_HANDLER: AtomicBool = AtomicBool::new(false);
    extern "C" fn forget() {
        KNOWN.store(0, Relaxed);
    }
    let known = KNOWN.load(Relaxed);
    if known != 0 {
        return known;
    }
    let id = std::process::id();
    // Two threads may both register the handler, which is harmless. A lock could be inherited while it is held.
    // SAFETY: the handler only stores to an atomic, which is allowed in the child of a process with threads.
    if HAS_HANDLER.load(Relaxed) || unsafe { libc::pthread_atfork(None, None, Some(forget)) } == 0 {
        HAS_HANDLER.store(true, Relaxed);
        KNOWN.store(id, Relaxed);
    }
    id
}
