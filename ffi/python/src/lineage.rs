//! Lineage records.

use citius_client::LineageInfo;
use pyo3::exceptions::PyValueError;
use pyo3::{PyResult, pyclass, pymethods};
use std::time::Duration;

/// A command whose outputs are recomputed when they are lost. `_citius.pyi` describes the fields.
#[pyclass(frozen, get_all, module = "citius")]
pub(crate) struct Lineage {
    id: u64,
    state: String,
    failure: Option<String>,
    command: Vec<String>,
    runner: String,
    inputs: Vec<String>,
    outputs: Vec<String>,
    parents: Vec<u64>,
    runs: u32,
    recovery_time: Option<f64>,
    log: String,
}

impl From<LineageInfo> for Lineage {
    fn from(info: LineageInfo) -> Self {
        Self {
            id: info.id.0,
            state: info.state.name().to_owned(),
            failure: info.failure.map(|failure| failure.message),
            command: info.spec.command,
            runner: info.spec.runner,
            inputs: info.spec.inputs,
            outputs: info.spec.outputs,
            parents: info.parents.iter().map(|parent| parent.0).collect(),
            runs: info.run.number,
            recovery_time: info.recovery_ms.map(|time_ms| time_ms as f64 / 1e3),
            log: info.run.log,
        }
    }
}

#[pymethods]
impl Lineage {
    fn __repr__(&self) -> String {
        format!("<citius.Lineage {} of {}, {}>", self.id, self.outputs.join(", "), self.state)
    }
}

/// Converts an optional argument in seconds.
pub(crate) fn duration_ms(seconds: Option<f64>, default_ms: u64) -> PyResult<u64> {
    let Some(seconds) = seconds else { return Ok(default_ms) };
    let duration = Duration::try_from_secs_f64(seconds).ok().and_then(|duration| duration.as_millis().try_into().ok());
    duration.ok_or_else(|| PyValueError::new_err(format!("{seconds} is not a duration in seconds")))
}
