//! A key at an origin.

use std::sync::Arc;

use bytes::Bytes;
use futures_util::future::join_all;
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
    /// Returns whether `other` names the same object, through an origin that overlaps this one or a symbolic link.
    pub(crate) async fn is_same_object(&self, other: &Self) -> bool {
        if self.address() == other.address() {
            return true;
        }
        let paths = [self, other].map(|key| key.origin.real_path(&key.name));
        matches!(&join_all(paths).await[..], [Some(own), Some(other)] if own == other)
    }

    /// Returns its endpoint and URL.
    fn address(&self) -> impl PartialEq {
        let config = self.origin.config();
        let url = config
            .template
            .replace("{key}", &String::from_utf8_lossy(&self.name));
        (config.settings.endpoint.clone(), url)
    }

    /// Returns the name of `other`, if that has the same origin.
    pub(crate) fn name_of(&self, other: Option<&Self>) -> Option<Bytes> {
        let other = other.filter(|it| Arc::ptr_eq(&self.origin, &it.origin));
        other.map(|it| it.name.clone())
    }
}
