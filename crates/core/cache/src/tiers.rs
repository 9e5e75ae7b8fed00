//! Moves values between memory, other node classes, the backing store and origins.
//!
//! - [`demotion`], [`promotion`]: move values between node classes;
//! - [`jobs`]: applies the quotas, warm-up and end times of policies;
//! - [`policy_file`]: signals to `infinicache job` that its change is in effect;
//! - [`load`]: reads the backing store's log when a leader starts;
//! - [`parking`]: decides which values to back up and park;
//! - [`backup`]: copies values to the store;
//! - [`final_backup`]: backs up the remaining values at shutdown;
//! - [`store_limits`]: evicts values from the store;
//! - `read`: streams a value from whichever tier has it;
//! - [`parked`] and `restore`: read a parked value, and copy it back to the nodes;
//! - `fill` and `lookup`: ask an origin about a missing key;
//! - [`revalidation`]: asks it about a cached key;
//! - [`adoption`]: caches what was written to it;
//! - `heads`: the lifetime of the key of an origin's object;
//! - [`origin_pages`]: finds its pages for readers;
//! - [`page_lease`] and `admission`: decide who fetches a page, and whether it is stored;
//! - `unread`: drops pages that nobody reads;
//! - `download`: reads an object from its start;
//! - [`supplied`]: objects whose pages only their readers can fetch.

mod admission;
pub(crate) mod adoption;
pub(crate) mod backup;
pub(crate) mod demotion;
mod download;
mod fill;
pub(crate) mod final_backup;
mod heads;
pub(crate) mod jobs;
pub(crate) mod listed;
pub(crate) mod load;
mod lookup;
pub(crate) mod origin_pages;
pub(crate) mod page_lease;
pub(crate) mod parked;
pub(crate) mod parking;
pub(crate) mod policy_file;
pub(crate) mod prefetch;
pub(crate) mod promotion;
mod read;
mod restore;
pub(crate) mod revalidation;
mod round;
pub(crate) mod store_limits;
pub(crate) mod supplied;
mod unread;

use std::{
    ops::Range,
    sync::{Arc, atomic::Ordering::Relaxed},
};

use bytes::Bytes;
use futures_util::{StreamExt, TryStreamExt, future::try_join_all};
use infinicache_engine::{Error, Pool, ReadError};
use infinicache_host::fail_point;
use infinicache_pages::{Chunks, PageError, Pages};
use infinicache_wire::{cache_report::StoreReport, pages::Offsets};

pub use self::read::TieredReader;
use self::{
    fill::Fills,
    origin_pages::{OriginPages, missing_bytes},
    page_lease::RemoteLeases,
    restore::Restores,
    revalidation::Freshness,
};
use crate::{
    cache::Cache,
    metadata::{catalog::ObjectRef, origin_record::OriginRecord},
    origin_source::busy_keys::Change,
};

/// The number of keys that `resolve_all` resolves concurrently.
const RESOLVE_BATCH: usize = 16;

/// The restores, fills and fetches in progress, which client requests start and wait for.
pub(crate) struct Tiers {
    pub(crate) pages: Pages,
    restores: Arc<Restores>,
    pub(crate) fills: Arc<Fills>,
    pub(crate) leases: RemoteLeases,
}

impl Tiers {
    pub(crate) fn new(cache: &Cache) -> Self {
        let pages = Pages::new(cache.budget().clone());
        let fills = Arc::new(Fills::new(pages.clone()));
        let weak = Arc::downgrade(&fills);
        let revoke = move |key: &[u8]| weak.upgrade().iter().for_each(|it| it.revoke(key));
        cache.metadata().backlogs.flushed.listen(revoke);
        Self {
            fills,
            pages,
            restores: Arc::default(),
            leases: RemoteLeases::default(),
        }
    }

    /// Turns the catalog's result for `key` into one that a client may see: waits until the store's
    /// log agrees with it, fills a miss from the key's origin, and revalidates an object of that
    /// origin if that is due. The caller will read `offsets`.
    ///
    /// # Errors
    ///
    /// Fails if the store or the origin does not respond.
    pub(crate) async fn resolve(
        &self,
        cache: &Cache,
        key: &[u8],
        mut found: Option<ObjectRef>,
        offsets: Offsets,
    ) -> Result<Option<ObjectRef>, Error> {
        if !fail_point("reads_wait_for_the_log") {
            cache.metadata().until_logged(key).await?;
        }
        let metadata = cache.metadata();
        if metadata.backlogs.of(key).is_some() {
            if let Some(written) = metadata.read_unflushed(key)? {
                if let Some(ObjectRef(head)) = &written {
                    head.reference_bit().set_read();
                }
                return Ok(written);
            }
            // A flush may have ended since the caller looked.
            found = metadata.find(key);
        }
        let found = found.filter(|it| fill::is_usable(cache, it));
        if found
            .as_ref()
            .is_some_and(|it| it.0.origin_record().is_none())
        {
            return Ok(found);
        }
        let Some((source, _)) = cache.metadata().policies.origin(key) else {
            return Ok(found);
        };
        let freshness = Freshness::of(&source);
        if let Some(found) = found
            && (revalidation::is_recent(&found, freshness)
                || Box::pin(revalidation::confirm(cache, &source, &found, freshness)).await)
        {
            return Ok(Some(found));
        }
        Box::pin(
            self.fills
                .read_through(cache, &source, key, offsets, freshness),
        )
        .await
    }

    /// Forgets what is known about a key at its origin, apart from its value. The caller must
    /// delete that next.
    pub(crate) fn invalidate(&self, cache: &Cache, key: &[u8]) {
        self.fills.revoke(key);
        if let Some((source, name)) = cache.metadata().policies.origin(key) {
            source.record_change(name, Change::Invalidated);
            source.invalidate_listings(name);
        }
    }

    /// Calls [`Self::resolve`] for each key, in concurrent batches, and updates `values` in place.
    pub(crate) async fn resolve_all(
        &self,
        cache: &Cache,
        keys: &[Bytes],
        values: &mut [Option<ObjectRef>],
    ) -> Result<(), Error> {
        for (keys, values) in keys
            .chunks(RESOLVE_BATCH)
            .zip(values.chunks_mut(RESOLVE_BATCH))
        {
            let mut resolving = Vec::with_capacity(keys.len());
            for (key, value) in keys.iter().zip(values) {
                resolving.push(async {
                    self.resolve(cache, key, value.take(), Offsets::ALL)
                        .await
                        .map(|it| *value = it)
                });
            }
            try_join_all(resolving).await?;
        }
        Ok(())
    }

    /// Starts reading a range of a value from the nodes, falling back to its external copy. The
    /// result has the same meaning as for [`Cache::read`].
    pub(crate) async fn read(
        &self,
        cache: &Cache,
        found: &ObjectRef,
        range: Range<u64>,
    ) -> Result<Option<TieredReader>, ReadError> {
        let ObjectRef(object) = found;
        if object.origin_record().is_some() || object.residence.is_parked() {
            return Box::pin(self.read_pages(cache, found, range)).await;
        }
        let read = cache.read(found, range.clone()).await;
        if matches!(read, Ok(Some(_))) || !object.residence.is_backed_up() {
            return Ok(read?.map(TieredReader::Nodes));
        }
        Box::pin(self.read_pages(cache, found, range)).await
    }

    async fn read_pages(
        &self,
        cache: &Cache,
        found: &ObjectRef,
        range: Range<u64>,
    ) -> Result<Option<TieredReader>, ReadError> {
        let length = range.end - range.start;
        let chunks = match found.0.origin_record() {
            Some(record) => {
                count_read(cache, record, &range);
                if let Some(page) = only_page(cache, record)
                    && let Ok(Some(reader)) = cache.read(&page, range.clone()).await
                {
                    return Ok(Some(TieredReader::Nodes(reader)));
                }
                Some(self.read_origin(cache, record, range, false))
            }
            None => self.read_backup(cache, found, range),
        };
        // A full store may have just dropped the backup of a value on nodes.
        let Some(chunks) = chunks else {
            return Ok(None);
        };
        match TieredReader::begin(cache, chunks, length).await {
            Ok(reader) => Ok(Some(reader)),
            Err(error @ PageError::Changed) => Err(ReadError::Replaced(error.into())),
            Err(error) => Err(ReadError::Final(error.into())),
        }
    }

    /// Returns `range` of a value from the backing store, or `None` if it has no backup.
    pub(crate) fn read_backup(
        &self,
        cache: &Cache,
        found: &ObjectRef,
        range: Range<u64>,
    ) -> Option<Chunks> {
        self.restores.read(cache, &self.pages, &found.0, range)
    }

    /// Returns `range` of an origin's object. With `bypass`, the nodes are not used.
    pub(crate) fn read_origin(
        &self,
        cache: &Cache,
        record: &Arc<OriginRecord>,
        range: Range<u64>,
        bypass: bool,
    ) -> Chunks {
        let directory = OriginPages {
            cache: cache.without_locks(),
            pages: self.pages.clone(),
            restores: self.restores.clone(),
            record: record.clone(),
            bypass,
            has_started_pass: false.into(),
        };
        // Fail before the first byte if the read is certain to fail later.
        let is_doomed =
            !download::is_repeatable(record) && missing_bytes(cache, record, &range) > 0;
        let chunks = if is_doomed {
            futures_util::stream::iter([Err(PageError::Changed)]).boxed()
        } else {
            self.pages.read(Arc::new(directory), range)
        };
        let (cache, record) = (cache.without_locks(), record.clone());
        let on_error = move |error: &PageError| {
            if *error == PageError::Changed {
                heads::remove_changed(&cache, &record);
            }
        };
        chunks.inspect_err(on_error).boxed()
    }

    /// Returns an object on the nodes with the bytes of `found`, for a client that cannot read
    /// pages. It is the key's current value if `found` had to be restored.
    ///
    /// # Errors
    ///
    /// [`Error::Unreachable`] if that takes too long, [`Error::OutOfMemory`] if it does not fit.
    pub(crate) async fn on_nodes(
        &self,
        cache: &Cache,
        found: ObjectRef,
    ) -> Result<Option<ObjectRef>, Error> {
        let size = found.size();
        let bytes = match found.0.origin_record() {
            Some(record) => Some(self.read_origin(cache, record, 0..size, false)),
            None if found.0.residence.is_parked() => {
                parked::read(cache, &self.pages, &found.0, 0..size)
            }
            None => None,
        };
        match bytes {
            Some(bytes) if size > 0 || found.0.origin_record().is_none() => {
                Box::pin(self.restores.on_nodes(cache, &found, bytes)).await
            }
            _ => Ok(Some(found)),
        }
    }
}

/// Returns the page or extent on the nodes that is all of an object of one page. Counts an access.
pub(crate) fn only_page(cache: &Cache, record: &OriginRecord) -> Option<ObjectRef> {
    let size = record.record.size;
    let stored =
        (record.record.pages() == 1).then(|| origin_pages::find_at(cache, record, 0))??;
    let is_whole = stored.range.end == size && stored.extent.size() == size;
    (is_whole && !stored.extent.0.residence.is_parked()).then_some(stored.extent)
}

/// Returns whether `range` of an origin's object was cached before the lookup that found it.
pub(crate) fn is_hit(cache: &Cache, record: &OriginRecord, range: &Range<u64>) -> bool {
    record.uncounted.load(Relaxed) == 0 && missing_bytes(cache, record, range) == 0
}

/// Counts a read of an origin's object, and returns whether it is a hit.
pub(crate) fn count_read(cache: &Cache, record: &OriginRecord, range: &Range<u64>) -> bool {
    let length = range.end - range.start;
    // The lookup's download may be stored by now, but it was not when the client asked.
    let downloaded = record.uncounted.swap(0, Relaxed).min(length);
    let missing = downloaded + missing_bytes(cache, record, &(range.start + downloaded..range.end));
    cache.metrics().origins.read(length, missing);
    if let Some(counters) = cache.metrics().collections.of(&record.key) {
        counters.read(length, missing);
    }
    missing == 0
}

/// Checks that clients may write `key`.
///
/// Keys of a job that has ended are read-only. So are keys with an origin, because after an
/// eviction readers would get the origin's older value again.
pub(crate) fn check_writable(cache: &Cache, key: &[u8]) -> Result<(), Error> {
    let metadata = cache.metadata();
    if metadata.policies.has_ended(key, || metadata.now()) {
        return Err(Error::Refused("the job of this key has ended".into()));
    }
    match metadata.policies.origin(key) {
        Some(_) => Err(belongs_to_origin()),
        None => Ok(()),
    }
}

/// Returns the error for a write of a key that has an origin.
pub(crate) fn belongs_to_origin() -> Error {
    Error::Refused("the key belongs to an origin: change it there, then DEL it".into())
}

/// Returns the status of the backing store, if there is one.
pub(crate) fn report(cache: &Cache) -> Option<StoreReport> {
    let metrics = &cache.metrics().tiers;
    cache.metadata().log.as_ref().map(|_| StoreReport {
        objects: metrics.backed_up.get(),
        bytes: metrics.backed_up_bytes.get(),
        lag_seconds: metrics.backup_lag.get(),
        failure: metrics.requests.store_failure(),
    })
}

#[cfg(test)]
mod tests {
    use infinicache_engine::{Pool, WriteOptions};
    use infinicache_wire::pages::Record;

    use super::{OriginRecord, Relaxed, count_read};
    use crate::cache::fixture::OneNode;

    #[tokio::test]
    async fn first_page_counts_as_a_miss_even_if_the_lookup_has_stored_it() {
        let one = OneNode::new().await;
        let record = Record {
            id: one.cache.next_version(),
            size: 4_096,
            page_bytes: 1_024,
            origin: Some(1),
            validator: None,
        };
        let record = OriginRecord::new("key".into(), record, true);
        let opened = Pool::open(&one.cache, &record.page_key(0), Some(1_024), false).await;
        let write = opened.unwrap().write;
        one.cache.reserve(write, 1_024).await.unwrap();
        one.cache
            .commit(write, 1_024, &WriteOptions::default())
            .await
            .unwrap();
        record.state().pages.insert(0);
        record.uncounted.store(1_024, Relaxed);
        for total in [4_096, 4_096 + 3_072] {
            assert!(!count_read(&one.cache, &record, &(0..4_096)));
            assert_eq!(one.cache.metrics().origins.report().miss_bytes, total);
        }
    }
}
