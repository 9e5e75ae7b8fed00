//! Revalidates the copy that stays cached after a flush. It shares the extents of its write instead of
//! having pages, so it is cached entirely or not at all.

use std::slice;

use bytes::Bytes;
use infinicache_engine::Error;
use infinicache_host::clock;
use infinicache_origin::OriginError;

use crate::{
    cache::Cache,
    metadata::{backlog::flushed::Flushed, catalog::ObjectRef},
};

/// Returns whether a read may use `copy`. Otherwise it has been deleted.
///
/// # Errors
///
/// Fails if the origin does, once `ttl` and `stale-if-error` have passed.
pub(super) async fn confirm(
    cache: &Cache,
    copy: &ObjectRef,
    flushed: &Flushed,
) -> Result<bool, Error> {
    let metadata = cache.metadata();
    let key = copy.0.key();
    let Some((source, name)) = metadata.policies.origin(key) else {
        return Ok(true);
    };
    let ttl = metadata
        .policies
        .of(key, |it| it.ttl)
        .unwrap_or(std::time::Duration::MAX);
    let began = clock::now();
    let age = |at| began.saturating_duration_since(at);
    let confirmed_at = || *flushed.confirmed_at.lock();
    let is_recent =
        || confirmed_at().is_some_and(|at| age(at) <= ttl.min(source.revalidate_after()));
    let check = async {
        // An event loop polls this future once, and must not get the origin's connection.
        tokio::task::yield_now().await;
        let _only_check = flushed.check.lock().await;
        if is_recent() {
            return Ok(true);
        }
        let requested = clock::now();
        let is_current = match source.origin().stat(name).await {
            Err(OriginError::NotFound) => false,
            info => flushed.is_at_origin(info?.etag.as_deref()),
        };
        *flushed.confirmed_at.lock() = is_current.then_some(requested);
        Ok::<_, OriginError>(is_current)
    };

    // A pin keeps only pages.
    if !metadata.catalog.retention().is_pinned(key) {
        if is_recent() {
            return Ok(true);
        }
        let max_age = ttl.saturating_add(source.stale_if_error());
        match source.unless_down(began, Box::pin(check)).await {
            Some(Ok(true)) => return Ok(true),
            Some(Ok(false)) => {}
            _ if age(confirmed_at().unwrap_or(flushed.since)) < max_age => {
                cache.metrics().origins.stale_reads.inc();
                return Ok(true);
            }
            Some(Err(error)) => return Err(Error::Unreachable(error.to_string())),
            None => return Err(Error::Unreachable("the origin does not respond".into())),
        }
    }
    let held = cache
        .lock(slice::from_ref(&Bytes::copy_from_slice(key)))
        .await;
    if metadata
        .peek(key)
        .is_some_and(|it| it.0.version() == copy.0.version())
    {
        held.delete(key).await?;
    }
    Ok(false)
}
