//! The lifetime of the head of an origin's object.
//!
//! A head starts without chunks, so that a read never waits for the nodes. It is written to them
//! once a page is stored, and from then on a new leader serves the object without asking its origin.
//!
//! The head of a [written](crate::metadata::written) object does not expire, because its label lists
//! the extents. A read is held to the time to live in its record instead.

use std::{slice, sync::Arc, time::Duration};

use bytes::Bytes;
use infinicache_engine::{Expiry, WriteOptions, upload};
use infinicache_host::task;
use infinicache_wire::pages::PageSource;
use tracing::debug;

use super::admission;
use crate::{
    cache::{Cache, migration::commit_in_place},
    metadata::{
        catalog::{Catalog, Object, ObjectRef, expiration::Expiration, object::Content},
        origin_record::OriginRecord,
        written_label::head_attributes,
    },
    origin_source::busy_keys::Change,
};

/// The idle time after which a key without pages is dropped from the catalog.
const FORGET_AFTER: Duration = Duration::from_secs(60);

/// The number of heads that one round writes again. The others wait for the next round.
const MAX_REWRITES: usize = 256;

/// Returns a head for `record` that is not in the catalog.
pub(super) fn detached(cache: &Cache, record: &Arc<OriginRecord>) -> ObjectRef {
    let expires_at = match record.written {
        Some(_) => None,
        None => cache.metadata().default_expiry(&record.key),
    };
    let head = Object::parked(
        &record.key,
        cache.writes().open().next_id(),
        cache.next_version(),
        None,
        Expiration::new(expires_at, 0),
        cache.reclaimer().clone(),
    );
    let head = head.with_attributes(record.state().attributes.clone());
    ObjectRef(head.with_content(Some(Content::Paged(record.clone()))))
}

/// Makes `record` the value of its key, with a new time to live. The caller must hold the key's lock.
pub(super) fn insert(cache: &Cache, record: &Arc<OriginRecord>) -> ObjectRef {
    let metadata = cache.metadata();
    {
        let mut state = record.state();
        state.expires_at = metadata.default_expiry(&record.key);
        state.is_confirmed = true;
    }
    // A head that is still there is replaced in one step, so that a failover finds one of the two.
    let head = match current(cache, record) {
        Some(head) => {
            metadata.origin_records.install(record);
            ObjectRef(head)
        }
        None => install(cache, record),
    };
    if metadata.catalog.has_bytes(record) {
        write(cache, record);
    }
    head
}

/// Gives `record` a head without chunks. The caller must hold the key's lock.
pub(super) fn install(cache: &Cache, record: &Arc<OriginRecord>) -> ObjectRef {
    let head = detached(cache, record);
    cache.metadata().origin_records.install(record);
    if let Some(previous) = cache.metadata().catalog.insert(head.0.clone()) {
        cache.deletes().delete_in_background(&previous, "expired");
    }
    head
}

/// Returns whether the head of `record` has stayed beyond the time for which it may be served.
pub(super) fn is_overdue(cache: &Cache, record: &Arc<OriginRecord>) -> bool {
    let has_expired = || {
        record
            .state()
            .expires_at
            .is_some_and(|at| at <= cache.metadata().now_ms())
    };
    record.written.is_some() && (has_expired() || is_withdrawn(cache, record))
}

/// Returns whether `record` is known to be replaced or deleted.
fn is_withdrawn(cache: &Cache, record: &Arc<OriginRecord>) -> bool {
    let is_confirmed = record.state().is_confirmed;
    !is_confirmed || !cache.metadata().origin_records.is_current(record)
}

/// Writes the head of `record` to the nodes in the background, unless it is there already.
pub(super) fn store(cache: &Cache, record: &Arc<OriginRecord>) {
    if current(cache, record).is_some_and(|head| head.residence.is_parked()) {
        write(cache, record);
    }
}

fn write(cache: &Cache, record: &Arc<OriginRecord>) {
    if std::mem::replace(&mut record.state().is_storing_head, true) {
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
                let upload = upload(&cache, &record.key, Some(0), Bytes::new()).await?;
                commit_in_place(&cache, upload, &head).await
            };
            if let Err(error) = storing.await {
                debug!(%error, "cannot store the head of an origin's object");
            }
        }
        record.state().is_storing_head = false;
    });
}

/// Stores a head that lists the written extents of `record`, unless the key has another value by then.
pub(super) async fn commit_listing(cache: &Cache, record: &Arc<OriginRecord>) {
    let storing = async {
        let upload = upload(cache, &record.key, Some(0), Bytes::new()).await?;
        let content = Content::Paged(record.clone());
        cache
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
            .writes()
            .set_attributes(upload.write(), 0, attributes.as_ref())
            .await?;
        // In a label, 0 means never. `Expiry::Never` would get the policy's `ttl`.
        let options = WriteOptions {
            expiry: Expiry::At(0),
            ..WriteOptions::default()
        };
        upload.through(held).commit(&options).await.map(drop)
    };
    if let Err(error) = Box::pin(storing).await {
        debug!(%error, "cannot store the head of a written object");
    }
}

/// Removes a version that the origin no longer has. If its key is locked, the head stays until the
/// next read replaces it.
pub(super) fn remove_changed(cache: &Cache, record: &Arc<OriginRecord>) {
    if !record.mark_changed() {
        return;
    }
    if let Some((source, name)) = cache.metadata().policies.origin(&record.key) {
        source.record_change(name, Change::BrokeRead);
    }
    let records = &cache.metadata().origin_records;
    records.retire_if(&record.key, |it| Arc::ptr_eq(it, record));
    if let Some(head) = current(cache, record) {
        cache.deletes().discard(&head, "replaced");
    }
}

fn current(cache: &Cache, record: &Arc<OriginRecord>) -> Option<Arc<Object>> {
    let ObjectRef(head) = cache.metadata().peek(&record.key)?;
    Arc::ptr_eq(head.origin_record()?, record).then_some(head)
}

/// Drops an idle head that has no bytes, and takes one off the nodes if it is due to be parked.
pub(super) fn maintain(cache: &Cache, head: &Arc<Object>, idle: Duration, should_park: bool) {
    let Some(record) = head.origin_record() else {
        return;
    };
    let catalog = &cache.metadata().catalog;
    if idle >= FORGET_AFTER && Catalog::would_free(head, 1) && !catalog.has_bytes(record) {
        cache.deletes().discard(head, "evicted");
    } else if record.written.is_some() && is_withdrawn(cache, record) {
        cache.deletes().discard(head, "replaced");
    } else if should_park && !needs_stored_head(cache, record) {
        cache.deletes().park(head);
    }
}

/// Returns whether the next leader could not use what is cached of `record` without its head.
fn needs_stored_head(cache: &Cache, record: &OriginRecord) -> bool {
    let catalog = &cache.metadata().catalog;
    let mut slices = record.slices_from(0).iter().rev();
    record.written.is_some() && record.record.size == 0
        || slices.any(|slice| catalog.peek(slice.extent.key()).is_some())
}

/// Retires the records without a head whose bytes are gone or cannot be revalidated, and stores the heads
/// that written extents lack. Visits every record.
pub(super) fn retire_abandoned(cache: &Cache) {
    let metadata = cache.metadata();
    let is_abandoned = |record: &Arc<OriginRecord>| {
        if Arc::strong_count(record) > 1 {
            return false;
        }
        if record.record.source() == PageSource::Readers {
            // It has no head, and each declaration postpones its expiry.
            let expires_at = record.state().expires_at.unwrap_or(0);
            return expires_at <= metadata.now_ms() && !metadata.catalog.has_bytes(record);
        }
        let Some((source, _)) = metadata.policies.origin(&record.key) else {
            return true;
        };
        let expires_at = record.state().expires_at.unwrap_or(u64::MAX);
        let expired_for = Duration::from_millis(metadata.now_ms().saturating_sub(expires_at));
        // Without a validator, the origin cannot confirm the pages.
        let is_useless =
            record.record.validator.is_none() && expired_for >= source.stale_if_error();
        // Nothing is left of an empty write once its head is evicted.
        let is_evicted = record.written.is_some() && record.record.size == 0;
        is_useless || is_evicted || !metadata.catalog.has_bytes(record)
    };
    let mut rewrites = 0;
    for key in metadata.origin_records.keys(|_| true) {
        metadata.origin_records.retire_if(&key, is_abandoned);
        let Some(record) = metadata.origin_records.current(&key) else {
            continue;
        };
        admission::pin_extents(cache, &record);
        // Its head had no room, was lost, or was expired by a write through that then failed.
        if rewrites < MAX_REWRITES
            && needs_stored_head(cache, &record)
            && !is_withdrawn(cache, &record)
            && current(cache, &record)
                .map_or(record.record.size > 0, |head| head.residence.is_parked())
        {
            rewrites += 1;
            write(cache, &record);
        }
    }
}
