//! Warns once in each process if it cannot reach the nodes.

use std::{
    ffi::CStr,
    sync::atomic::{AtomicBool, Ordering::Relaxed},
};

use infinicache_client::Bucket;
use pyo3::{exceptions::PyRuntimeWarning, prelude::*};

const WARNING: &CStr = c"infinicache cannot reach the cache's nodes, so all bytes pass through its gateway, which is \
    slower. Allow this host to connect to the nodes' direct port. A client that uses TLS also requires encrypted links.";

static IS_SLOW: AtomicBool = AtomicBool::new(false);
static HAS_WARNED: AtomicBool = AtomicBool::new(false);

/// Records how the transfers of `bucket` have gone. It needs no GIL.
pub(crate) fn observe(bucket: &Bucket) {
    record(bucket.found_nodes_unreachable());
}

pub(crate) fn record(found_nodes_unreachable: bool) {
    if found_nodes_unreachable {
        IS_SLOW.store(true, Relaxed);
    }
}

/// Issues the warning if it is due.
pub(crate) fn warn(py: Python<'_>) -> PyResult<()> {
    if IS_SLOW.load(Relaxed) && !HAS_WARNED.swap(true, Relaxed) {
        PyErr::warn(py, &py.get_type::<PyRuntimeWarning>(), WARNING, 1)?;
    }
    Ok(())
}
