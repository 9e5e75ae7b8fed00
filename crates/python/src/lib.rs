//! `infinicache._native`, which connects the Python package in `python/` to the Rust library.
//!
//! It knows no protocol and no file format. The runtime's threads never take the GIL or drop a
//! Python object, so they cannot deadlock with the interpreter, even while it forks or exits.
//!
//! - `runtime`: the threads of each process;
//! - `memory`: access to Python's buffers;
//! - `outcome`: results and errors, and their Python forms;
//! - `operation`: a running request, which Python waits for or cancels;
//! - `completions`: wakes an asyncio loop when operations end;
//! - `connection`: starts operations.

#![cfg(feature = "extension")]

mod completions;
mod connection;
mod memory;
mod operation;
mod outcome;
mod runtime;

use pyo3::prelude::*;

#[pymodule(gil_used = true)]
fn _native(module: &Bound<'_, PyModule>) -> PyResult<()> {
    module.add("VERSION", env!("CARGO_PKG_VERSION"))?;
    module.add_class::<completions::Completions>()?;
    module.add_class::<connection::Connection>()?;
    module.add_class::<connection::Upload>()?;
    module.add_class::<operation::Operation>()?;
    module.add_function(wrap_pyfunction!(memory::crc32, module)?)
}
