//! Asks an origin about a key that has no head: revalidates the cached version, or describes a new
//! one with a request that usually also brings the first page.

use std::sync::{Arc, atomic::Ordering::Relaxed};

use bytes::Bytes;
use futures_util::{StreamExt, stream};
use infinicache_host::clock;
use infinicache_objects::{Fetches, OriginRecord, WritePath, Written};
use infinicache_origin::{Access, ObjectInfo};
use infinicache_pages::PageError;
use infinicache_wire::{
    Attributes,
    pages::{MAX_OBJECT_BYTES, Offsets, Record},
};

use crate::{
    download::{self, Pass},
    origin_attributes,
    origin_source::{Answer, OriginBody, OriginSource, validator},
    read_through::ReadThrough,
};

/// A lookup also fetches the first page if the read starts before this offset.
const NEAR_START: i64 = 1 << 20;

/// A lookup of one key.
pub(crate) struct Lookup<'a> {
    pub(crate) cache: &'a ReadThrough,

    pub(crate) key: &'a Bytes,
    /// The bytes that the caller will read.
    pub(crate) offsets: Offsets,
}

impl Lookup<'_> {
    /// Returns the record of the origin's current version, or `None` if it has no such object.
    pub(crate) async fn run(self) -> Result<Option<Arc<OriginRecord>>, PageError> {
        let Some((source, name)) = self.cache.shared.sources.of(self.key) else {
            return Ok(None);
        };
        let began = clock::now();
        let is_busy = source.is_busy(name, matches!(self.offsets, Offsets(0, -1 | i64::MAX)));
        let cached = self.cache.shared.records.current(self.key);
        let cached = cached.filter(|it| it.may_be_current_at(source.id()));
        // A confirmation is of no use if missing pages cannot be fetched afterwards.
        let renewable = cached.as_ref().filter(|it| {
            let is_complete = || self.cache.shared.origins.has_all(it);
            (download::is_repeatable(it) && !is_busy || is_complete())
                && self.cache.shared.origins.has_bytes(it)
        });
        let known = renewable.map(Arc::as_ref);
        let first_bytes = if is_busy {
            Some(u64::MAX)
        } else {
            let wants_start = (0..NEAR_START).contains(&self.offsets.0);
            wants_start.then(|| self.cache.shared.policies.page_bytes())
        };
        let answer = source.look_up(name, known, first_bytes).await;
        match answer.inspect_err(|_| _ = self.cache.shared.metrics.errors.inc())? {
            Answer::NotFound => {
                self.cache.shared.records.retire(self.key);
                Ok(None)
            }
            Answer::Unchanged(info) => {
                self.cache.shared.metrics.revalidations.inc();
                let record = renewable.ok_or(PageError::Changed)?;
                if let Some(info) = info {
                    set_attributes(&source, record, &info);
                }
                record.confirm(began);
                Ok(Some(record.clone()))
            }
            Answer::Found(info, body) => {
                self.cache.shared.traffic.record_write();
                let record = self.record(&source, &info, body, is_busy).await?;
                record.confirm(began);
                set_attributes(&source, &record, &info);
                Ok(Some(record))
            }
        }
    }

    /// Creates the record of a new version, and starts storing the body that came with it. For a
    /// [busy](crate::origin_source::busy_keys) key, that is the whole object.
    async fn record(
        &self,
        source: &OriginSource,
        info: &ObjectInfo,
        body: Option<OriginBody>,
        is_busy: bool,
    ) -> Result<Arc<OriginRecord>, PageError> {
        let cache = self.cache;
        let is_whole = info.access == Access::Sequential;
        let new = |size, is_sized| {
            let record = Record {
                id: cache.objects.next_version(),
                size,
                page_bytes: self.cache.shared.policies.page_bytes(),
                origin: Some(source.id()),
                validator: validator::encode(info),
            };
            if !record.is_valid() {
                return Err(PageError::Refused(
                    "the origin's object is too large".into(),
                ));
            }
            let is_sequential = is_whole && record.pages() > 1;
            let mut record = OriginRecord::new(self.key.clone(), record, is_sized);
            // This cache may have written the version, and evicted all of it since.
            if is_sized
                && let Some(etag) = record.record.strong_etag()
                && let Some(path) = self.cache.shared.flushed.path(self.key, etag)
            {
                record.written = Some(Box::new(Written::new(
                    self.key.clone(),
                    size,
                    path,
                    Vec::new(),
                )));
            }
            let is_sequential = is_sequential || !record.record.source().has_ranges();
            *record.fetches() = Fetches::of_new_version(is_sequential);
            Ok(self.cache.shared.records.add(record))
        };
        let mut record = new(info.size.unwrap_or(MAX_OBJECT_BYTES), info.size.is_some())?;
        let Some(body) = body else {
            return Ok(record);
        };
        let mut body = download::counted(cache, &record, body);
        if info.size.is_none() {
            let (block, mut blocks) = (
                record.record.block_bytes(),
                download::verified(&record, body),
            );
            let first = blocks.next(block as usize).await?;
            if !blocks.is_finished().await? {
                let pass = Pass::new(cache, &record);
                let record = pass.measure(first, blocks).await?;
                record.uncounted.store(record.record.size, Relaxed);
                // The download was counted for the record without a size.
                record.unread().add(record.record.size);
                return Ok(record);
            }
            record = new(first.len() as u64, true)?;
            record.unread().add(first.len() as u64);
            body = stream::iter([Ok(first)]).boxed();
        }
        let count = if is_whole || is_busy {
            record.record.pages()
        } else {
            1
        };
        let downloaded = record.record.page(count - 1).end;
        record.uncounted.store(downloaded, Relaxed);
        record.fetches().begin_pass(is_busy);
        Pass::new(cache, &record).start(body, count);
        Ok(record)
    }
}

fn set_attributes(source: &OriginSource, record: &OriginRecord, info: &ObjectInfo) {
    record.set_attributes(Some(attributes(source, record, info)));
}

/// Returns the attributes that clients see of `record`, given that its origin describes it by `info`.
/// A flushed object keeps those of its write until somebody changes them at the origin.
pub(crate) fn attributes(
    source: &OriginSource,
    record: &OriginRecord,
    info: &ObjectInfo,
) -> Attributes {
    let stored = origin_attributes::of_object(info, &record.record);
    let Some(WritePath::Back(etag)) = record.written.as_ref().map(|written| &written.path) else {
        return stored;
    };
    let is_unchanged = |shown: &Attributes| {
        !source.origin().is_store() || origin_attributes::has_metadata(&stored, shown)
    };
    let shown = record.attributes().filter(is_unchanged);
    shown.unwrap_or_else(|| origin_attributes::with_writers_etag(etag, &stored))
}
