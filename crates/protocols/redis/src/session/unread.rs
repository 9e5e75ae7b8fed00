//! What the replies take that clients do not read yet, and how much that may be.
//!
//! Small ones are memory of the proxy. Of large ones it only holds which value they are: that keeps
//! the value's bytes on the nodes, where it may have been replaced since.

use std::sync::{
    Arc,
    atomic::{AtomicU64, Ordering::Relaxed},
};

/// Bytes of the proxy's memory that the unread replies of all connections may take.
const MEMORY: u64 = 64 << 20;

/// One of so many bytes of the pool may be held by unread replies.
const SHARE: u64 = 8;

/// What a reply takes besides its bytes: its place in a queue, and what is known of a value.
const OVERHEAD: u64 = 512;

/// The unread replies of all connections. Clones are handles to the same.
#[derive(Clone, Debug, Default)]
pub(crate) struct Unread(Arc<Totals>);

#[derive(Debug, Default)]
struct Totals {
    memory: AtomicU64,
    values: AtomicU64,
}

/// What an unread reply takes, until this is dropped.
#[derive(Debug)]
pub(crate) struct Claim {
    unread: Unread,
    memory: u64,
    values: u64,
}

impl Unread {
    /// Room for a reply of `bytes` in the proxy's memory and `value` in that of a pool of
    /// `capacity`; none, if others take it.
    pub(crate) fn claim(&self, bytes: u64, value: u64, capacity: u64) -> Option<Claim> {
        let claim = Claim {
            unread: self.clone(),
            memory: bytes + OVERHEAD,
            values: value,
        };
        let Totals { memory, values } = &*self.0;
        let memory = memory.fetch_add(claim.memory, Relaxed) + claim.memory;
        let values = values.fetch_add(value, Relaxed) + value;
        let fits = memory <= MEMORY && (value == 0 || values <= capacity / SHARE);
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
    fn all_connections_share_what_unread_replies_may_take() {
        let unread = Unread::default();
        let most = unread.claim(MEMORY - OVERHEAD, 0, 0).unwrap();
        assert!(unread.claim(0, 0, 0).is_none());
        drop(most);
        let held = unread.claim(0, 10, 80).unwrap();
        assert!(unread.claim(0, 1, 80).is_none());
        assert!(
            unread.claim(1, 0, 80).is_some(),
            "it holds nothing in the pool"
        );
        drop(held);
        assert!(unread.claim(0, 10, 80).is_some());
    }
}
