//! Caches an object that a gateway has written through, from the parts that it left in the pool.

use std::{collections::BTreeMap, slice, sync::Arc};

use bytes::Bytes;
use infinicache_engine::Error;
use infinicache_wire::{
    listing::ListRequest,
    pages::{Adoption, MAX_OBJECT_BYTES, PartRun, Record},
};

use super::Keyspace;
use crate::{
    keys::database::Database,
    metadata::{
        catalog::Object,
        extents::Slice,
        written::{WritePath, Written},
    },
    tiers::adoption,
};

impl Keyspace {
    /// Gives the extents of the request's parts to the object `key`, unless that has changed.
    pub(super) async fn adopt_parts(&self, key: &[u8], request: &Adoption) -> Result<(), Error> {
        let metadata = self.cache.metadata();
        let key = Bytes::copy_from_slice(&self.keys.encode(key));
        let (parts, slices) = self.find_parts(request).await;
        self.tiers.fills.revoke(&key);
        let held = self.cache.lock(slice::from_ref(&key)).await;
        // A later write retires this record or expires its head.
        let head = metadata.peek(&key);
        let Some(found) = head.and_then(|head| head.0.origin_record().cloned()) else {
            return Ok(());
        };
        let attributes = found.state().attributes.clone();
        let is_wanted = found.record.id == request.version && found.record.strong_etag().is_some();
        let (Some(attributes), true) = (attributes, is_wanted) else {
            return Ok(());
        };
        held.delete(&key).await?;
        // Readers of the old record may be storing pages under its ID.
        let record = Record {
            id: held.next_version(),
            ..found.record.clone()
        };
        // First, or a quota would count the bytes twice, and evict for them.
        held.deletes().delete_consumed(parts);
        let written = Written::new(key, record.size, WritePath::Through, slices);
        let adopted = adoption::adopt(&held, record, written, attributes).await;
        let confirmed_at = found.state().confirmed_at;
        if let Some(at) = confirmed_at {
            adopted.confirm(at);
        }
        Ok(())
    }

    /// Returns the parts of the runs that are intact, and their extents at their offsets in the object.
    async fn find_parts(&self, request: &Adoption) -> (Vec<Arc<Object>>, Vec<Slice>) {
        let catalog = &self.cache.metadata().catalog;
        let stored = self.parts_with(request.prefix.clone().into()).await;
        let positions = BTreeMap::from_iter(
            stored
                .iter()
                .map(|part| part.version().counter)
                .zip(0_usize..),
        );
        let mut parts = Vec::new();
        let mut slices = Vec::new();
        for run in request
            .runs
            .iter()
            .filter(|run| run.offset <= MAX_OBJECT_BYTES)
        {
            let found = positions
                .get(&run.first)
                .and_then(|first| stored[*first..].get(..run.count));
            let found = found.unwrap_or_default();
            if PartRun::digest(found.iter().map(|part| part.version())) != run.digest {
                continue;
            }
            let mut offset = run.offset;
            for part in found {
                let own = catalog.shared_slices(part, 0..part.size());
                slices.extend(own.into_iter().flatten().map(|slice| Slice {
                    range: offset + slice.range.start..offset + slice.range.end,
                    ..slice
                }));
                offset += part.size();
            }
            parts.extend_from_slice(found);
        }
        (parts, slices)
    }

    /// Returns the parts whose keys start with `prefix`, in the order of their keys.
    async fn parts_with(&self, prefix: Bytes) -> Vec<Arc<Object>> {
        let catalog = &self.cache.metadata().catalog;
        let uploads = self.select(Database::UPLOADS);
        let mut listing = ListRequest {
            prefix,
            ..ListRequest::default()
        };
        let mut parts = Vec::new();
        loop {
            let page = uploads.list_catalog(&listing).await;
            parts.extend(
                page.entries
                    .iter()
                    .filter_map(|entry| catalog.peek(&uploads.keys.encode(&entry.key))),
            );
            listing.after = page.next;
            if listing.after.is_none() {
                return parts;
            }
        }
    }
}
