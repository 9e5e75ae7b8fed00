//! Keeps the bytes of a flushed write cached.

use std::slice;

use infinicache_engine::Error;
use infinicache_wire::{
    Attributes,
    write_back::{ORIGIN_ETAG, UNFLUSHED},
};
use tracing::debug;

use super::store::{Head, intact, is_pool_stopping};
use crate::{
    cache::Cache,
    keys::backlog_key::EntryKey,
    metadata::{
        backlog::queue::{Entry, State},
        extent_list::ExtentList,
    },
};

/// Replaces what the cache knows about the origin's version of an object by its finished `entry`.
pub(super) async fn replace_cached(cache: &Cache, entry: &Entry) -> Result<(), Error> {
    let metadata = cache.metadata();
    let owner = &entry.key.owner;
    let Some((source, name)) = metadata.policies.origin(owner) else {
        return Ok(());
    };
    metadata.backlogs.flushed.announce(owner);
    source.invalidate_listings(name);
    let held = cache.lock(slice::from_ref(owner)).await;
    held.delete(owner).await?;
    if let State::Published(etag) = &entry.state
        && !is_pool_stopping(cache)
        && let Some(copy) = copy_of(cache, &entry.key, etag)
    {
        metadata.backlogs.flushed.record(owner, &copy.attributes);
        if let Err(error) = copy.store(&held, owner).await {
            debug!(%error, "cannot keep a flushed object cached");
        }
        drop(held);
        cache.writes().reservations.enforce_quotas(owner);
    }
    Ok(())
}

/// Returns a head that shares the extents of an entry, and has its version.
fn copy_of(cache: &Cache, key: &EntryKey, origin_etag: &str) -> Option<Head> {
    let object = intact(cache, key)?;
    let slices = object.extents()?.slices(0..key.size, usize::MAX);
    let attributes = object.attributes()?.iter().filter(|it| it.0 != UNFLUSHED);
    Some(Head {
        list: ExtentList::compose(&cache.metadata().extents, &key.owner, slices, &[], None),
        attributes: Attributes::new(attributes.chain([(ORIGIN_ETAG, origin_etag)])).ok()?,
        version: Some(key.version),
        ..Head::default()
    })
}
