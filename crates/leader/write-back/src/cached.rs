//! Keeps the bytes of a flushed write cached.

use infinicache_engine::Error;
use infinicache_objects::{WritePath, Written};
use infinicache_read_through::{OriginSource, origin_attributes, validator_of_etag};
use infinicache_wire::{
    Attributes,
    attributes::ETAG,
    copied_from::COPIED_FROM,
    pages::Record,
    write_back::{ORIGIN_ETAG, UNFLUSHED},
};

use crate::{
    backlog::queue::{Entry, State},
    keys::EntryKey,
    store::is_pool_stopping,
    write_back::WriteBack,
};

/// Replaces what the cache knows about the origin's version of an object by its finished `entry`.
pub(crate) async fn replace_cached(cache: &WriteBack, entry: &Entry) -> Result<(), Error> {
    let owner = &entry.key.owner;
    let Some((source, _)) = cache.shared.sources.of(owner) else {
        return Ok(());
    };
    // The origin still has the cached version, which may be the last good checkpoint.
    if entry.state == State::Abandoned && !entry.is_in_doubt {
        return Ok(());
    }
    let held = cache.shared.read_through.forget(owner).await?;
    if let State::Published(etag) = &entry.state
        && !entry.key.is_delete
        && !is_pool_stopping(cache)
        && let Some((record, written, attributes)) = describe(cache, &source, &entry.key, etag)
    {
        let origin = cache
            .shared
            .read_through
            .adopt_flushed(&held, record, written, attributes)
            .await;
        // A read before the flush has marked only the entry, which is about to go.
        let head = cache.entry_object(&entry.key);
        if head.is_some_and(|head| head.reference_bit().was_read())
            && let Some(slice) = origin.slices_from(0).first()
            && let Some(extent) = cache.objects.stored(slice.extent.key())
        {
            extent.reference_bit().mark_read();
        }
    }
    Ok(())
}

/// Describes the origin's object that an entry has become. It keeps the entry's version and ETag, so
/// that reads and conditional writes continue across the flush.
fn describe(
    cache: &WriteBack,
    source: &OriginSource,
    key: &EntryKey,
    origin_etag: &str,
) -> Option<(Record, Written, Attributes)> {
    let object = cache.entry_object(key)?;
    let record = Record {
        id: key.version,
        size: key.size,
        page_bytes: cache.shared.policies.page_bytes(),
        origin: Some(source.id()),
        validator: Some(validator_of_etag(origin_etag)?),
    };
    let attributes = origin_attributes::without(&[UNFLUSHED, COPIED_FROM], object.attributes()?);
    let etag = attributes.get(ETAG).unwrap_or(origin_etag);
    let slices = cache.objects.shared_slices(&object, 0..key.size);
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
