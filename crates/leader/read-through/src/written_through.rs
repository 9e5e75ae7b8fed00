//! Caches an object that a gateway has written through, from the parts that it left in the pool.

use std::{collections::BTreeMap, slice, sync::Arc};

use bytes::Bytes;
use infinicache_engine::Error;
use infinicache_host::boxed;
use infinicache_objects::{Database, Namespace, Object, Objects, Slice, WritePath, Written};
use infinicache_wire::{
    listing::ListRequest,
    pages::{Adoption, MAX_OBJECT_BYTES, PartRun, Record},
};

use crate::{adoption, read_through::ReadThrough};

impl ReadThrough {
    /// Gives the extents of the request's parts to the object `key`, unless that has changed.
    #[boxed]
    pub async fn adopt_parts(
        &self,
        caller: &Objects,
        keys: &Namespace,
        key: &[u8],
        request: &Adoption,
    ) -> Result<(), Error> {
        let key = Bytes::copy_from_slice(&keys.encode(key));
        let (parts, slices) = self.find_parts(keys, request).await;
        self.shared.fills.revoke(&key);
        let held = self.with(caller.lock(slice::from_ref(&key)).await);
        // A later write retires this record or expires its head.
        let head = self.objects.peek(&key);
        let Some(found) = head.and_then(|head| head.origin_record().cloned()) else {
            return Ok(());
        };
        let attributes = found.attributes();
        let is_wanted = found.record.id == request.version && found.record.strong_etag().is_some();
        let (Some(attributes), true) = (attributes, is_wanted) else {
            return Ok(());
        };
        held.objects.delete(&key).await?;
        // Readers of the old record may be storing pages under its ID.
        let record = Record {
            id: held.objects.next_version(),
            ..found.record.clone()
        };
        // First, or a quota would count the bytes twice, and evict for them.
        held.shared.origins.delete_consumed(parts);
        let written = Written::new(key, record.size, WritePath::Through, slices);
        let adopted = adoption::adopt(&held, record, written, attributes).await;
        if let Some(at) = found.confirmed_at() {
            adopted.confirm(at);
        }
        Ok(())
    }

    /// Returns the parts of the runs that are intact, and their extents at their offsets in the object.
    async fn find_parts(
        &self,
        keys: &Namespace,
        request: &Adoption,
    ) -> (Vec<Arc<Object>>, Vec<Slice>) {
        let stored = self.parts_with(keys, request.prefix.clone().into()).await;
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
                let own = self.objects.shared_slices(part, 0..part.size());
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
    async fn parts_with(&self, keys: &Namespace, prefix: Bytes) -> Vec<Arc<Object>> {
        let uploads = keys.with_database(Database::UPLOADS);
        let mut listing = ListRequest {
            prefix,
            ..ListRequest::default()
        };
        let mut parts = Vec::new();
        loop {
            let page = self.objects.list(&uploads, &listing).await;
            parts.extend(
                page.entries
                    .iter()
                    .filter_map(|entry| self.objects.stored(&uploads.encode(&entry.key))),
            );
            listing.after = page.next;
            if listing.after.is_none() {
                return parts;
            }
        }
    }
}
