//! The latest head of each value that is written in pieces, for eviction.
//!
//! A part is as recently used as its value. Eviction decides that under the lock of the ring, where it
//! must not look into the catalog.

use std::sync::{Arc, Weak};

use infinicache_host::hash::DashMap;

use super::catalog::Object;

/// Heads by stored key.
#[derive(Debug, Default)]
pub(crate) struct Heads(DashMap<Box<[u8]>, Weak<Object>>);

impl Heads {
    /// Remembers `object` if it is a head.
    pub(crate) fn insert(&self, object: &Arc<Object>) {
        if object.parts().is_some() {
            self.0.insert(object.key().into(), Arc::downgrade(object));
        }
    }

    /// Forgets the head of `key` if it no longer exists.
    pub(crate) fn forget(&self, key: &[u8]) {
        self.0.remove_if(key, |_, head| head.strong_count() == 0);
    }

    /// Returns the eviction stamp of the head of `key`.
    pub(crate) fn stamp(&self, key: &[u8]) -> Option<u64> {
        let head = self.0.get(key)?.upgrade()?;
        Some(head.reference_bit().stamp())
    }
}
