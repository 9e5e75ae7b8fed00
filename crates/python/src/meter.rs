//! Measures loads. A load uses several clients, so all clients of a process share one meter.

use infinicache_client::load::{self, Meter};
use parking_lot::Mutex;
use pyo3::prelude::*;

use crate::runtime::ProcessLocal;

/// Returns this process's meter. Requires the GIL, so that no thread forks while it is locked.
pub(crate) fn meter(_: Python<'_>) -> PyResult<Meter> {
    static METER: Mutex<ProcessLocal<Meter>> = Mutex::new(ProcessLocal::EMPTY);
    METER.lock().get_or_create(|| Ok(Meter::default())).cloned()
}

/// The reads of this process since it was created.
#[pyclass(module = "infinicache._native")]
pub(crate) struct Measurement(ProcessLocal<load::Measurement>);

#[pymethods]
impl Measurement {
    #[new]
    fn new(py: Python<'_>) -> PyResult<Self> {
        Ok(Self(ProcessLocal::new(meter(py)?.start())))
    }

    /// Returns the line for the log, or nothing in a process that was forked since.
    fn summary(&mut self) -> Option<String> {
        Some(self.0.get().ok()?.summary().to_string())
    }
}
