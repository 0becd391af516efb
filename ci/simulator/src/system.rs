//! The clocks and the random numbers of the C library, replaced for the thread of a history.
//!
//! The linker prefers these definitions to those of the C library. So `Instant`, `SystemTime`, tokio's timers, the branch that
//! `select!` tries first, the order of a standard `HashMap`, nonces and file keys all follow the seed, and the code under test
//! needs no parameter for them. madsim does the same. Other threads get the answers of the kernel.
#![allow(unsafe_code)]

use std::cell::{Cell, RefCell};
use std::time::Duration;

use libc::{c_int, c_uint, c_void, clockid_t, timespec};
use rand::rngs::Xoshiro256PlusPlus;
use rand::{Rng, SeedableRng};

/// The readings of the clocks of a process.
#[derive(Clone, Copy)]
pub(crate) struct Time {
    pub(crate) monotonic_us: u64,
    pub(crate) wall_us: u64,
}

thread_local! {
    static TIME: Cell<Option<Time>> = const { Cell::new(None) };
    static RANDOM: RefCell<Option<Xoshiro256PlusPlus>> = const { RefCell::new(None) };
}

/// The clocks of this thread show `time` until the next call.
pub(crate) fn set_time(time: Time) {
    TIME.set(Some(time));
}

/// Must be the first call of its thread: the standard library draws the keys of hash maps only once.
pub(crate) fn set_seed(seed: u64) {
    RANDOM.set(Some(Xoshiro256PlusPlus::seed_from_u64(seed)));
}

/// # Safety
/// `out` must be valid for a write.
#[unsafe(no_mangle)]
unsafe extern "C" fn clock_gettime(clock: clockid_t, out: *mut timespec) -> c_int {
    let Some(time) = TIME.get() else {
        // SAFETY: the system call has the contract of this function.
        return unsafe { libc::syscall(libc::SYS_clock_gettime, clock, out) } as c_int;
    };
    let is_wall = clock == libc::CLOCK_REALTIME || clock == libc::CLOCK_REALTIME_COARSE;
    let now = Duration::from_micros(if is_wall { time.wall_us } else { time.monotonic_us });
    // SAFETY: the caller guarantees it.
    unsafe { *out = timespec { tv_sec: now.as_secs() as _, tv_nsec: now.subsec_nanos().into() } };
    0
}

/// # Safety
/// `out` must be valid for a write of `length` bytes.
#[unsafe(no_mangle)]
unsafe extern "C" fn getrandom(out: *mut c_void, length: usize, flags: c_uint) -> isize {
    RANDOM.with_borrow_mut(|random| {
        let Some(random) = random else {
            // SAFETY: the system call has the contract of this function.
            return unsafe { libc::syscall(libc::SYS_getrandom, out, length, flags) } as isize;
        };
        for offset in 0..length {
            // SAFETY: the caller guarantees it for offsets below `length`.
            unsafe { *out.cast::<u8>().add(offset) = random.next_u64() as u8 };
        }
        length as isize
    })
}
