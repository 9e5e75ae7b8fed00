//! Asks an origin about a key that has no head: revalidates the cached version, or describes a new
//! one with a request that usually also brings the first page.

use std::sync::{Arc, atomic::Ordering::Relaxed};

use bytes::Bytes;
use futures_util::{StreamExt, stream};
use infinicache_origin::ObjectInfo;
use infinicache_pages::{PageError, Pages};
use infinicache_wire::pages::{MAX_OBJECT_BYTES, Record};

use super::download::{self, Pass};
use crate::{
    cache::Cache,
    metadata::origin_record::OriginRecord,
    origin_attributes,
    origin_source::{self, Answer, Found, OriginSource},
};

/// A lookup of one key.
pub(super) struct Lookup<'a> {
    pub(super) cache: &'a Cache,
    pub(super) pages: &'a Pages,
    pub(super) key: &'a Bytes,
    /// True if the caller will read the start of the object.
    pub(super) wants_start: bool,
}

impl Lookup<'_> {
    /// Returns the record of the origin's current version, or `None` if it has no such object.
    pub(super) async fn run(self) -> Result<Option<Arc<OriginRecord>>, PageError> {
        let (metadata, metrics) = (self.cache.metadata(), &self.cache.metrics().origins);
        let Some((source, name)) = metadata.policies.origin(self.key) else {
            return Ok(None);
        };
        let cached = metadata.origin_records.current(self.key);
        let cached = cached.filter(|it| it.may_be_current_at(source.id()));
        // A confirmation is of no use if missing pages cannot be fetched afterwards.
        let renewable = cached.as_ref().filter(|it| {
            let is_complete = || {
                let mut pages = 0..it.record.pages();
                pages.all(|index| metadata.catalog.peek(&it.page_key(index)).is_some())
            };
            (download::is_repeatable(it) || is_complete()) && metadata.has_pages(it)
        });
        let known = renewable.map(|it| (&it.record, it.state().attributes.is_some()));
        let first_bytes = self.wants_start.then(|| metadata.policies.page_bytes());
        let answer = source.look_up(name, known, first_bytes).await;
        if let Some(cached) = &cached {
            cached.state().is_origin_failing = matches!(answer, Err(PageError::Unavailable(_)));
        }
        match answer.inspect_err(|_| _ = metrics.errors.inc())? {
            Answer::NotFound => {
                metadata.origin_records.retire(self.key);
                Ok(None)
            }
            Answer::Unchanged(info) => {
                metrics.revalidations.inc();
                let record = renewable.ok_or(PageError::Changed)?;
                if let Some(info) = info {
                    set_attributes(record, &info);
                }
                Ok(Some(record.clone()))
            }
            Answer::Found(found) => {
                self.cache.metrics().requests().record_write();
                let info = found.info.clone();
                let record = self.record(&source, found).await?;
                set_attributes(&record, &info);
                Ok(Some(record))
            }
        }
    }

    /// Creates the record of a new version, and starts storing the body that came with it.
    async fn record(
        &self,
        source: &OriginSource,
        found: Found,
    ) -> Result<Arc<OriginRecord>, PageError> {
        let (cache, metadata) = (self.cache, self.cache.metadata());
        let new = |size, is_sized| {
            let record = Record {
                id: cache.next_version(),
                size,
                page_bytes: metadata.policies.page_bytes(),
                origin: Some(source.id()),
                validator: found.validator.clone(),
            };
            if !record.is_valid() {
                return Err(PageError::Refused(
                    "the origin's object is too large".into(),
                ));
            }
            let is_sequential = found.is_whole && record.pages() > 1;
            let record = OriginRecord::new(self.key.clone(), record, is_sized);
            {
                let mut state = record.state();
                state.is_sequential = is_sequential || !origin_source::is_strong(&record.record);
                state.hashes = Some(Vec::new());
            }
            Ok(metadata.origin_records.add(record))
        };
        let mut record = new(found.size.unwrap_or(MAX_OBJECT_BYTES), found.size.is_some())?;
        let Some(body) = found.body else {
            return Ok(record);
        };
        let mut body = download::counted(cache, &record, body);
        if found.size.is_none() {
            let (block, mut blocks) = (
                record.record.block_bytes(),
                download::verified(&record, body),
            );
            let first = blocks.next(block as usize).await?;
            if !blocks.is_finished().await? {
                let pass = Pass::new(cache, self.pages, &record);
                let record = pass.measure(first, blocks).await?;
                record.uncounted.store(record.record.size, Relaxed);
                return Ok(record);
            }
            record = new(first.len() as u64, true)?;
            body = stream::iter([Ok(first)]).boxed();
        }
        let count = if found.is_whole {
            record.record.pages()
        } else {
            1
        };
        let downloaded = record.record.page(count - 1).end;
        record.uncounted.store(downloaded, Relaxed);
        record.state().pass = Some(0);
        Pass::new(cache, self.pages, &record).start(body, count);
        Ok(record)
    }
}

fn set_attributes(record: &OriginRecord, info: &ObjectInfo) {
    record.state().attributes = Some(origin_attributes::of_object(info, &record.record));
}
