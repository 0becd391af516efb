//! Calls of the Rust client: without the interpreter's lock, interrupted by signals, and with errors and panics as
//! Python exceptions.

use citius_client::{Error, Status, interruptible};
use pyo3::exceptions::PyOSError;
use pyo3::types::PyAnyMethods;
use pyo3::{PyErr, PyResult, Python};
use std::cell::RefCell;
use std::panic::{AssertUnwindSafe, catch_unwind};

thread_local! {
    /// The exception that a signal handler has raised during the call of this thread.
    static RAISED: RefCell<Option<PyErr>> = const { RefCell::new(None) };
}

/// Runs `action` while other Python threads run. A panic is raised as an `OSError`. If a signal handler raises an
/// exception, such as `KeyboardInterrupt`, that ends the action and is raised instead of its result.
pub(crate) fn call<T: Send>(py: Python<'_>, action: impl FnOnce() -> Result<T, Error> + Send) -> PyResult<T> {
    let outcome = py.detach(|| interruptible(run_signal_handlers, || catch_unwind(AssertUnwindSafe(action))));
    if let Some(raised) = RAISED.take() {
        return Err(raised);
    }
    match outcome {
        Ok(result) => result.map_err(|error| exception(&error)),
        Err(payload) => Err(exception(&Error::from_panic(&*payload))),
    }
}

/// Returns whether a handler has raised an exception.
fn run_signal_handlers() -> bool {
    if RAISED.with_borrow(Option::is_some) {
        return true;
    }
    // Only the main thread runs handlers. The others would wait for the interpreter's lock in vain.
    if rustix::thread::gettid() != rustix::process::getpid() {
        return false;
    }
    let Some(Err(raised)) = Python::try_attach(|py| py.check_signals()) else { return false };
    RAISED.set(Some(raised));
    true
}

/// Writes a line to the logger `citius`. An exception of its handlers, such as `KeyboardInterrupt`, ends the call.
pub(crate) fn log_warning(line: String) {
    let log = |py: Python<'_>| {
        py.import("logging")?.call_method1("getLogger", ("citius",))?.call_method1("warning", (line,)).map(drop)
    };
    if let Some(Err(raised)) = Python::try_attach(log) {
        RAISED.set(Some(raised));
    }
}

/// The `OSError` with an error number. Python turns it into the subclass for that number, such as `FileNotFoundError`.
pub(crate) fn os_error(number: i32, message: impl Into<String>) -> PyErr {
    PyOSError::new_err((number, message.into()))
}

/// The exception for a failure.
pub(crate) fn exception(error: &Error) -> PyErr {
    os_error(errno(error), error.to_string())
}

/// The error number of a failure in Python.
pub(crate) fn errno(error: &Error) -> i32 {
    match error.status() {
        // Python chooses the class of the exception by the number: `ConnectionRefusedError`, and not `BlockingIOError`.
        Status::Unavailable | Status::NotLeader | Status::WrongEpoch | Status::LogStopped => libc::ECONNREFUSED,
        Status::Busy => libc::EBUSY,
        Status::Conflict => libc::ESTALE,
        _ => error.errno(),
    }
}
