//! A whole file as a Python buffer over mapped memory.
#![allow(unsafe_code)]

use citius_client::FileMap;
use pyo3::exceptions::PyBufferError;
use pyo3::ffi;
use pyo3::prelude::*;
use std::ffi::c_int;

/// A whole file in read-only memory, which all processes of the machine share.
///
/// Supports the buffer protocol. The memory stays valid as long as this object or any buffer, array or tensor made of
/// it exists.
#[pyclass(frozen, module = "citius")]
pub(crate) struct MappedFile(pub(crate) FileMap);

#[pymethods]
impl MappedFile {
    fn __len__(&self) -> usize {
        self.0.len()
    }

    fn __repr__(&self) -> String {
        format!("<citius.MappedFile of {} bytes>", self.0.len())
    }

    /// Fills `view` with the mapped memory.
    ///
    /// # Safety
    /// `view` must point to a `Py_buffer`, as the buffer protocol requires.
    unsafe fn __getbuffer__(slf: &Bound<'_, Self>, view: *mut ffi::Py_buffer, flags: c_int) -> PyResult<()> {
        if view.is_null() {
            return Err(PyBufferError::new_err("the view is null"));
        }
        let bytes: &[u8] = &slf.get().0;
        let start = bytes.as_ptr().cast_mut().cast();
        let length = bytes.len() as ffi::Py_ssize_t;
        let is_read_only = 1;
        // SAFETY: the caller passes a valid view, in which this function stores a new reference to the object. That
        // keeps the map alive until the view is released. Read-only buffers are never written through the pointer.
        let status = unsafe { ffi::PyBuffer_FillInfo(view, slf.as_ptr(), start, length, is_read_only, flags) };
        if status == 0 { Ok(()) } else { Err(PyErr::fetch(slf.py())) }
    }
}
