//! A key at an origin.

use std::sync::Arc;

use bytes::Bytes;
use infinicache_origin::{Origin, OriginError};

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
    pub(crate) async fn is_same_object(&self, other: &Self) -> Result<bool, OriginError> {
        let address = self.origin.address(&self.name).await?;
        Ok(address.is_some() && address == other.origin.address(&other.name).await?)
    }

    /// Returns the name of `other`, if that has the same origin.
    pub(crate) fn name_of(&self, other: Option<&Self>) -> Option<Bytes> {
        let other = other.filter(|it| Arc::ptr_eq(&self.origin, &it.origin));
        other.map(|it| it.name.clone())
    }
}
