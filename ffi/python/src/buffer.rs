//! The bytes of Python objects as slices that stay valid while other Python threads run.
#![allow(unsafe_code)]

use pyo3::buffer::PyUntypedBuffer;
use pyo3::exceptions::PyValueError;
use pyo3::ffi;
use pyo3::prelude::*;
use pyo3::types::PyBytes;
use std::slice;

/// From this length on, `bytes` objects come from `calloc`. It leaves fresh pages untouched, whereas zeroing gigabytes
/// would hold the interpreter's lock, and delay signals, for seconds.
const CALLOC_BYTES_MIN: usize = 1 << 20;

/// The memory of an object that supports the buffer protocol. The object cannot resize or free it while this lives.
pub(crate) struct Buffer(PyUntypedBuffer);

impl Buffer {
    /// Asks an object for its memory.
    pub(crate) fn new(object: &Bound<'_, PyAny>) -> PyResult<Self> {
        let buffer = PyUntypedBuffer::get(object)?;
        if !buffer.is_c_contiguous() {
            return Err(PyValueError::new_err("the buffer is not contiguous: copy it first"));
        }
        Ok(Self(buffer))
    }

    /// The bytes to read from.
    pub(crate) fn bytes(&self) -> &[u8] {
        match self.0.len_bytes() {
            0 => &[],
            // SAFETY: the exporter keeps this many contiguous bytes valid until the buffer is released. Python code
            // that changes them during a call gets an undefined mixture of old and new bytes, as with any file object.
            count => unsafe { slice::from_raw_parts(self.0.buf_ptr().cast(), count) },
        }
    }

    /// The bytes to write to.
    pub(crate) fn bytes_mut(&mut self) -> PyResult<&mut [u8]> {
        if self.0.readonly() {
            return Err(PyValueError::new_err("the buffer is read-only"));
        }
        match self.0.len_bytes() {
            0 => Ok(&mut []),
            // SAFETY: as in `bytes`, and the exporter allows to write.
            count => Ok(unsafe { slice::from_raw_parts_mut(self.0.buf_ptr().cast(), count) }),
        }
    }
}

/// Creates `bytes` objects of the given lengths, and has `fill` write their content, while nothing else refers to them.
pub(crate) fn new_bytes<'py>(
    py: Python<'py>,
    lengths: impl Iterator<Item = usize>,
    fill: impl FnOnce(Vec<&mut [u8]>) -> PyResult<()>,
) -> PyResult<Vec<Bound<'py, PyBytes>>> {
    // `bytes` objects of up to one byte are shared by all of Python, so these are created with their content.
    let mut short = Vec::new();
    let mut objects = Vec::new();
    for length in lengths {
        let object = match length {
            0 | 1 => None,
            CALLOC_BYTES_MIN.. => Some(py.get_type::<PyBytes>().call1((length,))?.cast_into::<PyBytes>()?),
            _ => Some(PyBytes::new_with(py, length, |_| Ok(()))?),
        };
        short.push([0; 1]);
        objects.push((length, object));
    }
    let slices = objects.iter().zip(&mut short).map(|((length, object), short)| match object {
        // SAFETY: the object was just created with this length, so no other reference to it or to its bytes exists.
        // `objects` keeps it alive. Python allows to write to a new `bytes` object through this pointer.
        Some(object) => unsafe {
            slice::from_raw_parts_mut(ffi::PyBytes_AsString(object.as_ptr()).cast::<u8>(), *length)
        },
        None => &mut short[..*length],
    });
    fill(slices.collect())?;
    let finish = |((length, object), short): ((usize, Option<_>), [u8; 1])| {
        object.unwrap_or_else(|| PyBytes::new(py, &short[..length]))
    };
    Ok(objects.into_iter().zip(short).map(finish).collect())
}
