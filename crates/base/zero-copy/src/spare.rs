//! Keeps the buffers of deleted units for the next ones, because new pages cost more than receiving their
//! bytes. A rotating checkpoint frees about what the next one needs.
//!
//! Only [registered](crate::register) buffers that no socket has referred to come here. They are handed out
//! empty, so their old bytes cannot be read.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::atomic::{AtomicBool, Ordering::Relaxed},
};

use bytes::BytesMut;
use parking_lot::Mutex;

use crate::threshold::MIN_BYTES;

/// How long a buffer is kept, in seconds. It covers the usual intervals between checkpoints.
const IDLE_SECONDS: u64 = 3600;

/// How long the buffers that are out of proportion to the content are kept, in seconds.
const SURPLUS_SECONDS: u64 = 3;

static IS_ENABLED: AtomicBool = AtomicBool::new(false);
static SPARES: Mutex<Spares> = Mutex::new(Spares::new());

/// Starts to keep buffers. The process must then call [`limit`] and [`tick`].
pub fn enable() {
    IS_ENABLED.store(true, Relaxed);
}

/// Returns the capacity of all spare buffers, in bytes.
pub fn bytes() -> u64 {
    SPARES.lock().bytes
}

/// Returns an empty buffer with exactly this capacity, for a caller that is about to fill it.
pub fn allocate(capacity: usize) -> BytesMut {
    if capacity < MIN_BYTES || !IS_ENABLED.load(Relaxed) {
        return BytesMut::with_capacity(capacity);
    }
    let spare = SPARES.lock().take(capacity);
    spare.unwrap_or_else(|| {
        let mut buffer = BytesMut::with_capacity(capacity);
        populate(&mut buffer);
        buffer
    })
}

/// Gets all pages of `buffer` with one system call, instead of a fault for each. Linux has that since 5.14.
#[cfg(target_os = "linux")]
#[allow(unsafe_code, reason = "rustix declares every advice unsafe")]
fn populate(buffer: &mut BytesMut) {
    use rustix::mm::{Advice, madvise};
    let lead = buffer.as_ptr().addr() % rustix::param::page_size();
    let start = buffer.as_mut_ptr().wrapping_sub(lead);
    // SAFETY: This advice changes neither the contents nor the validity of memory.
    let _ = unsafe {
        madvise(
            start.cast(),
            lead + buffer.capacity(),
            Advice::LinuxPopulateWrite,
        )
    };
}

#[cfg(not(target_os = "linux"))]
fn populate(_: &mut BytesMut) {}

/// Frees the oldest buffers until at most `bytes` are left.
pub fn limit(bytes: u64) {
    if IS_ENABLED.load(Relaxed) {
        SPARES.lock().shrink(bytes, 0);
    }
}

/// Frees idle buffers, given the bytes that the process stores. Call it once a second.
pub fn tick(content: u64) {
    SPARES.lock().tick(content);
}

pub(crate) fn recycle(buffer: BytesMut) {
    if IS_ENABLED.load(Relaxed) {
        SPARES.lock().keep(buffer);
    }
}

struct Spares {
    /// Each buffer and the tick of its arrival, by serial number.
    by_age: BTreeMap<u64, (BytesMut, u64)>,
    /// The capacity and serial number of each buffer.
    by_capacity: BTreeSet<(usize, u64)>,
    bytes: u64,
    last_serial: u64,
    ticks: u64,
}

impl Spares {
    const fn new() -> Self {
        Self {
            by_age: BTreeMap::new(),
            by_capacity: BTreeSet::new(),
            bytes: 0,
            last_serial: 0,
            ticks: 0,
        }
    }

    fn keep(&mut self, mut buffer: BytesMut) {
        buffer.clear();
        self.last_serial += 1;
        self.bytes += buffer.capacity() as u64;
        self.by_capacity
            .insert((buffer.capacity(), self.last_serial));
        self.by_age.insert(self.last_serial, (buffer, self.ticks));
    }

    /// Takes the newest buffer of this capacity, so that those that are not needed grow old.
    fn take(&mut self, capacity: usize) -> Option<BytesMut> {
        let mut fitting = self.by_capacity.range((capacity, 0)..=(capacity, u64::MAX));
        if let Some(&(_, serial)) = fitting.next_back() {
            return self.remove(serial);
        }
        // The allocator can make the new buffer from these, so spares never raise the peak.
        self.shrink(self.bytes.saturating_sub(capacity as u64), 0);
        None
    }

    fn tick(&mut self, content: u64) {
        self.ticks += 1;
        // A node may have had more of the last checkpoint than it has of this one.
        self.shrink(content + content / 2, SURPLUS_SECONDS);
        self.shrink(0, IDLE_SECONDS);
    }

    /// Frees buffers that are at least `min_age` ticks old, until at most `bytes` are left.
    fn shrink(&mut self, bytes: u64, min_age: u64) {
        while self.bytes > bytes
            && let Some((&serial, (_, arrival))) = self.by_age.first_key_value()
            && self.ticks - arrival >= min_age
        {
            self.remove(serial);
        }
    }

    fn remove(&mut self, serial: u64) -> Option<BytesMut> {
        let (buffer, _) = self.by_age.remove(&serial)?;
        self.by_capacity.remove(&(buffer.capacity(), serial));
        self.bytes -= buffer.capacity() as u64;
        Some(buffer)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn ten_of_100_bytes() -> Spares {
        let mut spares = Spares::new();
        (0..10).for_each(|_| spares.keep(BytesMut::from(&[7; 100][..])));
        spares
    }

    #[test]
    fn buffer_returns_empty_or_makes_room_for_another_size() {
        let mut spares = ten_of_100_bytes();
        let buffer = spares.take(100).unwrap();
        assert_eq!(
            (buffer.len(), buffer.capacity(), spares.bytes),
            (0, 100, 900)
        );
        assert!(spares.take(250).is_none());
        assert_eq!(spares.bytes, 600);
    }

    #[test]
    fn spares_follow_the_content_and_expire() {
        let mut spares = ten_of_100_bytes();
        for second in 1..=IDLE_SECONDS {
            assert_eq!(
                spares.bytes,
                if second <= SURPLUS_SECONDS { 1000 } else { 300 }
            );
            spares.tick(200);
        }
        assert_eq!((spares.bytes, spares.by_capacity.len()), (0, 0));
    }
}
