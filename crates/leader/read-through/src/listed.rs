//! Confirms cached versions by listings, each of which replaces many [revalidations](super::revalidation).
//!
//! A listing confirms a version as of the start of its request. If it lacks one, or fails, that object is
//! revalidated alone.

use std::{
    hash::{DefaultHasher, Hash, Hasher},
    sync::Arc,
    time::{Duration, Instant},
};

use infinicache_host::{clock, task};
use infinicache_objects::OriginRecord;
use infinicache_origin::ListedObject;
use infinicache_wire::attributes::{ETAG, LAST_MODIFIED};
use tracing::debug;

use crate::{
    origin_attributes::STORAGE_CLASS,
    origin_source::{
        OriginSource,
        spans::{Plan, SpanListing},
    },
    read_through::ReadThrough,
};

/// How long after its last change an object must have been described, in seconds. New metadata under the same
/// ETag shows in a listing only by its time, which is in whole seconds and by another clock.
const SETTLED_SECONDS: u64 = 2;

/// The timeout of a listing that no client has asked for. Single requests are better than a slower one.
const TIMEOUT: Duration = Duration::from_secs(1);

/// A cached version that a listing can confirm.
pub(crate) struct Listable<'a> {
    cache: &'a ReadThrough,
    source: OriginSource,
    record: &'a OriginRecord,
    name: &'a [u8],
    version: u64,
}

impl<'a> Listable<'a> {
    /// Returns `None` if only a request for the object shows whether it has changed.
    pub(crate) fn new(cache: &'a ReadThrough, record: &'a OriginRecord) -> Option<Self> {
        let (source, name) = cache.shared.sources.of(&record.key)?;
        if !source.origin().is_store() || !record.may_be_current_at(source.id()) {
            return None;
        }
        let attributes = record.attributes()?;
        let modified: u64 = attributes.get(LAST_MODIFIED)?.parse().ok()?;
        let etag = attributes.get(ETAG)?;
        let version = fingerprint(
            name,
            record.record.size,
            Some(etag),
            Some(modified),
            attributes.get(STORAGE_CLASS),
        );
        let is_settled = record.is_listable_since(modified.saturating_add(SETTLED_SECONDS));
        is_settled.then_some(Self {
            cache,
            source,
            record,
            name,
            version,
        })
    }

    /// Confirms the version if it is the `object` in a client's listing.
    pub(crate) fn compare(&self, object: &ListedObject, began: Instant) {
        if fingerprint_of(object) == self.version {
            self.record_listing(began, true);
        }
    }

    /// Counts the version as due, and uses the last listing of its span.
    pub(crate) fn use_last_listing(&self) {
        let listing = self
            .source
            .spans()
            .count(self.name, self.version, clock::now());
        if let Some(listing) = listing {
            self.use_listing(&listing);
        }
    }

    /// Confirms the version if `listing` has ended, and has it.
    pub(crate) fn use_listing(&self, listing: &SpanListing) {
        if let Some(is_listed) = listing.has(self.version) {
            self.record_listing(listing.began, is_listed);
        }
    }

    /// Returns a listing in progress that should have the version, after starting one if that pays.
    pub(crate) fn join_listing(&self) -> Option<Arc<SpanListing>> {
        if !self.source.origin().lists_from_any_key() {
            return None;
        }
        let plan = self.source.spans().plan(self.name, clock::now());
        if let Plan::Probe(listing) | Plan::List(listing) = &plan {
            self.cache.shared.metrics.listings.inc();
            task::spawn(list(self.source.clone(), listing.clone()));
        }
        match plan {
            Plan::List(listing) | Plan::Join(listing) => Some(listing),
            Plan::Alone | Plan::Probe(_) => None,
        }
    }

    fn record_listing(&self, at: Instant, is_listed: bool) {
        if self.record.record_listing(at, is_listed) {
            self.cache.shared.metrics.listed.inc();
        }
    }
}

async fn list(source: OriginSource, listing: Arc<SpanListing>) {
    let objects = match clock::within(TIMEOUT, source.origin().list_page(&listing.query)).await {
        Some(Ok(Some(page))) => page.objects,
        result => {
            // The credentials need not allow listings.
            debug!(?result, "cannot revalidate objects by a listing");
            Vec::new()
        }
    };
    let page = objects.last().map(|last| {
        (
            last.key.clone().into(),
            objects.iter().map(fingerprint_of).collect(),
        )
    });
    source.spans().finish(&listing, page);
    listing.ended.cancel();
}

fn fingerprint_of(object: &ListedObject) -> u64 {
    let ListedObject {
        key,
        size,
        etag,
        last_modified,
        storage_class,
    } = object;
    fingerprint(
        key.as_bytes(),
        *size,
        etag.as_deref(),
        *last_modified,
        storage_class.as_deref(),
    )
}

fn fingerprint(
    name: &[u8],
    size: u64,
    etag: Option<&str>,
    modified: Option<u64>,
    class: Option<&str>,
) -> u64 {
    let mut hasher = DefaultHasher::new();
    (name, size, etag, modified, class.unwrap_or("STANDARD")).hash(&mut hasher);
    hasher.finish()
}
