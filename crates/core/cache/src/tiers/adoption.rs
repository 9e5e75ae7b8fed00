//! Makes the extents of a write the cached bytes of the object that its origin now has. A flush and a
//! write through both end here.

use std::sync::{Arc, atomic::Ordering::Relaxed};

use infinicache_wire::{Attributes, pages::Record};

use super::{admission, heads};
use crate::{
    cache::Cache,
    metadata::{extents::Extent, origin_record::OriginRecord, written::Written},
};

/// Makes `record` the value of its key. `held` must have the key's lock, and must have revoked its
/// fills and deleted its value.
pub(crate) async fn adopt(
    held: &Cache,
    record: Record,
    written: Written,
    attributes: Attributes,
) -> Arc<OriginRecord> {
    let metadata = held.metadata();
    let origin = Arc::new(OriginRecord::of_write(record, written, attributes));
    metadata.remember_write(&origin);
    admission::admit_extents(held, &origin);
    origin.state().expires_at = metadata.default_expiry(&origin.key);
    heads::install(held, &origin);
    // If this fails, the object is served with a head that only this leader has, until a retry.
    heads::commit_listing(held, &origin).await;
    let catalog = &metadata.catalog;
    let is_pinned = catalog.retention().is_pinned(&origin.key);
    let gaps = || catalog.gaps(&origin, &(0..origin.record.size), |_| true);
    if is_pinned && !gaps().is_empty() {
        metadata.uncached_pinned_writes.fetch_add(1, Relaxed);
    }
    origin
}

/// Limits what the staged `extent` of an unfinished write through displaces.
pub(crate) fn stage(cache: &Cache, extent: &Arc<Extent>) {
    let metadata = cache.metadata();
    let arena = admission::arena_of(cache, extent.key(), metadata.policies.page_bytes());
    metadata
        .recent_writes
        .enter(&metadata.catalog, &arena, extent);
}
