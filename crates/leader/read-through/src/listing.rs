//! Answers listings from an origin. They confirm the cached objects that agree, and expire the others.
//!
//! A listing may be older than a cached version, so it only forces a revalidation. The pages stay if
//! the origin confirms them.

use std::{
    collections::{BTreeMap, BTreeSet},
    time::Instant,
};

use bytes::Bytes;
use infinicache_host::{boxed, clock};
use infinicache_objects::{Namespace, Objects, OriginRecord, WritePath};
use infinicache_origin::{ListQuery, ListedObject};
use infinicache_pages::PageError;
use infinicache_wire::{
    Attributes, Version,
    attributes::ETAG,
    listing::{ListEntry, ListPage, ListRequest, MAX_LIMIT},
};

use crate::{
    listed::Listable, origin_attributes, origin_source::listing::Listed, read_through::ReadThrough,
    revalidation,
};

/// A listing in one namespace.
struct Lister<'a> {
    cache: ReadThrough,
    keys: &'a Namespace,
}

impl ReadThrough {
    /// Returns a page of the keys of a prefix's origin, or of the cache if that has none that can be listed.
    pub async fn list(
        &self,
        caller: &Objects,
        keys: &Namespace,
        request: &ListRequest,
    ) -> Result<ListPage, PageError> {
        let lister = Lister {
            cache: self.with(caller.clone()),
            keys,
        };
        match lister.list_origin_page(request).await? {
            Some(page) => Ok(page),
            None => Ok(self.objects.list(keys, request).await),
        }
    }
}

impl Lister<'_> {
    /// Returns a page from the origin of the prefix, or `None` if it has none that can be listed.
    #[boxed]
    async fn list_origin_page(&self, request: &ListRequest) -> Result<Option<ListPage>, PageError> {
        let (stored, prefix) = (self.keys.encode(&request.prefix), &request.prefix);
        let origin = self.cache.shared.sources.of(&stored);
        let Some((source, name)) = origin.filter(|it| it.0.origin().has_listing()) else {
            return Ok(None);
        };
        let Some(query) = query(request, name) else {
            return Ok(Some(ListPage::default()));
        };
        let began = clock::now();
        let key = |it: &str| Bytes::from([prefix, &it.as_bytes()[name.len()..]].concat());
        let entry_of = |object: &ListedObject| ListEntry {
            key: key(&object.key),
            size: object.size,
            version: Version::default(),
            attributes: origin_attributes::of_listed(object).non_empty(),
        };
        let is_pinned = self.cache.outlasts_outage(&stored);
        let is_cached = |object: &ListedObject| self.is_cached(entry_of(object));
        let listed = source.list_page(&query, is_pinned, is_cached).await?;
        let (Listed::Current(found) | Listed::Stale(found)) = &listed;
        let mut page = ListPage {
            entries: Vec::new(),
            prefixes: found.prefixes.iter().map(|it| key(it)).collect(),
            next: found.next.as_deref().map(key),
        };
        for object in &found.objects {
            let mut entry = entry_of(object);
            if self.has_origin(&entry.key) {
                match listed {
                    Listed::Current(_) => self.compare_record(&mut entry, object, began).await,
                    Listed::Stale(_) => self.prefer_record(&mut entry),
                }
                page.entries.push(entry);
            }
        }
        match listed {
            Listed::Current(_) => self.expire_unlisted(request, &page, began).await,
            Listed::Stale(_) => _ = self.cache.shared.metrics.stale_reads.inc(),
        }
        Ok(Some(page))
    }

    /// Returns `false` if the policy of a longer prefix makes `key` an ordinary value.
    fn has_origin(&self, key: &[u8]) -> bool {
        self.cache
            .shared
            .sources
            .of(&self.keys.encode(key))
            .is_some()
    }

    /// Returns whether all of the listed version of `entry` can be read without its origin.
    fn is_cached(&self, mut entry: ListEntry) -> bool {
        let key = self.keys.encode_owned(&entry.key);
        let Some(record) = self.cache.shared.records.current(&key) else {
            return !self.has_origin(&entry.key);
        };
        let origins = &self.cache.shared.origins;
        record.is_confirmed()
            && reconcile(&mut entry, &record)
            && origins.has_range(&record, &(0..entry.size))
    }

    /// Gives `entry` the version of its cached record, or expires that if it differs.
    async fn compare_record(&self, entry: &mut ListEntry, object: &ListedObject, began: Instant) {
        let key = self.keys.encode_owned(&entry.key);
        self.cache.shared.fills.forget_miss(&key);
        let Some(record) = self.cache.shared.records.current(&key) else {
            return;
        };
        if reconcile(entry, &record) {
            entry.version = record.record.id;
            // Some stores list no ETags, although their objects have them.
            if object.etag.is_none() {
                entry.attributes = record.attributes().as_ref().and_then(Attributes::summary);
            }
            if let Some(listable) = Listable::new(&self.cache, &record) {
                listable.compare(object, began);
            }
        } else {
            self.expire_contradicted(&key, record.record.id, began)
                .await;
        }
    }

    /// Expires a version that a listing lacks, unless it was written after the listing `began`. It would
    /// otherwise count as replaced, and be unreadable in an outage.
    async fn expire_contradicted(&self, key: &Bytes, version: Version, began: Instant) {
        let record = self.cache.shared.records.find(key, version);
        let written_at = record.and_then(|record| Some(record.written.as_ref()?.since));
        if written_at.is_none_or(|at| at < began) {
            revalidation::expire(&self.cache, key, version).await;
        }
    }

    /// Makes an entry of a stale listing describe the cached version, which a read would get.
    fn prefer_record(&self, entry: &mut ListEntry) {
        let key = self.keys.encode(&entry.key);
        let Some(record) = self.cache.shared.records.current(&key) else {
            return;
        };
        if record.is_confirmed() {
            entry.size = record.record.size;
            entry.version = record.record.id;
            entry.attributes = record.attributes().as_ref().and_then(Attributes::summary);
        }
    }

    /// Expires the cached keys in the range of `page` that it does not have.
    async fn expire_unlisted(&self, request: &ListRequest, page: &ListPage, began: Instant) {
        let entries = BTreeMap::from_iter(page.entries.iter().map(|it| (&it.key, it)));
        let prefixes = BTreeSet::from_iter(&page.prefixes);
        let is_in_range = |key: &Bytes| page.next.as_ref().is_none_or(|last| key <= last);
        let mut pending = vec![ListRequest {
            limit: usize::MAX,
            ..request.clone()
        }];
        while let Some(request) = pending.pop() {
            let cached = self.cache.objects.list(self.keys, &request).await;
            for entry in cached.entries.iter().filter(|it| is_in_range(&it.key)) {
                let is_listed = entries.get(&entry.key);
                if !is_listed.is_some_and(|it| agrees(it, entry.size, entry.attributes.as_ref()))
                    && self.has_origin(&entry.key)
                {
                    let key = self.keys.encode_owned(&entry.key);
                    self.expire_contradicted(&key, entry.version, began).await;
                }
            }
            let is_gone = |it: &Bytes| is_in_range(it) && !prefixes.contains(it);
            let gone = cached.prefixes.into_iter().filter(is_gone);
            pending.extend(gone.map(|prefix| ListRequest {
                prefix,
                ..ListRequest::default()
            }));
            if let Some(after) = cached.next.filter(is_in_range) {
                let after = Some(after);
                pending.push(ListRequest { after, ..request });
            }
        }
    }
}

/// Converts a request whose prefix is `name` at the origin. Returns `None` if no key can match.
fn query(request: &ListRequest, name: &[u8]) -> Option<ListQuery> {
    let after = match request.after.as_ref().filter(|it| **it >= request.prefix) {
        Some(after) => [name, after.strip_prefix(&request.prefix[..])?].concat(),
        None => Vec::new(),
    };
    // An origin's keys are text.
    let delimiter = str::from_utf8(request.delimiter.as_deref().unwrap_or_default());
    (request.limit > 0).then_some(ListQuery {
        prefix: str::from_utf8(name).ok()?.to_owned(),
        delimiter: delimiter.unwrap_or_default().to_owned(),
        after,
        limit: request.limit.min(MAX_LIMIT),
    })
}

/// Gives the `entry` of a flushed object the attributes of its write. Returns whether it describes `record`.
fn reconcile(entry: &mut ListEntry, record: &OriginRecord) -> bool {
    let etag = entry.attributes.as_ref().and_then(|it| it.get(ETAG));
    let attributes = record.attributes();
    if let Some(written) = &record.written
        && written.path != WritePath::Through
        && etag.is_some_and(|etag| Some(etag.trim_matches('"')) == record.record.strong_etag())
    {
        entry.attributes = attributes.as_ref().and_then(Attributes::summary);
    }
    agrees(entry, record.record.size, attributes.as_ref())
}

/// Returns whether a cached version has the size and attributes that the origin lists.
fn agrees(listed: &ListEntry, size: u64, cached: Option<&Attributes>) -> bool {
    let mut pairs = listed.attributes.iter().flat_map(Attributes::iter);
    listed.size == size
        && pairs.all(|(name, value)| cached.and_then(|it| it.get(name)) == Some(value))
}
