//! Tracks the buffers whose pages a socket may refer to, and unmaps those pages before their reuse.

use std::{
    collections::BTreeMap,
    mem,
    ops::Range,
    sync::{
        LazyLock,
        atomic::{AtomicBool, AtomicUsize, Ordering::Relaxed},
    },
};

use bytes::{Bytes, BytesMut};
use parking_lot::RwLock;
use rustix::{
    mm::{Advice, madvise},
    param::page_size,
};

use crate::spare;

/// The whole pages of each registered buffer, by their first address.
static REGIONS: RwLock<BTreeMap<usize, Region>> = RwLock::new(BTreeMap::new());

/// True if the kernel discards pages on request. It does not if memory is locked, for example.
static CAN_UNMAP: LazyLock<bool> = LazyLock::new(|| {
    let mut probe = BytesMut::new();
    probe.resize(2 * page_size(), 1);
    unmap(&mut probe) && probe.contains(&0)
});

struct Region {
    end: usize,
    /// The number of bytes to copy before any is sent by reference.
    to_copy: AtomicUsize,
    /// True if a socket may refer to the pages.
    is_shared: AtomicBool,
}

/// A buffer that has a region for as long as it lives, and never changes.
struct Registered(BytesMut);

pub(crate) fn register(bytes: Bytes, copies: usize) -> Bytes {
    let buffer = match bytes.try_into_mut() {
        Ok(buffer) => buffer,
        Err(bytes) => return bytes,
    };
    let pages = whole_pages(&buffer);
    if pages.is_empty() || !*CAN_UNMAP {
        return buffer.freeze();
    }
    let used = pages.end.min(buffer.as_ptr_range().end.addr());
    let region = Region {
        end: pages.end,
        to_copy: (copies * used.saturating_sub(pages.start)).into(),
        is_shared: false.into(),
    };
    REGIONS.write().insert(pages.start, region);
    Bytes::from_owner(Registered(buffer))
}

/// Returns the part of `slice` that should be sent by reference, and its offset. Its pages never change,
/// even after their buffer has been dropped. Otherwise counts `slice` as copied.
pub(crate) fn share(slice: &[u8]) -> Option<(usize, &[u8])> {
    let addresses = slice.as_ptr().addr()..slice.as_ptr_range().end.addr();
    let regions = REGIONS.read();
    let (&start, region) = regions.range(..addresses.end).next_back()?;
    let overlap = addresses.start.max(start)..addresses.end.min(region.end);
    let count = |left: usize| (left > 0).then(|| left.saturating_sub(overlap.len()));
    if overlap.is_empty() || region.to_copy.try_update(Relaxed, Relaxed, count).is_ok() {
        return None;
    }
    // The lock orders this before the drop, and `slice` borrows from the buffer.
    region.is_shared.store(true, Relaxed);
    let offset = overlap.start - addresses.start;
    Some((offset, &slice[offset..][..overlap.len()]))
}

/// Returns the addresses of the pages that belong to `buffer` alone.
fn whole_pages(buffer: &BytesMut) -> Range<usize> {
    let page = page_size();
    let start = buffer.as_ptr().addr();
    start.next_multiple_of(page)..(start + buffer.capacity()) / page * page
}

/// Detaches the whole pages of `buffer` from their addresses. Returns whether that succeeded.
#[allow(unsafe_code, reason = "changes the mapping of heap memory")]
fn unmap(buffer: &mut BytesMut) -> bool {
    let pages = whole_pages(buffer);
    let start = buffer.as_mut_ptr().with_addr(pages.start);
    // SAFETY: The range is within the buffer, to which the caller has exclusive access. It stays
    // valid memory, and reads as zeros afterwards.
    unsafe { madvise(start.cast(), pages.len(), Advice::LinuxDontNeed) }.is_ok()
}

impl AsRef<[u8]> for Registered {
    fn as_ref(&self) -> &[u8] {
        &self.0
    }
}

impl Drop for Registered {
    fn drop(&mut self) {
        let region = REGIONS.write().remove(&whole_pages(&self.0).start);
        if region.is_some_and(|region| !region.is_shared.into_inner()) {
            spare::recycle(mem::take(&mut self.0));
        } else if !unmap(&mut self.0) {
            // Reusing the memory could send one client's bytes to another.
            mem::forget(mem::take(&mut self.0));
        }
    }
}
