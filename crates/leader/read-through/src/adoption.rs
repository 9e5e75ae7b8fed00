//! Makes the extents of a write the cached bytes of the object that its origin now has. A flush and a
//! write through both end here.

use std::sync::{Arc, atomic::Ordering::Relaxed};

use bytes::Bytes;
use infinicache_engine::Error;
use infinicache_host::boxed;
use infinicache_objects::{Extent, Objects, OriginRecord, WritePath, Written};
use infinicache_wire::{Attributes, attributes::ETAG, pages::Record};

use crate::{admission, heads, origin_attributes, read_through::ReadThrough};

/// Makes `record` the value of its key. `held` must have the key's lock, and must have revoked its
/// fills and deleted its value.
pub(crate) async fn adopt(
    held: &ReadThrough,
    record: Record,
    written: Written,
    attributes: Attributes,
) -> Arc<OriginRecord> {
    let origin = Arc::new(OriginRecord::of_write(record, written, attributes));
    // Only the writers of a write-back bucket get ETags that differ from the origin's.
    if held.shared.origins.has_promise(&origin.key) {
        held.shared.flushed.remember(&origin);
    }
    admission::admit_extents(held, &origin);
    origin.set_expiry(held.shared.origins.default_expiry(&origin.key));
    heads::install(held, &origin);
    // If this fails, the object is served with a head that only this leader has, until a retry.
    heads::commit_listing(held, &origin).await;
    let is_pinned = held.objects.retention().is_pinned(&origin.key);
    if is_pinned && !held.shared.origins.has_all(&origin) {
        held.shared.uncached_pinned_writes.fetch_add(1, Relaxed);
    }
    origin
}

impl ReadThrough {
    /// Drops what the cache knows about the origin's version of a stored key, which a flush has changed. Returns a handle
    /// with the key's lock.
    pub async fn forget(&self, key: &Bytes) -> Result<Objects, Error> {
        self.shared.fills.revoke(key);
        if let Some((source, name)) = self.shared.sources.of(key) {
            source.invalidate_listings(name);
        }
        let held = self.objects.lock(std::slice::from_ref(key)).await;
        held.delete(key).await?;
        Ok(held)
    }

    /// Makes a flushed write the value of its key. `held` must come from [`Self::forget`].
    #[boxed]
    pub async fn adopt_flushed(
        &self,
        held: &Objects,
        record: Record,
        written: Written,
        attributes: Attributes,
    ) -> Arc<OriginRecord> {
        adopt(&self.with(held.clone()), record, written, attributes).await
    }

    /// Gives the `attributes` that an origin lists for a stored key the ETag that their writer got.
    pub fn as_written(&self, key: &[u8], attributes: Attributes) -> Attributes {
        let etag = attributes.get(ETAG).unwrap_or_default();
        match self.shared.flushed.path(key, etag) {
            Some(WritePath::Back(etag)) => origin_attributes::with_writers_etag(&etag, &attributes),
            Some(WritePath::Through) | None => attributes,
        }
    }

    /// Limits what the staged `extent` of an unfinished write through displaces.
    pub fn stage(&self, extent: &Arc<Extent>) {
        let arena = admission::arena_of(self, extent.key(), self.shared.policies.page_bytes());
        self.shared
            .recent_writes
            .enter(&self.objects, &arena, extent);
    }
}
