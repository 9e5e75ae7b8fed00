//! `infinicache._native`, which connects the Python package in `python/` to the Rust library.
//!
//! It knows no protocol and no file format. The runtime's threads never take the GIL or drop a
//! Python object, so they cannot deadlock with the interpreter, even while it forks or exits.
//!
//! - `runtime`: the threads of each process;
//! - `memory`: access to Python's buffers;
//! - `saves`: the rules of a save;
//! - `outcome`: results and errors, and their Python forms;
//! - `slow_path`: the warning about unreachable nodes; `meter`: the summary of a load;
//! - `operation`: a running request, which Python waits for or cancels;
//! - `completions`: wakes an asyncio loop when operations end;
//! - `source`: the operations of a directory; `files`: its files in memory;
//! - `many`: the work of an operation on many objects;
//! - `connection`: starts all other operations.

#![cfg(feature = "extension")]

mod completions;
mod connection;
#[cfg(target_os = "linux")]
mod files;
mod many;
mod memory;
mod meter;
mod operation;
mod outcome;
mod runtime;
mod saves;
mod slow_path;
mod source;

use infinicache_client::load;
use pyo3::prelude::*;

#[pyfunction]
fn load_order(sizes: Vec<u64>) -> Vec<usize> {
    load::order(&sizes)
}

#[pymodule(gil_used = true)]
fn _native(module: &Bound<'_, PyModule>) -> PyResult<()> {
    module.add("VERSION", env!("CARGO_PKG_VERSION"))?;
    module.add("REQUEST_BYTES", load::REQUEST_BYTES)?;
    module.add("STAGING_BYTES", load::STAGING_BYTES)?;
    module.add("WINDOW", load::WINDOW)?;
    module.add_function(wrap_pyfunction!(load_order, module)?)?;
    module.add_class::<completions::Completions>()?;
    module.add_class::<connection::Connection>()?;
    module.add_class::<connection::Reader>()?;
    module.add_class::<connection::Upload>()?;
    module.add_class::<meter::Measurement>()?;
    module.add_class::<operation::Operation>()?;
    module.add_class::<source::OriginRequest>()?;
    module.add_class::<source::Source>()?;
    saves::register(module)?;
    #[cfg(target_os = "linux")]
    {
        module.add_class::<files::OpenWatch>()?;
        module.add_function(wrap_pyfunction!(files::memory_file, module)?)?;
    }
    module.add_function(wrap_pyfunction!(memory::crc32, module)?)
}
