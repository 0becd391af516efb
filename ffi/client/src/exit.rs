//! Keeps a process from exiting with status 0 after it has lost the bytes of a file that it never closed.
//!
//! The checks run in an `on_exit` handler of the C library. No earlier hook of Python or Java learns the exit status,
//! and by then the program has had every chance to close its files. They do not run after a fatal signal or `_exit`.
#![allow(unsafe_code)]

use citius_rpc::process_id;
use core::ffi::{c_int, c_void};
use core::sync::atomic::{AtomicU32, AtomicU64, Ordering::Relaxed};
use parking_lot::Mutex;
use std::collections::BTreeMap;
use std::io::Write as _;
use std::sync::Once;

/// How many failed checks are printed.
const MESSAGES_MAX: usize = 20;

type Check = Box<dyn FnOnce(bool) -> Result<(), String> + Send>;

/// The checks by their process and number. A forked process inherits those of its parent, and leaves them alone.
static CHECKS: Mutex<BTreeMap<(u32, u64), Check>> = Mutex::new(BTreeMap::new());
/// The process that added the latest check. Any other must not wait for the lock, which a fork may have copied locked.
static PROCESS: AtomicU32 = AtomicU32::new(0);

unsafe extern "C" {
    fn on_exit(handler: extern "C" fn(c_int, *mut c_void), argument: *mut c_void) -> c_int;
    fn exit(status: c_int) -> !;
}

/// A check that runs when this process exits, unless it is dropped before. If it fails, its message is printed, and an
/// exit status of 0 becomes 1.
#[must_use]
pub struct ExitCheck((u32, u64));

impl ExitCheck {
    /// Adds a check. Its argument says whether the program exits with status 0.
    pub fn new(check: impl FnOnce(bool) -> Result<(), String> + Send + 'static) -> Self {
        static HANDLER: Once = Once::new();
        static NEXT: AtomicU64 = AtomicU64::new(0);
        HANDLER.call_once(|| {
            // SAFETY: The handler ignores its argument. Its code stays mapped, because our libraries are never unloaded.
            unsafe { on_exit(handle_exit, core::ptr::null_mut()) };
        });
        let key = (process_id(), NEXT.fetch_add(1, Relaxed));
        PROCESS.store(key.0, Relaxed);
        CHECKS.lock().insert(key, Box::new(check));
        Self(key)
    }

    /// Adds a check that fails, because the file at `path` has changes that only its close would publish.
    pub fn of_unclosed(path: &str) -> Self {
        let message = format!("the changes to {path} were discarded, because the program did not close it");
        Self::new(|_| Err(message))
    }

    /// Keeps the check until the process exits.
    pub fn keep(self) {
        core::mem::forget(self);
    }

    /// Runs all checks, for a process that is about to call `_exit` with `status`. Returns the status to exit with.
    pub fn run_all(status: i32) -> i32 {
        let process = process_id();
        if PROCESS.load(Relaxed) != process {
            return status;
        }
        // A parent sees only the lowest byte.
        let is_success = status & 0xff == 0;
        let checks = Vec::from_iter(CHECKS.lock().extract_if((process, 0)..=(process, u64::MAX), |_, _| true));
        if checks.is_empty() {
            return status;
        }
        let run = move || Vec::from_iter(checks.into_iter().filter_map(|(_, check)| check(is_success).err()));
        // `exit` has destroyed the thread-local values of this thread, which calls of the client need.
        let failures = std::thread::Builder::new().spawn(run).ok().and_then(|thread| thread.join().ok());
        let failures = failures.unwrap_or_else(|| vec!["the files that were left open may be lost".to_owned()]);
        for message in failures.iter().take(MESSAGES_MAX) {
            drop(writeln!(std::io::stderr(), "citius: {message}"));
        }
        if is_success && !failures.is_empty() { 1 } else { status }
    }
}

impl Drop for ExitCheck {
    fn drop(&mut self) {
        if self.0.0 == process_id() {
            let check = CHECKS.lock().remove(&self.0);
            // Dropped without the lock, because it may own a file.
            drop(check);
        }
    }
}

extern "C" fn handle_exit(status: c_int, _: *mut c_void) {
    let checked = ExitCheck::run_all(status);
    if checked != status {
        // SAFETY: The GNU C library lets a handler call `exit`. It runs the remaining handlers, flushes the streams, and
        // ends the process with the latest status.
        unsafe { exit(checked) }
    }
}
