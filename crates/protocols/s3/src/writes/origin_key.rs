//! A key at an origin.

use std::sync::Arc;

use bytes::Bytes;
use infinicache_origin::Origin;

/// A key or a prefix of keys at an origin.
#[derive(Clone)]
pub(crate) struct OriginKey {
    pub(crate) origin: Arc<Origin>,
    /// The key at the origin.
    pub(crate) name: Bytes,
    /// The key in the cache.
    pub(crate) stored_key: Bytes,
}

impl OriginKey {
    /// Returns the name of `other`, if that has the same origin.
    pub(crate) fn name_of(&self, other: Option<&Self>) -> Option<Bytes> {
        let other = other.filter(|it| Arc::ptr_eq(&self.origin, &it.origin));
        other.map(|it| it.name.clone())
    }
}
