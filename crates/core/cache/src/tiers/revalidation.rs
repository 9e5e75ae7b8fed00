//! Checks a cached object against its origin before its time to live has ended.

use std::slice;

use bytes::Bytes;
use infinicache_pages::PageError;
use infinicache_wire::Version;

use crate::{
    cache::Cache,
    metadata::{catalog::ObjectRef, key_changes::Change},
};

/// Asks the origin about the cached version of a stored key, and [expires](expire) it unless that is
/// still current. Does nothing if the key has no origin or is not cached.
///
/// It does not use a fill, so readers are served meanwhile, and also if the origin fails.
pub(crate) async fn revalidate(cache: &Cache, key: &Bytes) -> Result<(), PageError> {
    let (metadata, metrics) = (cache.metadata(), &cache.metrics().origins);
    let Some((source, name)) = metadata.policies.origin(key) else {
        return Ok(());
    };
    let Some(found) = metadata.peek(key) else {
        return Ok(());
    };
    let (version, attributes) = (version_of(&found), found.0.attributes().cloned());
    drop(found);
    let record = metadata.origin_records.find(key, version);
    if let Some(record) = record.filter(|it| it.may_be_current_at(source.id()))
        && let Some(attributes) = attributes
    {
        let busy = || PageError::Unavailable("too many requests to the origin are pending".into());
        let _pending = source.begin_lookup().ok_or_else(busy)?;
        let confirmed = source.confirms(name, &record.record, &attributes).await;
        if confirmed.inspect_err(|_| _ = metrics.errors.inc())? {
            metrics.revalidations.inc();
            return Ok(());
        }
    }
    expire(cache, key, version).await;
    Ok(())
}

/// Makes the next read of a stored key ask the origin, if `version` is the one that is cached. That
/// read does not fall back on a stale version.
pub(crate) async fn expire(cache: &Cache, key: &Bytes, version: Version) {
    let (held, metadata) = (cache.lock(slice::from_ref(key)).await, cache.metadata());
    if let Some(record) = metadata.origin_records.find(key, version) {
        let mut state = record.state();
        (state.expires_at, state.is_confirmed) = (Some(metadata.now_ms()), false);
    }
    if let Some(ObjectRef(head)) = metadata.peek(key).filter(|it| version_of(it) == version)
        && metadata.catalog.remove(&head, Change::Expired)
    {
        held.deletes().delete_in_background(&head, "expired");
    }
}

/// Returns the version that clients see. A copy for an older library has it too.
fn version_of(found: &ObjectRef) -> Version {
    let record = found.0.origin_record();
    record.map_or(found.0.version(), |it| it.record.id)
}
