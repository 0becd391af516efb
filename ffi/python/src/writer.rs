//! A file being written.

use crate::buffer::Buffer;
use crate::call::{call, os_error};
use crate::process::ProcessOwned;
use citius_client::{Error, is_interrupted};
use parking_lot::ReentrantMutex;
use pyo3::exceptions::{PyRuntimeError, PyValueError};
use pyo3::prelude::*;
use std::cell::RefCell;
use std::time::Duration;

/// How often a thread that waits for the write of another one lets Python handle signals.
const SIGNAL_INTERVAL: Duration = Duration::from_millis(50);

/// The writer, or its failure. `None` after it was closed or discarded.
type State = Option<Result<citius_client::Writer, Error>>;

/// Writes a file from start to end. Readers see it when it is closed.
#[pyclass(frozen, module = "citius._citius")]
pub(crate) struct Writer {
    /// Locked only by threads that are detached from the interpreter, because writes block. A forked process does not touch the
    /// lock. A signal handler runs within a write, and gets an error instead of a deadlock if it uses the same file.
    state: ProcessOwned<ReentrantMutex<RefCell<State>>>,
}

impl Writer {
    /// Makes a writer accessible to Python.
    pub(crate) fn new(writer: citius_client::Writer) -> Self {
        Self { state: ProcessOwned::new(ReentrantMutex::new(RefCell::new(Some(Ok(writer))))) }
    }

    /// Runs `action` on the state. Returns `None` in a forked process.
    fn with_state<T: Send>(
        &self,
        py: Python<'_>,
        action: impl FnOnce(&mut State) -> Result<T, Error> + Send,
    ) -> PyResult<Option<T>> {
        let Some(lock) = self.state.get() else { return Ok(None) };
        let result = call(py, || {
            let guard = loop {
                match lock.try_lock_for(SIGNAL_INTERVAL) {
                    Some(guard) => break guard,
                    None if is_interrupted() => return Ok(None),
                    None => {}
                }
            };
            guard.try_borrow_mut().ok().map(|mut state| action(&mut state)).transpose()
        })?;
        result
            .map(Some)
            .ok_or_else(|| PyRuntimeError::new_err("a signal handler cannot use the file whose call it interrupts"))
    }
}

#[pymethods]
impl Writer {
    /// Appends all bytes of a buffer, and returns their number.
    fn write(&self, py: Python<'_>, buffer: &Bound<'_, PyAny>) -> PyResult<usize> {
        let buffer = Buffer::new(buffer)?;
        let bytes = buffer.bytes();
        let is_open = self.with_state(py, |state| {
            let Some(writer) = state else { return Ok(false) };
            let appended = writer.as_mut().map_err(|error| error.clone())?.append(bytes);
            // Discards the file within this call. After Ctrl-C, a later one would wait for a silent master again.
            appended.map(|()| true).inspect_err(|error| *writer = Err(error.clone()))
        })?;
        match is_open {
            Some(true) => Ok(bytes.len()),
            Some(false) => Err(PyValueError::new_err("write to closed file")),
            None => Err(os_error(libc::EBADF, "the file is being written by the parent of this process")),
        }
    }

    /// Completes the file. Does nothing if it was closed or discarded before, or if the parent process is writing it.
    fn close(&self, py: Python<'_>) -> PyResult<()> {
        self.with_state(py, |state| state.take().map(|writer| writer?.close()).transpose()).map(drop)
    }

    /// Discards the file, in the cases in which `close` would complete it. Returns whether it did.
    fn discard(&self, py: Python<'_>) -> PyResult<bool> {
        let discard =
            |state: &mut State| Ok(state.take().and_then(Result::ok).map(citius_client::Writer::abort).is_some());
        Ok(self.with_state(py, discard)?.unwrap_or(false))
    }
}
