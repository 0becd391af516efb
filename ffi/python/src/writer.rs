//! A file being written.

use crate::buffer::Buffer;
use crate::call::{call, os_error};
use crate::ending::fail_exit;
use crate::process::ProcessOwned;
use citius_client::{BlockingDraft, Error, ExitCheck, is_interrupted};
use parking_lot::ReentrantMutex;
use pyo3::exceptions::{PyRuntimeError, PyValueError};
use pyo3::prelude::*;
use std::cell::RefCell;
use std::sync::Arc;
use std::time::Duration;

/// How often a thread that waits for the write of another one lets Python handle signals.
const SIGNAL_INTERVAL: Duration = Duration::from_millis(50);

/// The writer, or its failure. `None` after it was closed or discarded.
type State = Option<Result<BlockingDraft, Error>>;

/// Writes a file. Readers see the changes when it is closed.
#[pyclass(frozen, module = "citius._citius")]
pub(crate) struct Writer {
    /// Locked only by threads that are detached from the interpreter, because writes block. A forked process does not
    /// touch the lock. A signal handler runs within a write, and gets an error instead of a deadlock if it uses the
    /// same file.
    state: ProcessOwned<Arc<ReentrantMutex<RefCell<State>>>>,
}

impl Writer {
    /// Makes a writer accessible to Python.
    pub(crate) fn new(writer: BlockingDraft) -> Self {
        Self { state: ProcessOwned::new(Arc::new(ReentrantMutex::new(RefCell::new(Some(Ok(writer)))))) }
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

    /// Runs `action` on the open file. Its failure is final.
    fn with_draft<T: Send>(
        &self,
        py: Python<'_>,
        action: impl FnOnce(&mut BlockingDraft) -> Result<T, Error> + Send,
    ) -> PyResult<T> {
        let result = self.with_state(py, |state| {
            let Some(draft) = state else { return Ok(None) };
            let result = action(draft.as_mut().map_err(|error| error.clone())?);
            // Discards the file within this call. After Ctrl-C, a later one would wait for a silent master again.
            result.map(Some).inspect_err(|error| *draft = Err(error.clone()))
        })?;
        let result =
            result.ok_or_else(|| os_error(libc::EBADF, "the file is being written by the parent of this process"))?;
        result.ok_or_else(|| PyValueError::new_err("write to closed file"))
    }
}

#[pymethods]
impl Writer {
    /// Writes all bytes of a buffer at an offset, or at the end, and returns their number.
    #[pyo3(signature = (buffer, offset=None))]
    fn write(&self, py: Python<'_>, buffer: &Bound<'_, PyAny>, offset: Option<u64>) -> PyResult<usize> {
        let buffer = Buffer::new(buffer)?;
        let bytes = buffer.bytes();
        self.with_draft(py, |draft| draft.write(bytes, offset)).map(|()| bytes.len())
    }

    /// Reads the content with all changes into a buffer, and returns the number of bytes.
    fn read_into(&self, py: Python<'_>, buffer: &Bound<'_, PyAny>, offset: u64) -> PyResult<usize> {
        let mut buffer = Buffer::new(buffer)?;
        let bytes = buffer.bytes_mut()?;
        self.with_draft(py, |draft| draft.read_at(bytes, offset))
    }

    /// Length in bytes, with all changes.
    fn size(&self, py: Python<'_>) -> PyResult<u64> {
        self.with_draft(py, |draft| Ok(draft.length()))
    }

    /// Cuts the file, or extends it with zeros.
    fn truncate(&self, py: Python<'_>, size: u64) -> PyResult<()> {
        self.with_draft(py, |draft| draft.set_length(size))
    }

    /// Completes the file. Does nothing if it was closed or discarded before, or if the parent process is writing it.
    fn close(&self, py: Python<'_>) -> PyResult<()> {
        self.with_state(py, |state| state.take().map(|writer| writer?.publish()).transpose()).map(drop)
    }

    /// Completes a file that the program has not closed, unless that would replace another. If its bytes are lost
    /// instead, returns a message that says why, and the process will not exit with status 0.
    fn close_unclosed(&self, py: Python<'_>, name: &str) -> PyResult<Option<String>> {
        let close = |state: &mut State| {
            // A file without bytes loses none. Libraries leave such files behind when they refuse their arguments.
            let is_empty = matches!(state, Some(Ok(draft)) if draft.length() == 0);
            let message = close_unclosed(state, name).err();
            if !is_empty && let Some(message) = message.clone() {
                fail_exit(message);
            }
            Ok(message)
        };
        self.with_state(py, close).map(Option::flatten)
    }

    /// If the file is still open when the process exits, it is closed as by `close_unclosed`, or discarded if the exit
    /// status is not 0.
    fn close_at_exit(&self, name: String) {
        let Some(lock) = self.state.get().cloned() else { return };
        let close = move |is_success: bool| {
            let guard = lock.lock();
            let mut state = guard.take();
            match &state {
                Some(_) if !is_success => {
                    Err(format!("{name} was discarded, because the program failed while it was open"))
                }
                Some(Ok(draft)) if draft.length() == 0 => close_unclosed(&mut state, &name).or(Ok(())),
                _ => close_unclosed(&mut state, &name),
            }
        };
        ExitCheck::new(close).keep();
    }

    /// Discards the file, in the cases in which `close` would complete it. Returns whether it did.
    fn discard(&self, py: Python<'_>) -> PyResult<bool> {
        let discard = |state: &mut State| Ok(state.take().and_then(Result::ok).is_some());
        Ok(self.with_state(py, discard)?.unwrap_or(false))
    }
}

fn close_unclosed(state: &mut State, name: &str) -> Result<(), String> {
    let published = state.take().map_or(Ok(()), |draft| draft?.publish_unclosed());
    published.map_err(|error| {
        format!(
            "{name} was never closed, and was discarded: {}. Close it, or write it in a `with` block",
            error.message()
        )
    })
}
