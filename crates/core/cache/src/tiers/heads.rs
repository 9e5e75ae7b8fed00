//! The lifetime of the head of an origin's object.
//!
//! A head starts without chunks, so that a read never waits for the nodes. It is written to them
//! once a page is stored, and from then on a new leader serves the object without asking its origin.

use std::{sync::Arc, time::Duration};

use bytes::Bytes;
use infinicache_engine::upload;
use infinicache_host::task;
use infinicache_wire::pages::PageSource;
use tracing::debug;

use crate::{
    cache::{Cache, migration::commit_in_place},
    metadata::{
        catalog::{Catalog, Object, ObjectRef, expiration::Expiration, object::Content},
        origin_record::OriginRecord,
    },
    origin_source::busy_keys::Change,
};

/// The idle time after which a key without pages is dropped from the catalog.
const FORGET_AFTER: Duration = Duration::from_secs(60);

/// Returns a head for `record` that is not in the catalog.
pub(super) fn detached(cache: &Cache, record: &Arc<OriginRecord>) -> ObjectRef {
    let head = Object::parked(
        &record.key,
        cache.writes().open().next_id(),
        cache.next_version(),
        None,
        Expiration::new(cache.metadata().default_expiry(&record.key), 0),
        cache.reclaimer().clone(),
    );
    let head = head.with_attributes(record.state().attributes.clone());
    ObjectRef(head.with_content(Some(Content::Paged(record.clone()))))
}

/// Makes `record` the value of its key, with a new time to live. The caller must hold the key's lock.
pub(super) fn insert(cache: &Cache, record: &Arc<OriginRecord>) -> ObjectRef {
    let (metadata, head) = (cache.metadata(), detached(cache, record));
    {
        let mut state = record.state();
        (state.expires_at, state.is_confirmed) = (head.0.expiration().at_ms(), true);
    }
    metadata.origin_records.install(record);
    if let Some(previous) = metadata.catalog.insert(head.0.clone()) {
        cache.deletes().delete_in_background(&previous, "expired");
    }
    if metadata.has_pages(record) {
        store(cache, record);
    }
    head
}

/// Writes the head of `record` to the nodes in the background, unless it is there already.
pub(super) fn store(cache: &Cache, record: &Arc<OriginRecord>) {
    let Some(head) = current(cache, record).filter(|it| it.residence.is_parked()) else {
        return;
    };
    if std::mem::replace(&mut record.state().is_storing_head, true) {
        return;
    }
    let (cache, record) = (cache.without_locks(), record.clone());
    task::spawn(async move {
        let storing = async {
            let upload = upload(&cache, &record.key, Some(0), Bytes::new()).await?;
            commit_in_place(&cache, upload, &head).await
        };
        if let Err(error) = storing.await {
            debug!(%error, "cannot store the head of an origin's object");
        }
        record.state().is_storing_head = false;
    });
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

/// Drops an idle head that has no pages, and takes one off the nodes if it is due to be parked.
pub(super) fn maintain(cache: &Cache, head: &Arc<Object>, idle: Duration, should_park: bool) {
    let has_pages = || {
        let record = head.origin_record();
        record.is_some_and(|it| cache.metadata().has_pages(it))
    };
    if idle >= FORGET_AFTER && Catalog::would_free(head, 1) && !has_pages() {
        cache.deletes().discard(head, "evicted");
    } else if should_park {
        cache.deletes().park(head);
    }
}

/// Retires the records without a head whose pages are gone or cannot be revalidated. Visits every record.
pub(super) fn retire_abandoned(cache: &Cache) {
    let metadata = cache.metadata();
    let is_abandoned = |record: &Arc<OriginRecord>| {
        if Arc::strong_count(record) > 1 {
            return false;
        }
        if record.record.source() == PageSource::Readers {
            // It has no head, and each declaration postpones its expiry.
            let expires_at = record.state().expires_at.unwrap_or(0);
            return expires_at <= metadata.now_ms() && !metadata.has_pages(record);
        }
        let Some((source, _)) = metadata.policies.origin(&record.key) else {
            return true;
        };
        let expires_at = record.state().expires_at.unwrap_or(u64::MAX);
        let expired_for = Duration::from_millis(metadata.now_ms().saturating_sub(expires_at));
        // Without a validator, the origin cannot confirm the pages.
        let is_useless =
            record.record.validator.is_none() && expired_for >= source.stale_if_error();
        is_useless || !metadata.has_pages(record)
    };
    for key in metadata.origin_records.keys(|_| true) {
        metadata.origin_records.retire_if(&key, is_abandoned);
    }
}
