//! Divides the memory beyond a node's capacity among its direct links.
//!
//! The kernel charges socket queues to the container, and a node that exceeds its limit is killed. A fixed
//! part for each of thousands of clients would be too small for a fast link. So each client has only a little
//! of its own, and the links that are busy share the rest.

use std::sync::{
    Arc,
    atomic::{AtomicUsize, Ordering::Relaxed},
};

use crate::config::memory_for_links;

/// The memory that each client has of its own: its socket, task and keys, and the minimum of its send queue
/// and of its tokens.
const CLIENT_BYTES: u64 = 16 << 10;

/// The number of clients that a node accepts if it has the memory: 1,024 ranks and a front for each.
const BASE_CLIENTS: u64 = 2048;

/// The capacity for which a node accepts one more client, so 64 GiB allow 18,432.
const CAPACITY_PER_CLIENT: u64 = 4 << 20;

/// The memory of all direct links of a node.
#[derive(Debug)]
pub(crate) struct LinkMemory {
    /// The number of clients that the node can afford.
    pub(crate) clients: usize,
    /// For the kernel's send queues, and the encrypted records that wait for them.
    pub(crate) send_queues: Arc<SharedMemory>,
    /// For tokens.
    pub(crate) tokens: Arc<SharedMemory>,
    /// For units that have partly arrived.
    pub(crate) partial_units: Arc<SharedMemory>,
    /// The bytes that the receive windows of all writers may have.
    pub(crate) receive_windows: usize,
    /// Has a reference for each link that is receiving units.
    pub(crate) writers: Arc<()>,
}

/// A number of bytes that links compete for.
#[derive(Debug)]
pub(crate) struct SharedMemory {
    size: usize,
    used: AtomicUsize,
    /// The number of shares that are not empty.
    holders: AtomicUsize,
}

/// The part of a [`SharedMemory`] that one link uses. It is returned on drop.
#[derive(Debug)]
pub(crate) struct MemoryShare {
    shared: Arc<SharedMemory>,
    bytes: usize,
}

impl LinkMemory {
    /// Plans the links of a node that has `capacity` bytes of memory for its content.
    pub(crate) fn new(capacity: u64) -> Self {
        let total = memory_for_links(capacity);
        let wanted = BASE_CLIENTS + capacity / CAPACITY_PER_CLIENT;
        let clients = wanted.min(total / 5 * 4 / CLIENT_BYTES);
        let shared = (total - clients * CLIENT_BYTES) as usize;
        Self {
            clients: clients as usize,
            send_queues: SharedMemory::new(shared / 2),
            tokens: SharedMemory::new(shared / 8),
            partial_units: SharedMemory::new(shared / 8),
            receive_windows: shared / 4,
            writers: Arc::default(),
        }
    }
}

impl SharedMemory {
    pub(crate) fn new(size: usize) -> Arc<Self> {
        Arc::new(Self {
            size,
            used: AtomicUsize::new(0),
            holders: AtomicUsize::new(0),
        })
    }

    /// Returns an empty share.
    pub(crate) fn share(self: &Arc<Self>) -> MemoryShare {
        let shared = Arc::clone(self);
        MemoryShare { shared, bytes: 0 }
    }
}

impl MemoryShare {
    pub(crate) fn bytes(&self) -> usize {
        self.bytes
    }

    /// Returns the bytes that this share may grow to.
    ///
    /// That is an equal part, with one left for a newcomer. It is also at most half of what the others leave,
    /// because links that have stalled keep the larger parts that they had.
    pub(crate) fn limit(&self) -> usize {
        let shared = &self.shared;
        let holders = shared.holders.load(Relaxed) + usize::from(self.bytes == 0);
        let others = shared.used.load(Relaxed) - self.bytes;
        (shared.size / (holders + 1)).min(shared.size.saturating_sub(others) / 2)
    }

    /// Records that the link uses `bytes`, even if they exceed the [limit](Self::limit).
    pub(crate) fn set(&mut self, bytes: usize) {
        if bytes != self.bytes {
            let change = bytes.wrapping_sub(self.bytes);
            self.shared.used.fetch_add(change, Relaxed);
            let change = usize::from(bytes > 0).wrapping_sub(usize::from(self.bytes > 0));
            self.shared.holders.fetch_add(change, Relaxed);
            self.bytes = bytes;
        }
    }

    /// Returns whether the memory is exceeded by more than `extra` bytes.
    pub(crate) fn is_exceeded_by(&self, extra: usize) -> bool {
        self.shared.used.load(Relaxed) > self.shared.size.saturating_add(extra)
    }
}

impl Drop for MemoryShare {
    fn drop(&mut self) {
        self.set(0);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::config::capacity_within;

    #[test]
    fn stalled_links_stay_within_the_memory_and_busy_ones_share_it_equally() {
        let shared = SharedMemory::new(1 << 20);
        let mut shares = Vec::from_iter((0..100).map(|_| shared.share()));
        for _ in 0..3 {
            for share in &mut shares {
                share.set(share.limit() + 1);
                assert!(shared.used.load(Relaxed) <= (1 << 20) + 100);
            }
        }
        let is_fair = |share: &MemoryShare| (10_000..11_000).contains(&share.bytes());
        assert!(shares.iter().all(is_fair));
        drop(shares);
        assert_eq!(shared.share().limit(), 1 << 19);
    }

    #[test]
    fn only_small_nodes_accept_fewer_clients() {
        let clients = |limit: u64| LinkMemory::new(capacity_within(limit << 20)).clients;
        assert_eq!([64, 256, 1024, 3328].map(clients), [1187, 1556, 2265, 2769]);
    }
}
