//! Access to the memory of Python's buffers without the GIL.
//!
//! `Py_buffer` joined the stable ABI only in Python 3.11. Here a private `memoryview` holds the
//! export instead, which keeps the memory in place, and an older function returns its address.
//!
//! As with `socket.recv_into`, the program must leave a buffer alone while a call uses it.

use std::{
    ffi::{c_int, c_void},
    ptr::{self, NonNull},
    slice,
    sync::Arc,
};

use bytes::Bytes;
use crc_fast::CrcAlgorithm;
use parking_lot::Mutex;
use pyo3::{
    exceptions::{PyBufferError, PyTypeError, PyValueError},
    ffi, intern,
    prelude::*,
    types::{PyBytes, PyMemoryView},
};
use tokio::sync::mpsc;

/// The length from which a buffer contains a whole huge page.
const LARGE_BYTES: usize = 4 << 20;

unsafe extern "C" {
    // In the stable ABI since Python 3.2, although newer headers omit it.
    fn PyObject_AsReadBuffer(
        object: *mut ffi::PyObject,
        start: *mut *const c_void,
        length: *mut ffi::Py_ssize_t,
    ) -> c_int;
}

/// Contiguous memory of a Python object.
struct Export {
    view: Py<PyMemoryView>,
    start: NonNull<u8>,
    length: usize,
}

// SAFETY: `view` keeps the memory valid, for any thread.
unsafe impl Send for Export {}
// SAFETY: as above, and the fields never change.
unsafe impl Sync for Export {}

impl Export {
    fn new(object: &Bound<'_, PyAny>) -> PyResult<Self> {
        let py = object.py();
        let view = PyMemoryView::from(object)?;
        if !view.getattr(intern!(py, "c_contiguous"))?.is_truthy()? {
            return Err(PyBufferError::new_err("the buffer is not contiguous"));
        }
        let format: String = view.getattr(intern!(py, "format"))?.extract()?;
        // Field names stand between colons.
        if format.split(':').step_by(2).any(|it| it.contains('O')) {
            return Err(PyTypeError::new_err("the buffer contains Python objects"));
        }
        let mut start = ptr::null();
        let mut length = 0;
        // SAFETY: this thread holds the GIL, and all three pointers are valid.
        if unsafe { PyObject_AsReadBuffer(view.as_ptr(), &mut start, &mut length) } != 0 {
            return Err(PyErr::fetch(py));
        }
        let (start, length) = match NonNull::new(start.cast_mut()) {
            Some(start) => (start.cast(), length as usize),
            None => (NonNull::dangling(), 0),
        };
        Ok(Self {
            view: view.unbind(),
            start,
            length,
        })
    }

    fn as_slice(&self) -> &[u8] {
        // SAFETY: `view` keeps these bytes valid for as long as `self` exists.
        unsafe { slice::from_raw_parts(self.start.as_ptr(), self.length) }
    }
}

/// The buffers of one operation. It outlives the runtime's references to them, so that a Python
/// thread releases them.
#[derive(Default)]
pub(crate) struct Exports(Vec<Arc<Export>>);

impl Exports {
    fn add(&mut self, object: &Bound<'_, PyAny>) -> PyResult<Arc<Export>> {
        let export = Arc::new(Export::new(object)?);
        self.0.push(export.clone());
        Ok(export)
    }

    /// Returns the contents of `objects` without a copy, and a channel that closes when all of
    /// them have been dropped.
    pub(crate) fn sources(
        &mut self,
        objects: &[Bound<'_, PyAny>],
    ) -> PyResult<(Vec<Bytes>, mpsc::Receiver<()>)> {
        let (in_use, released) = mpsc::channel(1);
        let mut pieces = Vec::new();
        for object in objects {
            pieces.push(Bytes::from_owner(Source {
                export: self.add(object)?,
                _in_use: in_use.clone(),
            }));
        }
        Ok((pieces, released))
    }

    /// Returns the buffers of `ranges` for writing. Fails if one is read-only or two overlap.
    pub(crate) fn destinations(
        &mut self,
        ranges: &[(u64, Bound<'_, PyAny>)],
    ) -> PyResult<Destinations> {
        let mut destinations = Vec::new();
        let mut spans = Vec::new();
        for (offset, object) in ranges {
            let py = object.py();
            let export = self.add(object)?;
            let view = export.view.bind(py);
            if view.getattr(intern!(py, "readonly"))?.is_truthy()? {
                return Err(PyTypeError::new_err("the buffer is read-only"));
            }
            if export.length > 0 {
                spans.push((export.start.addr().get(), export.length));
            }
            destinations.push((*offset, export));
        }
        spans.sort_unstable();
        if spans.windows(2).any(|it| it[0].0 + it[0].1 > it[1].0) {
            return Err(PyValueError::new_err("the buffers overlap"));
        }
        Ok(Destinations(destinations))
    }
}

impl Drop for Exports {
    fn drop(&mut self) {
        /// Buffers that are still queued for a slow node. A later operation releases them.
        static IN_USE: Mutex<Vec<Arc<Export>>> = Mutex::new(Vec::new());
        // Releasing a buffer can run Python code, so that happens after the lock is released.
        let mut in_use = IN_USE.lock();
        self.0.append(&mut in_use);
        in_use.extend(self.0.extract_if(.., |it| Arc::strong_count(it) > 1));
    }
}

/// The owner of the `Bytes` that refer to a buffer.
struct Source {
    export: Arc<Export>,
    _in_use: mpsc::Sender<()>,
}

impl AsRef<[u8]> for Source {
    fn as_ref(&self) -> &[u8] {
        self.export.as_slice()
    }
}

/// Writable, disjoint buffers, each with the offset in an object from which to fill it.
pub(crate) struct Destinations(Vec<(u64, Arc<Export>)>);

impl Destinations {
    /// Returns the least size of an object that fills all buffers.
    pub(crate) fn end(&self) -> u64 {
        let ranges = self.0.iter();
        let ends = ranges.map(|(offset, it)| offset.saturating_add(it.length as u64));
        ends.max().unwrap_or(0)
    }

    /// Returns the offsets and buffers, which the caller is about to fill.
    pub(crate) fn ranges(&mut self) -> Vec<(u64, &mut [u8])> {
        let ranges = self.0.iter().map(|(offset, it)| {
            prefer_huge_pages(it.start.addr().get(), it.length);
            // SAFETY: `Exports::destinations` has checked that the buffers are writable and
            // disjoint, and the slices borrow `self`, which keeps them valid.
            let buffer = unsafe { slice::from_raw_parts_mut(it.start.as_ptr(), it.length) };
            (*offset, buffer)
        });
        ranges.collect()
    }
}

/// Asks for huge pages, as NumPy does. In new memory, page faults cost more than the transfer.
#[cfg(target_os = "linux")]
fn prefer_huge_pages(address: usize, length: usize) {
    use rustix::mm::{Advice, madvise};
    if length >= LARGE_BYTES {
        let lead = address % rustix::param::page_size();
        let page = ptr::without_provenance_mut(address - lead);
        // SAFETY: this advice changes neither the contents nor the validity of memory.
        let _ = unsafe { madvise(page, lead + length, Advice::LinuxHugepage) };
    }
}

#[cfg(not(target_os = "linux"))]
fn prefer_huge_pages(_address: usize, _length: usize) {}

/// Copies `data` to a new `bytes` object, and releases the GIL meanwhile if it is large.
pub(crate) fn new_bytes<'py>(py: Python<'py>, data: &[u8]) -> PyResult<Bound<'py, PyAny>> {
    if data.len() < LARGE_BYTES {
        return Ok(PyBytes::new(py, data).into_any());
    }
    // SAFETY: given a null pointer, Python allocates `data.len()` bytes for the caller to fill.
    // No other thread can reach the object before it is returned.
    unsafe {
        let bytes = ffi::PyBytes_FromStringAndSize(ptr::null(), data.len() as ffi::Py_ssize_t);
        let bytes = Bound::from_owned_ptr_or_err(py, bytes)?;
        let address = ffi::PyBytes_AsString(bytes.as_ptr()) as usize;
        prefer_huge_pages(address, data.len());
        py.detach(|| ptr::copy_nonoverlapping(data.as_ptr(), address as *mut u8, data.len()));
        Ok(bytes)
    }
}

/// Returns the same checksum as `zlib.crc32`, using vector instructions.
#[pyfunction]
pub(crate) fn crc32(buffer: &Bound<'_, PyAny>) -> PyResult<u64> {
    let export = Export::new(buffer)?;
    let checksum = || crc_fast::checksum(CrcAlgorithm::Crc32IsoHdlc, export.as_slice());
    Ok(buffer.py().detach(checksum))
}
