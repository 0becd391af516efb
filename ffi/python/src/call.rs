//! Calls of the Rust client: without the interpreter's lock, and with errors and panics as Python exceptions.

use citius_client::{Error, Status};
use pyo3::exceptions::PyOSError;
use pyo3::{PyErr, PyResult, Python};
use std::panic::{AssertUnwindSafe, catch_unwind};

/// Runs `action` while other Python threads run. A panic is raised as an `OSError`.
pub(crate) fn call<T: Send>(py: Python<'_>, action: impl FnOnce() -> Result<T, Error> + Send) -> PyResult<T> {
    match py.detach(|| catch_unwind(AssertUnwindSafe(action))) {
        Ok(result) => result.map_err(|error| exception(&error)),
        Err(payload) => Err(exception(&Error::from_panic(&*payload))),
    }
}

/// The `OSError` with an error number. Python turns it into the subclass for that number, such as `FileNotFoundError`.
pub(crate) fn os_error(number: i32, message: impl Into<String>) -> PyErr {
    PyOSError::new_err((number, message.into()))
}

fn exception(error: &Error) -> PyErr {
    let number = match error.status() {
        // Python chooses the class of the exception by the number: `ConnectionRefusedError`, and not `BlockingIOError`.
        Status::Unavailable | Status::NotLeader | Status::WrongEpoch | Status::LogStopped => libc::ECONNREFUSED,
        Status::Busy => libc::EBUSY,
        Status::Conflict => libc::ESTALE,
        _ => error.errno(),
    };
    os_error(number, error.to_string())
}
