//! Payloads of zeros that take neither memory nor CPU time, so that a simulation can move terabytes.
//!
//! Blank bytes are slices of one static buffer, and are recognized by their address. Without the
//! `simulation` feature there are none, and the checks for them compile to nothing.

#[cfg(feature = "simulation")]
use std::{cell::Cell, sync::LazyLock};

/// The length below which bytes are never blank.
pub const MIN_BYTES: usize = 4 << 10;

/// The length of the longest blank slice.
pub const MAX_BYTES: usize = 32 << 20;

/// The bytes that a simulated link delivers in place of a frame's blank payload.
pub const PLACEHOLDER: &[u8] = b"<blank payload>\xff";

#[cfg(feature = "simulation")]
thread_local! {
    static ZEROS: Cell<Option<&'static [u8]>> = const { Cell::new(None) };
}

/// Sets whether this thread has blank bytes.
#[cfg(feature = "simulation")]
pub fn set_enabled(is_enabled: bool) {
    static BUFFER: LazyLock<Vec<u8>> = LazyLock::new(|| vec![0; MAX_BYTES]);
    ZEROS.set(is_enabled.then(|| &BUFFER[..]));
}

/// Returns `length` blank bytes, or `None` if there are none of that length.
#[inline]
pub fn bytes(length: usize) -> Option<&'static [u8]> {
    zeros()?.get(..length).filter(|_| length >= MIN_BYTES)
}

/// Returns whether `bytes` are blank.
#[inline]
pub fn is_blank(bytes: &[u8]) -> bool {
    zeros().is_some_and(|zeros| {
        bytes.len() >= MIN_BYTES && zeros.as_ptr_range().contains(&bytes.as_ptr())
    })
}

#[inline]
fn zeros() -> Option<&'static [u8]> {
    #[cfg(feature = "simulation")]
    return ZEROS.get();
    #[cfg(not(feature = "simulation"))]
    None
}
