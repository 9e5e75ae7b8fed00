//! The leader's accounting of a member's memory.
//!
//! ```text
//!   0 ......... used .................. planned .. capacity
//!        | retired: freed when the last reader of a removed value finishes
//!        |   | pinned: waiting for it timed out; claimed: writes are waiting for it
//! ```

use std::sync::atomic::{AtomicU64, Ordering::Relaxed};

use infinicache_wire::footprint::max_disk_chunks;
use tokio::sync::{Notify, futures::Notified};

/// The percentage of a node's capacity that is used for placement. The rest is slack, because a
/// request that frees memory may reach the node after one that allocates it.
const PLANNED_PERCENT: u64 = 97;

/// Returns the bytes that can be placed on a node of this capacity.
pub fn planned_bytes(capacity: u64) -> u64 {
    capacity / 100 * PLANNED_PERCENT
}

/// The used and free space of a member.
#[derive(Debug)]
pub struct MemberMemory {
    configured: u64,
    /// The part of `configured` for which its file system or its host has room.
    capacity: AtomicU64,
    /// Its memory in bytes, if `capacity` refers to a disk.
    disk_node_memory: Option<u64>,
    used: AtomicU64,
    /// The part of `used` that belongs to removed values that are still being read.
    retired: AtomicU64,
    /// The part of `retired` that was not freed in time.
    pinned: AtomicU64,
    /// The part of `retired` that writes are waiting for.
    claimed: AtomicU64,
    freed: Notify,
    chunks: AtomicU64,
}

/// A write's claim on retired bytes, which is released on drop.
#[derive(Debug)]
pub struct Claim<'a> {
    memory: &'a MemberMemory,
    bytes: u64,
}

impl Drop for Claim<'_> {
    fn drop(&mut self) {
        self.memory.claimed.fetch_sub(self.bytes, Relaxed);
    }
}

impl MemberMemory {
    /// Creates the accounting for an empty member.
    pub(crate) fn new(capacity: u64, disk_node_memory: Option<u64>) -> Self {
        Self {
            configured: capacity,
            capacity: AtomicU64::new(capacity),
            disk_node_memory,
            used: AtomicU64::new(0),
            retired: AtomicU64::new(0),
            pinned: AtomicU64::new(0),
            claimed: AtomicU64::new(0),
            freed: Notify::new(),
            chunks: AtomicU64::new(0),
        }
    }

    /// Returns its capacity in bytes, which shrinks while other programs need the space.
    pub fn capacity(&self) -> u64 {
        self.capacity.load(Relaxed)
    }

    /// Returns the capacity in bytes that it was started with.
    pub fn configured(&self) -> u64 {
        self.configured
    }

    pub(crate) fn set_capacity(&self, bytes: u64) {
        self.capacity.store(bytes, Relaxed);
    }

    /// Returns the bytes of current values that exceed its capacity.
    pub fn excess(&self) -> u64 {
        self.used().saturating_sub(self.retired() + self.capacity())
    }

    /// Returns the number of bytes placed on it.
    pub fn used(&self) -> u64 {
        self.used.load(Relaxed)
    }

    /// Returns the number of chunks placed on it.
    pub(crate) fn chunks(&self) -> u64 {
        self.chunks.load(Relaxed)
    }

    /// Returns the total number of bytes that can be placed on it.
    pub fn planned(&self) -> u64 {
        planned_bytes(self.capacity())
    }

    /// Returns the number of bytes that can still be placed on it. This is 0 for a disk node that
    /// has reached its limit on chunks.
    pub fn free(&self) -> u64 {
        if self.max_chunks().is_some_and(|max| self.chunks() >= max) {
            return 0;
        }
        self.planned().saturating_sub(self.used())
    }

    /// Returns the limit on its number of chunks, which only a disk node has.
    pub fn max_chunks(&self) -> Option<u64> {
        let memory = self.disk_node_memory?;
        Some(max_disk_chunks(memory, self.configured))
    }

    /// Returns the memory provisioned for it, in bytes.
    pub fn provisioned(&self) -> u64 {
        self.disk_node_memory.unwrap_or(self.configured)
    }

    /// Records that `bytes` were placed on it.
    pub fn allocate(&self, bytes: u64) {
        self.used.fetch_add(bytes, Relaxed);
    }

    /// Records that `bytes` were freed, and wakes waiting writes.
    pub fn release(&self, bytes: u64) {
        saturating_decrease(&self.used, bytes);
        self.freed.notify_waiters();
    }

    /// Returns a future that completes when bytes are next freed.
    pub fn freed(&self) -> Notified<'_> {
        self.freed.notified()
    }

    /// Records that `bytes` belong to a removed value, and will be freed after its last read.
    pub fn retire(&self, bytes: u64) {
        self.retired.fetch_add(bytes, Relaxed);
    }

    /// Records that retired bytes were freed, and wakes waiting writes.
    pub fn free_retired(&self, bytes: u64) {
        saturating_decrease(&self.used, bytes);
        self.unretire(bytes);
        // Notify only after both updates, so that a woken write sees consistent counters.
        self.freed.notify_waiters();
    }

    /// Records that `bytes` are no longer retired, without freeing them.
    pub fn unretire(&self, bytes: u64) {
        saturating_decrease(&self.retired, bytes);
        // These bytes may or may not be the pinned ones, so only keep `pinned` within `retired`.
        self.pinned.fetch_min(self.retired(), Relaxed);
    }

    /// Returns the bytes of removed values that are still being read.
    pub fn retired(&self) -> u64 {
        self.retired.load(Relaxed)
    }

    /// Returns the retired bytes that are expected to be freed soon, and that no write has claimed.
    pub fn being_freed(&self) -> u64 {
        let (pinned, claimed) = (self.pinned.load(Relaxed), self.claimed.load(Relaxed));
        self.retired().saturating_sub(pinned + claimed)
    }

    /// Records that a write is waiting for `bytes` of the retired bytes.
    pub fn claim(&self, bytes: u64) -> Claim<'_> {
        self.claimed.fetch_add(bytes, Relaxed);
        Claim {
            memory: self,
            bytes,
        }
    }

    /// Stops expecting the retired bytes to be freed soon, because their readers have stalled.
    pub fn count_as_pinned(&self) {
        self.pinned.store(self.retired(), Relaxed);
    }

    /// Increments the number of chunks if `more` is true, and decrements it otherwise.
    pub fn count_chunk(&self, more: bool) {
        let change = |chunks: u64| {
            Some(if more {
                chunks + 1
            } else {
                chunks.saturating_sub(1)
            })
        };
        let _ = self.chunks.try_update(Relaxed, Relaxed, change);
    }

    /// Returns whether nothing is placed on it.
    pub fn is_empty(&self) -> bool {
        self.chunks() == 0 && self.used() == 0
    }
}

fn saturating_decrease(counter: &AtomicU64, bytes: u64) {
    let less = |count: u64| Some(count.saturating_sub(bytes));
    let _ = counter.try_update(Relaxed, Relaxed, less);
}
