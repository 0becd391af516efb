//! Shows two things that Python code cannot see when an object or the program ends: the exception that is unwinding the
//! stack, and the exit status.

use citius_client::ExitCheck;
use pyo3::prelude::*;

/// Calls a function when it is deallocated, with whether an exception is unwinding the stack.
///
/// Unlike `__del__`, this happens after the finalizers of all objects in a garbage cycle. The collector does not see the
/// function, which therefore must not refer to the owner of this object.
#[pyclass(frozen, module = "citius._citius")]
pub(crate) struct OnDrop(Py<PyAny>);

#[pymethods]
impl OnDrop {
    #[new]
    fn new(function: Py<PyAny>) -> Self {
        Self(function)
    }
}

impl Drop for OnDrop {
    fn drop(&mut self) {
        Python::try_attach(|py| {
            let raised = PyErr::take(py);
            if let Err(error) = self.0.call1(py, (raised.is_some(),)) {
                error.write_unraisable(py, Some(self.0.bind(py)));
            }
            if let Some(raised) = raised {
                raised.restore(py);
            }
        });
    }
}

/// Makes the process print a message at its exit, and turns an exit status of 0 into 1.
#[pyfunction]
pub(crate) fn fail_exit(message: String) {
    ExitCheck::new(|_| Err(message)).keep();
}

/// Does the work of a normal exit, for a process that is about to call `os._exit`. Returns the status to exit with.
#[pyfunction]
pub(crate) fn run_exit_checks(py: Python<'_>, status: i32) -> i32 {
    py.detach(|| ExitCheck::run_all(status))
}
