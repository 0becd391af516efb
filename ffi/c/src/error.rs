//! Failures as C programs see them: a negative errno number, and the message of the last failure of each thread.

use citius_client::Error;
use core::ffi::{c_char, c_int};
use std::cell::RefCell;
use std::ffi::CString;
use std::panic::{AssertUnwindSafe, catch_unwind};

thread_local! {
    static LAST_ERROR: RefCell<CString> = RefCell::default();
}

/// A failed call.
#[derive(Clone, Debug)]
pub(crate) struct Failure {
    /// A positive errno number.
    pub(crate) errno: c_int,
    pub(crate) message: String,
}

impl Failure {
    pub(crate) fn new(errno: c_int, message: impl Into<String>) -> Self {
        Self { errno, message: message.into() }
    }

    pub(crate) fn invalid(message: impl Into<String>) -> Self {
        Self::new(libc::EINVAL, message)
    }

    /// Makes this the last error of the calling thread.
    pub(crate) fn remember(&self) {
        let bytes = self.message.bytes().filter(|byte| *byte != 0).collect::<Vec<u8>>();
        let message = CString::new(bytes).unwrap_or_default();
        // A thread that is ending has no last error any more.
        let _ = LAST_ERROR.try_with(|last| last.replace(message));
    }
}

impl From<Error> for Failure {
    fn from(error: Error) -> Self {
        Self::new(error.errno(), error.to_string())
    }
}

/// Runs the body of a function of the library. A failure becomes a negative errno number and the last error of the
/// thread; so does a panic, which must not reach C.
pub(crate) fn call<R: From<c_int>>(body: impl FnOnce() -> Result<R, Failure>) -> R {
    caught(body).unwrap_or_else(|failure| {
        failure.remember();
        R::from(-failure.errno)
    })
}

/// Runs `body`. A panic becomes a failure.
pub(crate) fn caught<R>(body: impl FnOnce() -> Result<R, Failure>) -> Result<R, Failure> {
    // After a panic, state behind a mutex is refused because the mutex is poisoned; the client's own state is valid
    // between any two statements.
    catch_unwind(AssertUnwindSafe(body)).unwrap_or_else(|payload| Err(Error::from_panic(&*payload).into()))
}

/// The message of the last call that failed in this thread: the path or address, the reason, and often what to do. An
/// empty string if none has failed. Valid until the next call of the library in the same thread.
#[unsafe(no_mangle)]
pub extern "C" fn citius_last_error() -> *const c_char {
    LAST_ERROR.try_with(|last| last.borrow().as_ptr()).unwrap_or(c"".as_ptr())
}

#[cfg(test)]
mod tests {
    use super::*;
    use core::ffi::CStr;

    fn last_error() -> String {
        // SAFETY: The pointer is valid until the next call in this thread.
        unsafe { CStr::from_ptr(citius_last_error()) }.to_str().unwrap().to_owned()
    }

    #[test]
    fn panics_become_errors_with_a_message() {
        assert_eq!(last_error(), "");
        let result: i64 = call(|| panic!("index {} of {}", 3, 2));
        assert_eq!(result, -i64::from(libc::EIO));
        assert!(last_error().ends_with("please report it: index 3 of 2"), "{}", last_error());
        assert_eq!(call(|| Ok(7)), 7);
        assert!(last_error().contains("index 3"), "a success keeps the last error");
    }

    #[test]
    fn last_error_belongs_to_the_thread() {
        assert_eq!(call::<c_int>(|| Err(Failure::invalid("one\0two"))), -libc::EINVAL);
        assert_eq!(last_error(), "onetwo");
        std::thread::spawn(|| assert_eq!(last_error(), "")).join().unwrap();
    }
}
