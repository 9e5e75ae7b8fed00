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
    /// Returns whether `other` names the same object. It may be in another bucket, whose origin overlaps this one.
    pub(crate) fn is_same_object(&self, other: &Self) -> bool {
        let place = |key: &Self| {
            let config = key.origin.config();
            let url = config
                .template
                .replace("{key}", &String::from_utf8_lossy(&key.name));
            (config.settings.endpoint.clone(), url)
        };
        place(self) == place(other)
    }

    /// Returns the name of `other`, if that has the same origin.
    pub(crate) fn name_of(&self, other: Option<&Self>) -> Option<Bytes> {
        let other = other.filter(|it| Arc::ptr_eq(&self.origin, &it.origin));
        other.map(|it| it.name.clone())
    }
}
