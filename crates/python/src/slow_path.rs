//! Warns once in each process if it cannot reach the nodes, once for each client that reaches no cache at all, and
//! whenever a client begins to wait for the end of a hub's rate limit.

use std::{
    ffi::{CStr, CString},
    mem,
    sync::atomic::{AtomicBool, Ordering::Relaxed},
    time::Duration,
};

use infinicache_client::Bucket;
use parking_lot::Mutex;
use pyo3::{exceptions::PyRuntimeWarning, prelude::*};

const WARNING: &CStr = c"infinicache cannot reach the cache's nodes, so all bytes pass through its gateway, which is \
    slower. Allow this host to connect to the nodes' direct port. A client that uses TLS also requires encrypted links.";

static IS_SLOW: AtomicBool = AtomicBool::new(false);
static HAS_WARNED: AtomicBool = AtomicBool::new(false);

/// The messages that Python has not seen yet. Each operation that a thread waits for takes them.
static MESSAGES: Mutex<Vec<CString>> = Mutex::new(Vec::new());

/// Records that a client's server is no cache. It needs no GIL.
pub(crate) fn record_other_server(message: &str) {
    record_message(&format!("{message}; this client bypasses the cache"));
}

/// Records any other warning. It needs no GIL.
pub(crate) fn record_message(message: &str) {
    if let Some(mut due) = MESSAGES.try_lock_for(Duration::from_millis(100)) {
        due.extend(CString::new(message));
    }
}

/// Records how the transfers of `bucket` have gone. It needs no GIL.
pub(crate) fn observe(bucket: &Bucket) {
    record(bucket.found_nodes_unreachable());
}

pub(crate) fn record(found_nodes_unreachable: bool) {
    if found_nodes_unreachable {
        IS_SLOW.store(true, Relaxed);
    }
}

/// Issues the warnings that are due.
pub(crate) fn warn(py: Python<'_>) -> PyResult<()> {
    // A forked process inherits the lock in any state, so it must not wait for it.
    let messages = MESSAGES.try_lock().map(|mut due| mem::take(&mut *due));
    for message in messages.unwrap_or_default() {
        PyErr::warn(py, &py.get_type::<PyRuntimeWarning>(), &message, 1)?;
    }
    if IS_SLOW.load(Relaxed) && !HAS_WARNED.swap(true, Relaxed) {
        PyErr::warn(py, &py.get_type::<PyRuntimeWarning>(), WARNING, 1)?;
    }
    Ok(())
}
