//! The latest head of each value that is written in pieces, for eviction.
//!
//! A part counts as used whenever its value is. Eviction checks that while holding the ring lock,
//! where it must not access the catalog's map.

use std::sync::{Arc, Weak};

use infinicache_host::hash::DashMap;

use super::catalog::Object;

/// Heads by stored key.
#[derive(Debug, Default)]
pub(crate) struct Heads(DashMap<Box<[u8]>, Weak<Object>>);

impl Heads {
    /// Records `object` if it is a head.
    pub(crate) fn insert(&self, object: &Arc<Object>) {
        if object.parts().is_some() {
            self.0.insert(object.key().into(), Arc::downgrade(object));
        }
    }

    /// Removes the entry for `key` if its head was dropped.
    pub(crate) fn forget(&self, key: &[u8]) {
        self.0.remove_if(key, |_, head| head.strong_count() == 0);
    }

    /// Returns the eviction stamp of the head of `key`.
    pub(crate) fn stamp(&self, key: &[u8]) -> Option<u64> {
        let head = self.0.get(key)?.upgrade()?;
        Some(head.reference_bit().stamp())
    }
}
