//! The lifetime of the head of an origin's object.
//!
//! A head starts without chunks, so that a read never waits for the nodes. It is written to them
//! once a page is stored, and from then on a new leader serves the object without asking its origin.
//!
//! The head of a written object does not expire, because its label lists
//! the extents. A read is held to the time to live in its record instead.

use std::{slice, sync::Arc, time::Duration};

use bytes::Bytes;
use infinicache_engine::{Expiry, WriteOptions};
use infinicache_host::task;
use infinicache_objects::{Content, Object, ObjectRef, Objects, OriginRecord};
use infinicache_wire::pages::PageSource;
use tracing::debug;

use crate::{
    admission, origin_source::busy_keys::Change, read_through::ReadThrough,
    written_label::head_attributes,
};

/// The idle time after which a key without pages is dropped from the catalog.
const FORGET_AFTER: Duration = Duration::from_secs(60);

/// The number of heads that one round writes again. The others wait for the next round.
const MAX_REWRITES: usize = 256;

/// Returns a head for `record` that is not in the catalog.
pub(crate) fn detached(cache: &ReadThrough, record: &Arc<OriginRecord>) -> ObjectRef {
    let expires_at = match record.written {
        Some(_) => None,
        None => cache.shared.origins.default_expiry(&record.key),
    };
    let version = cache.objects.next_version();
    ObjectRef(cache.shared.origins.new_head(record, version, expires_at))
}

/// Makes `record` the value of its key, with a new time to live. The caller must hold the key's lock.
pub(crate) fn insert(cache: &ReadThrough, record: &Arc<OriginRecord>) -> ObjectRef {
    record.renew(cache.shared.origins.default_expiry(&record.key));
    // A head that is still there is replaced in one step, so that a failover finds one of the two.
    let head = match current(cache, record) {
        Some(head) => {
            cache.shared.records.install(record);
            ObjectRef(head)
        }
        None => install(cache, record),
    };
    if cache.shared.origins.has_bytes(record) {
        write(cache, record);
    }
    head
}

/// Gives `record` a head without chunks. The caller must hold the key's lock.
pub(crate) fn install(cache: &ReadThrough, record: &Arc<OriginRecord>) -> ObjectRef {
    let head = detached(cache, record);
    cache.shared.records.install(record);
    cache.shared.origins.insert_head(head.0.clone());
    head
}

/// Returns whether the head of `record` has stayed beyond the time for which it may be served.
pub(crate) fn is_overdue(cache: &ReadThrough, record: &Arc<OriginRecord>) -> bool {
    let has_expired = || {
        record
            .expires_at()
            .is_some_and(|at| at <= cache.objects.now_ms())
    };
    record.written.is_some() && (has_expired() || is_withdrawn(cache, record))
}

/// Returns whether `record` is known to be replaced or deleted.
fn is_withdrawn(cache: &ReadThrough, record: &Arc<OriginRecord>) -> bool {
    !record.is_confirmed() || !cache.shared.records.is_current(record)
}

/// Writes the head of `record` to the nodes in the background, unless it is there already.
pub(crate) fn store(cache: &ReadThrough, record: &Arc<OriginRecord>) {
    if lacks_chunks(cache, record) == Some(true) {
        write(cache, record);
    }
}

fn write(cache: &ReadThrough, record: &Arc<OriginRecord>) {
    if !record.begin_storing_head() {
        return;
    }
    let head = current(cache, record);
    let cache = cache.without_locks();
    let record = record.clone();
    task::spawn(async move {
        if record.written.is_some() {
            commit_listing(&cache, &record).await;
        } else if let Some(head) = head {
            let storing = async {
                let upload = cache.objects.store(&record.key, 0, Bytes::new()).await?;
                cache.objects.commit_in_place(upload, &head).await
            };
            if let Err(error) = storing.await {
                debug!(%error, "cannot store the head of an origin's object");
            }
        }
        record.end_storing_head();
    });
}

/// Stores a head that lists the written extents of `record`, unless the key has another value by then.
pub(crate) async fn commit_listing(cache: &ReadThrough, record: &Arc<OriginRecord>) {
    let storing = async {
        let upload = cache.objects.store(&record.key, 0, Bytes::new()).await?;
        let content = Content::Paged(record.clone());
        cache
            .objects
            .writes()
            .set_content(upload.write(), Some(content))
            .await?;
        let held = cache.lock(slice::from_ref(&record.key)).await;
        if is_withdrawn(cache, record) {
            return Ok(());
        }
        // Under the lock, because a write through shortens the time to live before it begins.
        let attributes = head_attributes(record);
        cache
            .objects
            .writes()
            .set_attributes(upload.write(), 0, attributes.as_ref())
            .await?;
        // In a label, 0 means never. `Expiry::Never` would get the policy's `ttl`.
        let options = WriteOptions {
            expiry: Expiry::At(0),
            ..WriteOptions::default()
        };
        Objects::commit_upload(upload.through(held.objects), &options)
            .await
            .map(drop)
    };
    if let Err(error) = Box::pin(storing).await {
        debug!(%error, "cannot store the head of a written object");
    }
}

/// Removes a version that the origin no longer has. If its key is locked, the head stays until the
/// next read replaces it.
pub(crate) fn remove_changed(cache: &ReadThrough, record: &Arc<OriginRecord>) {
    if !record.mark_changed() {
        return;
    }
    if let Some((source, name)) = cache.shared.sources.of(&record.key) {
        source.record_change(name, Change::BrokeRead);
    }
    cache
        .shared
        .records
        .retire_if(&record.key, |it| Arc::ptr_eq(it, record));
    if let Some(head) = current(cache, record) {
        cache.objects.discard(&head, "replaced");
    }
}

fn current(cache: &ReadThrough, record: &Arc<OriginRecord>) -> Option<Arc<Object>> {
    let ObjectRef(head) = cache.objects.peek(&record.key)?;
    Arc::ptr_eq(head.origin_record()?, record).then_some(head)
}

/// Returns whether only this leader has the head of `record`, or `None` if there is no head.
fn lacks_chunks(cache: &ReadThrough, record: &Arc<OriginRecord>) -> Option<bool> {
    Some(current(cache, record)?.residence.is_parked())
}

/// Drops an idle head that has no bytes, and takes one off the nodes if it is due to be parked.
pub(crate) fn maintain(
    cache: &ReadThrough,
    head: &Arc<Object>,
    record: &Arc<OriginRecord>,
    idle: Duration,
    should_park: bool,
) {
    if idle >= FORGET_AFTER && head.would_free(1) && !cache.shared.origins.has_bytes(record) {
        cache.objects.discard(head, "evicted");
    } else if record.written.is_some() && is_withdrawn(cache, record) {
        cache.objects.discard(head, "replaced");
    } else if should_park && !needs_stored_head(cache, record) {
        cache.objects.park(head);
    }
}

/// Returns whether the next leader could not use what is cached of `record` without its head.
fn needs_stored_head(cache: &ReadThrough, record: &OriginRecord) -> bool {
    let mut slices = record.slices_from(0).iter().rev();
    record.written.is_some() && record.record.size == 0
        || slices.any(|slice| cache.objects.stored(slice.extent.key()).is_some())
}

/// Retires the records without a head whose bytes are gone or cannot be revalidated, and stores the heads
/// that written extents lack. Visits every record.
pub(crate) fn retire_abandoned(cache: &ReadThrough) {
    let is_abandoned = |record: &Arc<OriginRecord>| {
        if Arc::strong_count(record) > 1 {
            return false;
        }
        if record.record.source() == PageSource::Readers {
            // It has no head, and each declaration postpones its expiry.
            let expires_at = record.expires_at().unwrap_or(0);
            return expires_at <= cache.objects.now_ms() && !cache.shared.origins.has_bytes(record);
        }
        let Some((source, _)) = cache.shared.sources.of(&record.key) else {
            return true;
        };
        let expired_for = record.expired_for(cache.objects.now_ms());
        // Without a validator, the origin cannot confirm the pages.
        let is_useless = record.record.validator.is_none()
            && expired_for >= source.stale_if_error()
            && !cache.outlasts_outage(&record.key);
        // Nothing is left of an empty write once its head is evicted.
        let is_evicted = record.written.is_some() && record.record.size == 0;
        is_useless || is_evicted || !cache.shared.origins.has_bytes(record)
    };
    let mut rewrites = 0;
    for key in cache.shared.records.keys(|_| true) {
        cache.shared.records.retire_if(&key, is_abandoned);
        let Some(record) = cache.shared.records.current(&key) else {
            continue;
        };
        admission::pin_extents(cache, &record);
        // Its head had no room, was lost, or was expired by a write through that then failed.
        if rewrites < MAX_REWRITES
            && needs_stored_head(cache, &record)
            && !is_withdrawn(cache, &record)
            && lacks_chunks(cache, &record).unwrap_or(record.record.size > 0)
        {
            rewrites += 1;
            write(cache, &record);
        }
    }
}
