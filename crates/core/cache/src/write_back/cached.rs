//! Keeps the bytes of a flushed write cached.

use std::slice;

use bytes::Bytes;
use infinicache_engine::Error;
use infinicache_wire::{
    Attributes,
    attributes::ETAG,
    copied_from::COPIED_FROM,
    pages::Record,
    write_back::{ORIGIN_ETAG, UNFLUSHED},
};

use super::store::is_pool_stopping;
use crate::{
    cache::Cache,
    keys::backlog_key::EntryKey,
    metadata::{
        backlog::queue::{Entry, State},
        written::{WritePath, Written},
    },
    origin_attributes,
    origin_source::{OriginSource, validator_of_etag},
    tiers::adoption::adopt,
};

/// Replaces what the cache knows about the origin's version of an object by its finished `entry`.
pub(super) async fn replace_cached(cache: &Cache, entry: &Entry) -> Result<(), Error> {
    let metadata = cache.metadata();
    let owner = &entry.key.owner;
    let Some((source, _)) = metadata.policies.origin(owner) else {
        return Ok(());
    };
    // The origin still has the cached version, which may be the last good checkpoint.
    if entry.state == State::Abandoned && !entry.is_in_doubt {
        return Ok(());
    }
    let held = forget_cached(cache, owner).await?;
    if let State::Published(etag) = &entry.state
        && !entry.key.is_delete
        && !is_pool_stopping(cache)
        && let Some((record, written, attributes)) = describe(cache, &source, &entry.key, etag)
    {
        let origin = adopt(&held, record, written, attributes).await;
        // A read before the flush has marked only the entry, which is about to go.
        let head = metadata.entry_object(&entry.key);
        if head.is_some_and(|head| head.reference_bit().was_read())
            && let Some(slice) = origin.slices_from(0).first()
            && let Some(extent) = metadata.catalog.peek(slice.extent.key())
        {
            extent.reference_bit().mark_read();
        }
    }
    Ok(())
}

/// Drops what the cache knows about the origin's version of a stored key. The result has the key's lock.
pub(super) async fn forget_cached(cache: &Cache, owner: &Bytes) -> Result<Cache, Error> {
    let metadata = cache.metadata();
    metadata.backlogs.flushed.announce(owner);
    if let Some((source, name)) = metadata.policies.origin(owner) {
        source.invalidate_listings(name);
    }
    let held = cache.lock(slice::from_ref(owner)).await;
    held.delete(owner).await?;
    Ok(held)
}

/// Describes the origin's object that an entry has become. It keeps the entry's version and ETag, so
/// that reads and conditional writes continue across the flush.
fn describe(
    cache: &Cache,
    source: &OriginSource,
    key: &EntryKey,
    origin_etag: &str,
) -> Option<(Record, Written, Attributes)> {
    let metadata = cache.metadata();
    let object = metadata.entry_object(key)?;
    let record = Record {
        id: key.version,
        size: key.size,
        page_bytes: metadata.policies.page_bytes(),
        origin: Some(source.id()),
        validator: Some(validator_of_etag(origin_etag)?),
    };
    let attributes = origin_attributes::without(&[UNFLUSHED, COPIED_FROM], object.attributes()?);
    let etag = attributes.get(ETAG).unwrap_or(origin_etag);
    let slices = metadata.catalog.shared_slices(&object, 0..key.size);
    let path = WritePath::Back(etag.into());
    let written = Written::new(
        key.owner.clone(),
        key.size,
        path,
        slices.unwrap_or_default(),
    );
    let etags = [(ETAG, etag), (ORIGIN_ETAG, origin_etag)];
    Some((
        record,
        written,
        origin_attributes::with(&etags, &attributes),
    ))
}
