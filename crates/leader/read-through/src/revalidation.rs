//! Checks a cached object against its origin before its time to live has ended.
//!
//! With `revalidate-after`, a read gets only a version that the origin still had at most that long
//! before the read began. So all requests of a download that starts later than that after a change
//! get the new version, whichever pages are cached. The age counts from the start of the request
//! that confirmed the version, because a response may be delayed.
//!
//! A check does not use a fill, so it leaves the head alone, and readers are served if the origin is down.

use std::{
    slice,
    sync::Arc,
    time::{Duration, Instant},
};

use bytes::Bytes;
use infinicache_host::{boxed, clock, fail_point, task};
use infinicache_objects::{Change, Check, ObjectRef, OriginRecord, bucket_of};
use infinicache_pages::PageError;
use infinicache_wire::Version;

use crate::{
    listed::Listable,
    lookup,
    origin_source::{self, OriginSource, busy_keys},
    read_through::ReadThrough,
};

/// The limit on the age of what one read may be given.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Freshness {
    read_began: Instant,
    max_age: Duration,
}

impl Freshness {
    /// Returns the limit for a read that begins now.
    pub(crate) fn of(source: &OriginSource) -> Self {
        Self {
            read_began: clock::now(),
            max_age: source.revalidate_after(),
        }
    }

    /// Returns whether the read may use the response to a request that began at `requested`.
    pub(crate) fn accepts(self, requested: Instant) -> bool {
        self.read_began.saturating_duration_since(requested) <= self.max_age
            || fail_point("reads_are_revalidated")
    }

    /// Returns the limit beyond which a check starts in the background, so that the readers of a
    /// popular object do not have to wait for it.
    fn early(self) -> Self {
        Self {
            max_age: self.max_age / 4 * 3,
            ..self
        }
    }
}

/// Returns whether a read may use `record` without a check, and without starting one.
pub(crate) fn is_recent(record: &OriginRecord, freshness: Freshness) -> bool {
    freshness.max_age == Duration::MAX || is_confirmed(record, freshness.early())
}

/// Returns how long after its time to live `record` is served while its origin is unavailable.
///
/// By default there is no limit for what was written to a write-back bucket: it was readable without
/// the origin before its flush, and a job must be able to resume from it.
pub(crate) fn stale_if_error(
    cache: &ReadThrough,
    source: &OriginSource,
    record: &OriginRecord,
) -> Duration {
    let is_unlimited = record.written.is_some()
        && bucket_of(&record.key)
            .is_some_and(|bucket| cache.shared.written_back.iter().any(|name| name == bucket))
        && cache
            .shared
            .policies
            .of_longest(&record.key, |policy| policy.stale_if_error)
            .is_none();
    if is_unlimited {
        Duration::MAX
    } else {
        source.stale_if_error()
    }
}

fn is_confirmed(record: &OriginRecord, freshness: Freshness) -> bool {
    record
        .confirmed_at()
        .is_some_and(|it| freshness.accepts(it))
}

/// Returns whether a read may use `record`, after waiting for a check if it is too old. Otherwise
/// the origin has another version, and `record` has been [expired](expire).
pub(crate) async fn confirm(
    cache: &ReadThrough,
    source: &OriginSource,
    record: &Arc<OriginRecord>,
    freshness: Freshness,
) -> bool {
    let listable = Listable::new(cache, record);
    if let Some(listable) = &listable {
        listable.use_last_listing();
    }
    if is_recent(record, freshness) {
        return true;
    }
    // An event loop polls this future once, and must not get the check's task.
    tokio::task::yield_now().await;
    if let Some(listable) = &listable
        && let Some(listing) = listable.join_listing()
    {
        if !is_confirmed(record, freshness) && freshness.accepts(listing.began) {
            source
                .unless_down(listing.began, listing.ended.cancelled())
                .await;
            listable.use_listing(&listing);
        }
        if is_confirmed(record, freshness) {
            return true;
        }
    }
    if is_confirmed(record, freshness) {
        join_check(cache, record, freshness.early());
        return true;
    }
    let check = join_check(cache, record, freshness);
    source
        .unless_late(
            stale_if_error(cache, source, record),
            check.began,
            check.ended.cancelled(),
        )
        .await;
    match check.is_current.get() {
        Some(true) => true,
        Some(false) => {
            expire(cache, &record.key, record.record.id).await;
            false
        }
        // The time to live allows it.
        None => {
            cache.shared.metrics.stale_reads.inc();
            true
        }
    }
}

/// Returns a check that `freshness` accepts, after starting one if there is none.
fn join_check(cache: &ReadThrough, record: &Arc<OriginRecord>, freshness: Freshness) -> Arc<Check> {
    let (check, is_new) = record.join_check(|began| freshness.accepts(began));
    if !is_new {
        return check;
    }
    let cache = cache.without_locks();
    let (record, running) = (record.clone(), check.clone());
    task::spawn(async move {
        let result = is_current(&cache, &record).await;
        if let Ok(is_current) = result {
            let _ = running.is_current.set(is_current);
        }
        // Before the key is locked, because a waiting command may hold its lock.
        running.ended.cancel();
        if result == Ok(false) {
            expire(&cache, &record.key, record.record.id).await;
        }
    });
    check
}

/// Asks the origin whether it still has this version, with the same attributes.
async fn is_current(cache: &ReadThrough, record: &OriginRecord) -> Result<bool, PageError> {
    let began = clock::now();
    let origin = cache.shared.sources.of(&record.key);
    let origin = origin.filter(|(source, _)| record.may_be_current_at(source.id()));
    let attributes = record.attributes();
    let (Some((source, name)), Some(attributes)) = (origin, attributes) else {
        return Ok(false);
    };
    let pending = source.begin_lookup();
    let _pending = pending.ok_or_else(origin_source::too_many_requests)?;
    let has_attributes = |info| lookup::attributes(&source, record, &info) == attributes;
    let confirmed = source.confirms(name, record, has_attributes).await;
    let is_current = confirmed.inspect_err(|_| _ = cache.shared.metrics.errors.inc())?;
    if is_current {
        cache.shared.metrics.revalidations.inc();
        record.confirm(began);
    } else {
        source.record_change(name, busy_keys::Change::Outdated);
    }
    Ok(is_current)
}

/// Asks the origin about the cached version of a stored key, and [expires](expire) it unless that is
/// still current. Does nothing if the key has no origin or is not cached.
#[boxed]
pub(crate) async fn revalidate(cache: &ReadThrough, key: &Bytes) -> Result<(), PageError> {
    let found = cache
        .shared
        .sources
        .of(key)
        .and_then(|_| cache.objects.peek(key));
    let Some(version) = found.map(|it| it.value_version()) else {
        return Ok(());
    };
    // Without a validator, only another download can show every change.
    let record = cache.shared.records.find(key, version);
    match record.filter(|it| it.record.validator.is_some()) {
        Some(record) if is_current(cache, &record).await? => {}
        _ => expire(cache, key, version).await,
    }
    Ok(())
}

/// Makes the next read of a stored key ask the origin, if `version` is the one that is cached. That
/// read does not fall back on a stale version.
pub(crate) async fn expire(cache: &ReadThrough, key: &Bytes, version: Version) {
    let held = cache.lock(slice::from_ref(key)).await;
    cache.objects.key_leases().revoke(key).await;
    if let Some(record) = cache.shared.records.find(key, version) {
        record.withdraw(cache.objects.now_ms());
    }
    if let Some(ObjectRef(head)) = cache
        .objects
        .peek(key)
        .filter(|it| it.value_version() == version)
    {
        held.objects.remove(&head, Change::Expired, "expired");
    }
}

impl ReadThrough {
    /// Returns how long reads of `found` would start no check, or `None` if it has no origin.
    pub fn until_due(&self, found: &ObjectRef) -> Option<Duration> {
        let record = found.origin_record()?;
        let (source, _) = self.shared.sources.of(&record.key)?;
        let freshness = Some(Freshness::of(&source)).filter(|it| it.max_age != Duration::MAX)?;
        let confirmed_at = record.confirmed_at();
        let age = confirmed_at.map_or(Duration::MAX, |it| freshness.read_began - it);
        Some(freshness.early().max_age.saturating_sub(age))
    }
}
