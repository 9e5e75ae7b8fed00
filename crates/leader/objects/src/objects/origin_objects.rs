//! [`OriginObjects`], through which read-through keeps the objects of origins in the catalog.

use std::sync::Arc;

use infinicache_wire::Version;

use super::{copies::is_expendable, delete::Deletes};
use crate::{
    capacity::open_writes::OpenWrites,
    metadata::Metadata,
    object::{Content, Object, OriginRecord, expiration::Expiration},
};

/// The cached objects of origins: their heads, and which of their bytes are stored. Clones share the same state.
#[derive(Clone)]
pub struct OriginObjects {
    pub(super) metadata: Arc<Metadata>,
    pub(super) deletes: Deletes,
    pub(super) open: Arc<OpenWrites>,
}

impl OriginObjects {
    /// Returns a head for `record` that has no chunks, and is not in the catalog.
    pub fn new_head(
        &self,
        record: &Arc<OriginRecord>,
        version: Version,
        expires_at: Option<u64>,
    ) -> Arc<Object> {
        let head = Object::parked(
            self.metadata.classify(&record.key),
            self.open.next_id(),
            version,
            None,
            Expiration::new(expires_at, 0),
            self.deletes.reclaimer.clone(),
        );
        head.with_attributes(record.attributes())
            .with_content(Some(Content::Paged(record.clone())))
    }

    /// Makes the result of [`Self::new_head`] the value of its key, whose lock the caller must hold.
    pub fn insert_head(&self, head: Arc<Object>) {
        if let Some(previous) = self.metadata.catalog.insert(head) {
            self.deletes.delete_in_background(&previous, "expired");
        }
    }

    /// Returns the expiry time that the policy gives an origin's object from now on.
    pub fn default_expiry(&self, key: &[u8]) -> Option<u64> {
        self.metadata
            .policies
            .default_expiry(key, || self.metadata.now_ms())
    }

    /// Returns whether an owner promises any protection to the writers of a stored key.
    pub fn has_promise(&self, key: &[u8]) -> bool {
        self.metadata
            .owners
            .promise(self.metadata.classify(key))
            .is_some()
    }

    /// Returns whether `object` is a small page that is fetched again instead of being repaired.
    pub fn is_expendable(&self, object: &Object) -> bool {
        is_expendable(&self.metadata, object)
    }

    /// Removes the parts of a completed upload and, as the last of `objects`, its record. The label
    /// of the new value keeps a new leader from recovering them.
    pub fn delete_consumed(&self, objects: Vec<Arc<Object>>) {
        self.deletes.delete_consumed(objects);
    }

    /// Returns whether `object` has bytes of an origin, and the leader has yet to read its predecessor's pins.
    pub fn may_be_pinned(&self, object: &Object) -> bool {
        self.metadata.may_be_pinned(object)
    }

    /// Returns whether a stored key is pinned, or the leader has yet to read its predecessor's pins.
    pub fn is_or_may_be_pinned(&self, key: &[u8]) -> bool {
        self.metadata.is_or_may_be_pinned(key)
    }
}
