//! Stores the parts of multipart uploads as extents, and makes values that share extents.
//!
//! ```text
//! part 1 ──▶ [a]
//! part 2 ──▶ [b]      completion: key ──▶ [a, b]      copy: other key ──▶ [a, b]
//! ```

use std::{ops::Range, sync::Arc};

use bytes::Bytes;
use infinicache_engine::{CommitOutcome, Error, Upload, WriteOptions};
use infinicache_host::{boxed, fail_point};
use infinicache_keys::{
    database::{Database, bucket_of},
    internal_key::InternalKey,
    namespace::Namespace,
    role::{ObjectKey, Role},
};
use infinicache_membership::label;
use infinicache_wire::{
    Attributes,
    compose::{ComposeReply, Composition, ValueVersion},
    inventory::MAX_LABEL,
};

use super::Objects;
use crate::{
    metadata::uploads::UnfinishedUpload,
    object::{Extent, ExtentList, Object, ObjectRef, Slice, content::Layout, labels::label_length},
};

/// The write that stores a composed value, or the reason why there is none.
type Prepared = Result<Upload<Objects>, ComposeReply>;

impl Objects {
    /// Returns a new extent whose object will have the policy and the quotas of the stored key `owner`.
    pub fn new_extent(&self, owner: &[u8]) -> Arc<Extent> {
        let id = self.next_version();
        let key = InternalKey::Extent(Bytes::copy_from_slice(owner), id).encode();
        self.shared.metadata.extents.add(key, Some(id))
    }

    /// Returns the concatenation of `slices` as a value of the stored `key`, or `None` if there are no bytes or a slice
    /// is of a growing list. `consumed` has the prefixes of the upload that it completes.
    ///
    /// The result keeps its extents from being evicted.
    pub fn list_extents(
        &self,
        key: &[u8],
        slices: Vec<Slice>,
        consumed: &[&[u8]],
        upload: Option<Arc<UnfinishedUpload>>,
    ) -> Option<ExtentList> {
        ExtentList::compose(&self.shared.metadata.extents, key, slices, consumed, upload)
    }

    /// Returns the upload of the part with the stored `key`, and marks it as active.
    pub fn upload_of_part(&self, key: &[u8]) -> Arc<UnfinishedUpload> {
        self.shared.metadata.uploads.of_part(key)
    }

    /// Returns the size of the parts of all active uploads in the group of the stored `key`.
    pub fn active_upload_bytes(&self, key: &[u8]) -> u64 {
        self.shared.metadata.uploads.active_bytes(key)
    }

    /// Makes the bytes of `composition` the value of a stored key, without transferring them.
    ///
    /// # Errors
    ///
    /// Fails like an upload and its commit.
    #[boxed]
    pub async fn compose(
        &self,
        keys: &Namespace,
        key: Bytes,
        composition: &Composition,
        options: &WriteOptions,
        attributes: Option<&Attributes>,
    ) -> Result<ComposeReply, Error> {
        let uploads = keys.with_database(Database::UPLOADS);
        let mut locked = vec![key.clone()];
        if let Composition::Parts { record, .. } = composition {
            // An upload ends once, whether by a completion or an abort.
            locked.push(uploads.encode_owned(record));
        }
        let held = self.lock(&locked).await;
        let composer = Composer {
            cache: &held,
            key: &key,
            attributes,
        };
        let find = |it: &ValueVersion| composer.find(&keys.encode(&it.key), it);
        let prepared = match composition {
            Composition::Parts { prefix, parts, .. } => {
                let part = |it: &ValueVersion| composer.find(&uploads.encode(&it.key), it);
                let parts = parts.iter().map(part).collect();
                let prefix = uploads.encode(prefix);
                composer.complete(&locked[1], &prefix, parts).await?
            }
            Composition::Copy(source) => composer.copy(find(source)).await?,
            Composition::Range(source, range) => composer.part(find(source), range.clone()).await?,
        };
        let upload = match prepared {
            Ok(upload) => upload,
            // A newer leader may have the sources.
            Err(reply) => return held.confirm_lease().await.map(|()| reply),
        };
        let CommitOutcome::Stored { version, .. } = Self::commit_upload(upload, options).await?
        else {
            return Ok(ComposeReply::ConditionFailed);
        };
        // The parts did not count toward the quotas of prefixes within their bucket.
        held.shared.writes.reservations.enforce_quotas(&key);
        Ok(ComposeReply::Stored { version })
    }
}

/// Prepares the write of one value, whose key is locked.
struct Composer<'a> {
    cache: &'a Objects,
    key: &'a Bytes,
    attributes: Option<&'a Attributes>,
}

impl Composer<'_> {
    fn find(&self, stored: &[u8], wanted: &ValueVersion) -> Option<Arc<Object>> {
        let ObjectRef(object) = self.cache.shared.metadata.find(stored)?;
        (object.value_version() == wanted.version).then_some(object)
    }

    async fn complete(
        &self,
        record: &[u8],
        prefix: &[u8],
        parts: Option<Vec<Arc<Object>>>,
    ) -> Result<Prepared, Error> {
        let found = self.cache.shared.metadata.peek(record);
        let (Some(ObjectRef(found)), Some(mut parts)) = (found, parts) else {
            return Ok(Err(ComposeReply::SourceChanged));
        };
        let mut slices = Vec::with_capacity(parts.len());
        for part in parts.iter().filter(|it| it.size() > 0) {
            match part.extents() {
                Some(list) => slices.extend(list.slices(0..list.size(), usize::MAX)),
                None => return Ok(Err(ComposeReply::MustCopy)),
            }
        }
        self.check_kept_quotas(prefix, slices.iter().map(Slice::len).sum())?;
        let prepared = self.head(slices, &[record, prefix]).await?;
        if let Ok(upload) = &prepared {
            let write = self.cache.writes().find(upload.write());
            parts.push(found);
            write.ok_or(Error::NoWrite)?.prepare_commit(None, parts);
        }
        Ok(prepared)
    }

    /// Checks the quotas with `evict=never` that have not counted the parts with this `prefix`.
    fn check_kept_quotas(&self, prefix: &[u8], size: u64) -> Result<(), Error> {
        let metadata = &self.cache.shared.metadata;
        let catalog = &metadata.catalog;
        let replaced = catalog.peek(self.key).map_or(0, |it| it.quota_bytes());
        for quota in metadata.quotas.of(self.key) {
            let others = catalog.tally(&quota.prefix).bytes.saturating_sub(replaced);
            let has_counted_parts = Role::of(prefix) != Role::Segment
                && quota.prefix.strip(Database::key(prefix)).is_some();
            if catalog.retention().keeps_all_of(&quota.prefix)
                && !has_counted_parts
                && quota.max_bytes.is_some_and(|most| others + size > most)
            {
                return Err(quota.used_up());
            }
        }
        Ok(())
    }

    async fn copy(&self, source: Option<Arc<Object>>) -> Result<Prepared, Error> {
        match &source {
            // The label of a plain value has its key, so the nodes need a second copy.
            Some(object) if matches!(object.layout(), Layout::Whole) => {
                let (cache, found) = (self.cache, ObjectRef(object.clone()));
                let Some(upload) = cache.duplicate(&found, self.key).await else {
                    return Ok(Err(ComposeReply::MustCopy));
                };
                let (write, size) = (upload.write(), upload.size());
                cache
                    .writes()
                    .set_attributes(write, size, self.attributes)
                    .await?;
                Ok(Ok(upload))
            }
            _ => {
                let size = source.as_ref().map_or(0, |it| it.size());
                self.part(source, 0..size).await
            }
        }
    }

    async fn part(
        &self,
        source: Option<Arc<Object>>,
        range: Range<u64>,
    ) -> Result<Prepared, Error> {
        let Some(source) = source else {
            return Ok(Err(ComposeReply::SourceChanged));
        };
        let cache = self.cache;
        let retention = cache.catalog().retention();
        let placement = &cache.shared.writes.placement;
        let policy = |key: ObjectKey<'_>| {
            let code = placement.full_code(key, None);
            (
                code,
                placement.classes_for(key.bytes),
                retention.loss_of_key(key),
            )
        };
        // The extents of an origin's object are evicted first, so only its own bucket may list them.
        let may_share = range.end <= source.size()
            && policy(source.object_key()) == policy(cache.classify(self.key))
            && (source.origin_record().is_none()
                || Database::of(self.key) == Database::UPLOADS
                    && bucket_of(source.key()) == bucket_of(Database::key(self.key)));
        let slices = may_share.then(|| cache.shared_slices(&source, range));
        let Some(slices) = slices.flatten() else {
            return Ok(Err(ComposeReply::MustCopy));
        };
        let size: u64 = slices.iter().map(Slice::len).sum();
        // A range keeps all of its extents in memory, which its quota does not count.
        let extents = slices.iter().map(|it| it.extent.key());
        let extents = extents.filter_map(|key| cache.catalog().peek(key));
        if size < source.size() && extents.map(|it| it.size()).sum::<u64>() > 4 * size {
            return Ok(Err(ComposeReply::MustCopy));
        }
        let prepared = self.head(slices, &[]).await?;
        if let Ok(upload) = &prepared {
            cache.writes().count_shared(upload.write(), size).await?;
        }
        Ok(prepared)
    }

    /// Opens the write of a head for `slices`.
    async fn head(&self, slices: Vec<Slice>, consumed: &[&[u8]]) -> Result<Prepared, Error> {
        let cache = self.cache;
        let key = self.key;
        let upload = (Database::of(key) == Database::UPLOADS).then(|| cache.upload_of_part(key));
        if upload.is_some() {
            cache
                .writes()
                .check_part_length(key, slices.iter().map(Slice::len).sum())?;
        }
        let extents = Vec::from_iter(slices.iter().map(|it| it.extent.clone()));
        let list = cache.list_extents(key, slices, consumed, upload);
        let is_storable = |list: &ExtentList| {
            label_length(key, self.attributes) + list.label_length() <= MAX_LABEL
                && cache.peers_recover(label::LISTED)
        };
        let Some(list) = list.filter(is_storable) else {
            return Ok(Err(ComposeReply::MustCopy));
        };
        // From here on the list keeps its extents from being evicted.
        let is_stored = |key| cache.catalog().peek(key).is_some();
        if !extents.iter().all(|it| is_stored(it.key())) && !fail_point("lists_are_complete") {
            return Ok(Err(ComposeReply::SourceChanged));
        }
        cache.writes().check_composed_length(list.size())?;
        cache.shared.metadata.quotas.check_size(key, list.size())?;
        cache
            .upload_head(key, Some(list), self.attributes)
            .await
            .map(Ok)
    }
}
