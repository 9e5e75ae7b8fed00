//! Limits the memory held by replies that clients have not read yet.
//!
//! Small replies use the proxy's memory. A large one only holds a reference to its value, but that
//! pins the value on the nodes even if it has since been replaced.

use std::sync::{
    Arc,
    atomic::{AtomicU64, Ordering::Relaxed},
};

/// Maximum bytes of proxy memory for the unread replies of all connections.
const MEMORY: u64 = 64 << 20;

/// Unread replies may pin at most the pool's capacity divided by this.
const CAPACITY_DIVISOR: u64 = 8;

/// Bookkeeping bytes charged for each reply: its queue entry and the value's metadata.
const OVERHEAD: u64 = 512;

/// The memory accounting for the unread replies of all connections. Clones share their state.
#[derive(Clone, Debug, Default)]
pub(crate) struct Unread(Arc<Totals>);

#[derive(Debug, Default)]
struct Totals {
    memory: AtomicU64,
    values: AtomicU64,
}

/// The reservation for one unread reply, released on drop.
#[derive(Debug)]
pub(crate) struct Claim {
    unread: Unread,
    memory: u64,
    values: u64,
}

impl Unread {
    /// Reserves `bytes` of proxy memory and `value` bytes of a pool with the given `capacity`.
    /// Returns `None` if that would exceed either limit.
    pub(crate) fn claim(&self, bytes: u64, value: u64, capacity: u64) -> Option<Claim> {
        let claim = Claim {
            unread: self.clone(),
            memory: bytes + OVERHEAD,
            values: value,
        };
        let Totals { memory, values } = &*self.0;
        let memory = memory.fetch_add(claim.memory, Relaxed) + claim.memory;
        let values = values.fetch_add(value, Relaxed) + value;
        let fits = memory <= MEMORY && (value == 0 || values <= capacity / CAPACITY_DIVISOR);
        fits.then_some(claim)
    }
}

impl Drop for Claim {
    fn drop(&mut self) {
        self.unread.0.memory.fetch_sub(self.memory, Relaxed);
        self.unread.0.values.fetch_sub(self.values, Relaxed);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn connections_share_the_unread_limits() {
        let unread = Unread::default();
        let most = unread.claim(MEMORY - OVERHEAD, 0, 0).unwrap();
        assert!(unread.claim(0, 0, 0).is_none());
        drop(most);
        let held = unread.claim(0, 10, 80).unwrap();
        assert!(unread.claim(0, 1, 80).is_none());
        assert!(
            unread.claim(1, 0, 80).is_some(),
            "a reply that pins no value needs no pool capacity"
        );
        drop(held);
        assert!(unread.claim(0, 10, 80).is_some());
    }
}
