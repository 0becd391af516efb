//! Overrides the C library's clocks and random numbers on the simulation thread, to make runs deterministic.
//!
//! The linker prefers these definitions to the C library's. So `Instant`, `SystemTime`, tokio's timers, the branch
//! order of `select!`, `HashMap` order, nonces and random ids all follow the seed, with no change to the code under
//! test. The madsim simulator does the same. Other threads get the real values from the kernel.
//!
//! rustix bypasses the C library and reads the clock through the vDSO. So the vDSO's function is patched with a jump to
//! ours, as in the Shadow simulator.
#![allow(unsafe_code)]

use std::cell::{Cell, RefCell};
use std::os::unix::fs::FileExt;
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

/// Freezes this thread's clocks at `time` until the next call.
pub(crate) fn set_time(time: Time) {
    TIME.set(Some(time));
}

/// Seeds this thread's randomness. Call it before anything else, because the standard library draws the keys of hash
/// maps only once.
pub(crate) fn set_seed(seed: u64) {
    RANDOM.set(Some(Xoshiro256PlusPlus::seed_from_u64(seed)));
}

/// Makes the vDSO of this process call [`clock_gettime`]. Returns false on a machine where that is not possible.
///
/// No other thread may read a clock meanwhile.
pub(crate) fn redirect_vdso() -> bool {
    const MOVE_TO_RAX: [u8; 2] = [0x48, 0xB8];
    const JUMP_TO_RAX: [u8; 2] = [0xFF, 0xE0];
    // SAFETY: the name is a C string, and nothing is loaded.
    let vdso = unsafe { libc::dlopen(c"linux-vdso.so.1".as_ptr(), libc::RTLD_LAZY | libc::RTLD_NOLOAD) };
    if vdso.is_null() || !cfg!(target_arch = "x86_64") {
        return false;
    }
    // SAFETY: the handle is valid, and the name is a C string.
    let entry = unsafe { libc::dlsym(vdso, c"__vdso_clock_gettime".as_ptr()) };
    let jump = [&MOVE_TO_RAX[..], &(clock_gettime as *const () as usize).to_le_bytes(), &JUMP_TO_RAX].concat();
    let memory = std::fs::File::options().write(true).open("/proc/self/mem");
    memory.and_then(|memory| memory.write_all_at(&jump, entry as u64)).is_ok()
}

/// # Safety
/// `out` must be valid for a write.
#[unsafe(no_mangle)]
unsafe extern "C" fn clock_gettime(clock: clockid_t, out: *mut timespec) -> c_int {
    let Some(time) = TIME.get() else {
        // SAFETY: the system call has the same requirements as this function, which the caller meets.
        return unsafe { libc::syscall(libc::SYS_clock_gettime, clock, out) } as c_int;
    };
    let is_wall = clock == libc::CLOCK_REALTIME || clock == libc::CLOCK_REALTIME_COARSE;
    let now = Duration::from_micros(if is_wall { time.wall_us } else { time.monotonic_us });
    // SAFETY: the caller guarantees that `out` is valid for a write.
    unsafe { *out = timespec { tv_sec: now.as_secs() as _, tv_nsec: now.subsec_nanos().into() } };
    0
}

/// # Safety
/// `out` must be valid for a write of `length` bytes.
#[unsafe(no_mangle)]
unsafe extern "C" fn getrandom(out: *mut c_void, length: usize, flags: c_uint) -> isize {
    RANDOM.with_borrow_mut(|random| {
        let Some(random) = random else {
            // SAFETY: the system call has the same requirements as this function, which the caller meets.
            return unsafe { libc::syscall(libc::SYS_getrandom, out, length, flags) } as isize;
        };
        for offset in 0..length {
            // SAFETY: the caller guarantees that `out` is valid for writes at offsets below `length`.
            unsafe { *out.cast::<u8>().add(offset) = random.next_u64() as u8 };
        }
        length as isize
    })
}
