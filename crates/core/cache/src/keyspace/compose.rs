//! Stores the parts of multipart uploads as extents, and makes values that share extents.
//!
//! ```text
//! part 1 ──▶ [a]
//! part 2 ──▶ [b]      completion: key ──▶ [a, b]      copy: other key ──▶ [a, b]
//! ```

use std::{ops::Range, sync::Arc};

use bytes::Bytes;
use infinicache_engine::{CommitOutcome, Error, Pool, Upload, WriteOptions};
use infinicache_host::fail_point;
use infinicache_membership::label;
use infinicache_wire::{
    Attributes, WriteId,
    compose::{ComposeReply, Composition, ValueVersion},
    control::CommitReply,
    inventory::MAX_LABEL,
};

use super::Keyspace;
use crate::{
    cache::{Cache, duplicate::duplicate_value},
    capacity::open_writes::PartWrite,
    keys::{backlog_key::bucket_of, database::Database, internal_key::InternalKey},
    metadata::{
        catalog::{Object, ObjectRef, label_attributes::label_length, object::Layout},
        extent_list::ExtentList,
        extents::Slice,
    },
    tiers::{adoption, check_writable},
};

/// The write that stores a composed value, or the reason why there is none.
type Prepared = Result<Upload<Cache>, ComposeReply>;

impl Keyspace {
    /// Returns the extent for the part `key` of an upload of `object`, whose policy and quotas then
    /// apply to it. Returns `None` if the part has to be a plain value.
    pub(super) fn new_part(&self, key: &Bytes, object: &[u8]) -> Option<PartWrite> {
        let (cache, metadata) = (&self.cache, self.cache.metadata());
        if self.database() != Database::UPLOADS || !cache.peers_recover(label::LISTED) {
            return None;
        }
        let id = cache.next_version();
        let stored = InternalKey::Extent(self.keys.encode(object).into_owned().into(), id);
        Some(PartWrite {
            key: key.clone(),
            extent: metadata.extents.add(stored.encode(), Some(id)),
            upload: metadata.uploads.of_part(key),
        })
    }

    /// Commits the extent of a part, and then the part.
    pub(super) async fn commit_part(
        &self,
        write: WriteId,
        part: PartWrite,
        size: u64,
        options: &WriteOptions,
        attributes: Option<&Attributes>,
    ) -> Result<CommitReply, Error> {
        let (cache, extents) = (&self.cache, &self.cache.metadata().extents);
        cache.write_as_extent(write, &part.extent)?;
        let whole = Slice {
            range: 0..size,
            extent: part.extent.clone(),
            skip: 0,
        };
        let list = ExtentList::compose(extents, &part.key, vec![whole], &[], Some(part.upload));
        let stored = cache.commit(write, size, &WriteOptions::default()).await?;
        if !matches!(stored, CommitOutcome::Stored { .. }) {
            return Ok(stored.into());
        }
        if part.extent.is_staged() {
            adoption::stage(cache, &part.extent);
        }
        let head = cache.upload_head(&part.key, list, attributes).await?;
        let outcome = head.commit(options).await?;
        Ok(match outcome {
            CommitOutcome::Stored { version, .. } => CommitReply::Stored { version },
            CommitOutcome::ConditionFailed { .. } => CommitReply::ConditionFailed,
        })
    }

    /// Makes the bytes of `composition` the value of `key`, without transferring them.
    ///
    /// # Errors
    ///
    /// Fails like an upload and its commit.
    pub async fn compose(
        &self,
        key: &Bytes,
        composition: &Composition,
        options: &WriteOptions,
        attributes: Option<&Attributes>,
    ) -> Result<ComposeReply, Error> {
        let uploads = self.keys.with_database(Database::UPLOADS);
        let key = match composition {
            Composition::Range(..) => uploads.encode_owned(key),
            _ => self.keys.encode_owned(key),
        };
        if self.cache.metadata().backlog_for_writes(&key).is_some() {
            return self
                .compose_back(&key, composition, options, attributes)
                .await;
        }
        check_writable(&self.cache, &key)?;
        let mut locked = vec![key.clone()];
        if let Composition::Parts { record, .. } = composition {
            // An upload ends once, whether by a completion or an abort.
            locked.push(uploads.encode_owned(record));
        }
        let held = self.cache.lock(&locked).await;
        let composer = Composer {
            cache: &held,
            key: &key,
            attributes,
        };
        let find = |it: &ValueVersion| composer.find(&self.keys.encode(&it.key), it);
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
        let CommitOutcome::Stored { version, .. } = upload.commit(options).await? else {
            return Ok(ComposeReply::ConditionFailed);
        };
        // The parts did not count toward the quotas of prefixes within their bucket.
        held.writes().reservations.enforce_quotas(&key);
        Ok(ComposeReply::Stored { version })
    }
}

/// Prepares the write of one value, whose key is locked.
struct Composer<'a> {
    cache: &'a Cache,
    key: &'a Bytes,
    attributes: Option<&'a Attributes>,
}

impl Composer<'_> {
    fn find(&self, stored: &[u8], wanted: &ValueVersion) -> Option<Arc<Object>> {
        let ObjectRef(object) = self.cache.metadata().find(stored)?;
        (object.value_version() == wanted.version).then_some(object)
    }

    async fn complete(
        &self,
        record: &[u8],
        prefix: &[u8],
        parts: Option<Vec<Arc<Object>>>,
    ) -> Result<Prepared, Error> {
        let found = self.cache.metadata().peek(record);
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
            let write = self.cache.writes().open().get(upload.write());
            parts.push(found);
            write.ok_or(Error::NoWrite)?.state().consumed = parts;
        }
        Ok(prepared)
    }

    /// Checks the quotas with `evict=never` that have not counted the parts with this `prefix`.
    fn check_kept_quotas(&self, prefix: &[u8], size: u64) -> Result<(), Error> {
        let (metadata, catalog) = (self.cache.metadata(), &self.cache.metadata().catalog);
        let replaced = catalog.peek(self.key).map_or(0, |it| it.quota_bytes());
        for quota in metadata.quotas.of(self.key) {
            let others = catalog.tally(&quota.prefix).bytes.saturating_sub(replaced);
            if catalog.retention().never.contains(&quota.prefix)
                && (Database::is_segment(prefix)
                    || quota.prefix.strip(Database::key(prefix)).is_none())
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
                let Some(upload) = duplicate_value(cache, &found, self.key).await else {
                    return Ok(Err(ComposeReply::MustCopy));
                };
                let (write, size) = (upload.write(), upload.size());
                let writes = cache.writes();
                writes.set_attributes(write, size, self.attributes).await?;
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
        let (cache, placement) = (self.cache, &self.cache.writes().placement);
        let retention = cache.metadata().catalog.retention();
        let policy = |key: &[u8]| {
            let worth = retention.worth_of_key(key, false);
            (
                placement.full_code(key, None),
                placement.classes_for(key),
                worth,
            )
        };
        // The extents of an origin's object are evicted first, so only its own bucket may list them.
        let may_share = range.end <= source.size()
            && policy(source.key()) == policy(self.key)
            && (source.origin_record().is_none()
                || Database::of(self.key) == Database::UPLOADS
                    && bucket_of(source.key()) == bucket_of(Database::key(self.key)));
        let slices = may_share.then(|| cache.metadata().catalog.shared_slices(&source, range));
        let Some(slices) = slices.flatten() else {
            return Ok(Err(ComposeReply::MustCopy));
        };
        let size: u64 = slices.iter().map(Slice::len).sum();
        // A range keeps all of its extents in memory, which its quota does not count.
        let extents = slices.iter().map(|it| it.extent.key());
        let extents = extents.filter_map(|key| cache.metadata().catalog.peek(key));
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
        let (cache, metadata, key) = (self.cache, self.cache.metadata(), self.key);
        let upload =
            (Database::of(key) == Database::UPLOADS).then(|| metadata.uploads.of_part(key));
        if upload.is_some() {
            cache
                .writes()
                .check_part_length(key, slices.iter().map(Slice::len).sum())?;
        }
        let extents = Vec::from_iter(slices.iter().map(|it| it.extent.clone()));
        let list = ExtentList::compose(&metadata.extents, key, slices, consumed, upload);
        let is_storable = |list: &ExtentList| {
            label_length(key, self.attributes) + list.label_length() <= MAX_LABEL
                && cache.peers_recover(label::LISTED)
        };
        let Some(list) = list.filter(is_storable) else {
            return Ok(Err(ComposeReply::MustCopy));
        };
        // From here on the list keeps its extents from being evicted.
        let is_stored = |key| metadata.catalog.peek(key).is_some();
        if !extents.iter().all(|it| is_stored(it.key())) && !fail_point("lists_are_complete") {
            return Ok(Err(ComposeReply::SourceChanged));
        }
        cache.writes().check_composed_length(list.size())?;
        metadata.quotas.check_size(key, list.size())?;
        cache
            .upload_head(key, Some(list), self.attributes)
            .await
            .map(Ok)
    }
}
