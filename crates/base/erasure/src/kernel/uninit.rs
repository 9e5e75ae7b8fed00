//! Uninitialized output buffers. Kernels write their outputs and never read them.
//!
//! Zeroing them first would cost an extra pass over all parity.

#![allow(
    unsafe_code,
    reason = "converts between initialized and uninitialized bytes"
)]

use std::{mem::MaybeUninit, ptr};

/// A possibly uninitialized buffer that a kernel writes to.
pub(crate) type UninitBytes = [MaybeUninit<u8>];

/// Views `bytes` as an output buffer. Only initialized bytes may be written to it.
pub(crate) fn as_uninit(bytes: &mut [u8]) -> &mut UninitBytes {
    // SAFETY: the layouts are identical, and this crate only writes initialized bytes.
    unsafe { &mut *(ptr::from_mut(bytes) as *mut UninitBytes) }
}

/// Allocates units of the given lengths, and fills them with `write`.
///
/// # Safety
///
/// `write` must initialize every byte of every buffer.
pub(crate) unsafe fn new_units(
    lengths: &[usize],
    write: impl FnOnce(&mut [&mut UninitBytes]),
) -> Vec<Vec<u8>> {
    let mut units: Vec<Vec<u8>> = lengths
        .iter()
        .map(|&length| Vec::with_capacity(length))
        .collect();
    let mut buffers: Vec<&mut UninitBytes> = units
        .iter_mut()
        .zip(lengths)
        .map(|(unit, &length)| &mut unit.spare_capacity_mut()[..length])
        .collect();
    write(&mut buffers);
    for (unit, &length) in units.iter_mut().zip(lengths) {
        // SAFETY: the capacity is at least `length`, and `write` has initialized those bytes.
        unsafe { unit.set_len(length) };
    }
    units
}
