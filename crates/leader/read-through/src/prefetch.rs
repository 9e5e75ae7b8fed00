//! Fetches the missing pages of an origin's object as [bulk transfers](infinicache_transfers).
//!
//! A page is leased only when its transfer starts. A reader that gets there first fetches it itself, so nobody
//! waits behind this work. Prefetching is best effort: a later read fetches the rest, or reports the error.

use std::{collections::BTreeSet, ops::Range, sync::Arc};

use futures_util::FutureExt;
use infinicache_engine::{Error, WriteOptions};
use infinicache_host::{boxed, task};
use infinicache_objects::{Database, Fetches, Objects, OriginRecord};
use infinicache_pages::{PageError, StreamedPage};
use infinicache_transfers::{Demand, Lane, Permit};
use infinicache_wire::{
    pages::{Intent, PageSource},
    transfers::{OriginObject, Task},
};
use tokio::task::JoinSet;
use tracing::debug;

use crate::{
    admission, download,
    origin_source::OriginSource,
    page_lease::{Claim, PageLease},
    read_through::ReadThrough,
};

/// The number of pages that are fetched ahead of readers who wait for each other. They keep S3 busy.
const CONTENDED_PAGES: u64 = 512;

/// The number of concurrent fetches from which range requests count as a download of the whole object.
const MIN_SCAN_PAGES: usize = 8;

/// The reason for fetching.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Purpose {
    /// A reader will want the pages. Fetching stops where they would be evicted before that.
    Announced,
    /// They belong to a pin or preload that is known to fit.
    Required,
}

/// Returns the origin of `record`, and its name there, if the leader can have single pages fetched.
fn source_of(cache: &ReadThrough, record: &OriginRecord) -> Option<(OriginSource, OriginObject)> {
    let (source, name) = cache.shared.sources.of(&record.key)?;
    let object = source.object(&record.key, name);
    let is_possible = record.is_tracked
        && record.record.source() == PageSource::OriginRanges
        && record.may_be_current_at(source.id())
        && !record.fetches().is_in_one_pass();
    is_possible.then_some((source, object))
}

/// Fetches `ranges` in the background. Their cached pages count as used, so that the others do not displace them.
pub(crate) fn announce(cache: &ReadThrough, record: &Arc<OriginRecord>, ranges: &[Range<u64>]) {
    let Some((source, _)) = source_of(cache, record) else {
        return;
    };
    let layout = &record.record;
    let pages = ranges
        .iter()
        .flat_map(|range| layout.pages_of(&(range.start..range.end.min(layout.size))));
    let is_missing = |index: &u64| {
        cache.objects.find(&record.page_key(*index)).is_none()
            && !cache.shared.origins.has_range(record, &layout.page(*index))
    };
    let missing = BTreeSet::from_iter(pages.take(Fetches::MAX_ANNOUNCED).filter(is_missing));
    if missing.is_empty() {
        return;
    }
    let bytes = missing.len() as u64 * layout.page_bytes;
    let mut fetches = record.fetches();
    if fetches.has_announced() {
        return fetches.announce(missing);
    }
    let Some(place) = source.fetch_order().reserve() else {
        return;
    };
    fetches.announce(missing);
    drop(fetches);
    cache.shared.room.expect_bytes(&record.key, bytes);
    let cache = cache.without_locks();
    let record = record.clone();
    task::spawn(async move {
        if let Err(error) = fetch(
            &cache,
            &record,
            Announced(Some(&record)),
            Purpose::Announced,
        )
        .await
        {
            debug!(%error, "cannot fetch announced pages");
        }
        drop(place);
    });
}

/// The announced pages of an object, including those that are added meanwhile. Dropping it forgets the rest.
struct Announced<'a>(Option<&'a OriginRecord>);

impl Iterator for Announced<'_> {
    type Item = u64;

    fn next(&mut self) -> Option<u64> {
        let index = self.0?.fetches().next_announced();
        if index.is_none() {
            // The pages that are announced from now on belong to another task.
            self.0 = None;
        }
        index
    }
}

impl Drop for Announced<'_> {
    fn drop(&mut self) {
        if let Some(record) = self.0 {
            record.fetches().forget_announced();
        }
    }
}

impl ReadThrough {
    /// Fetches the missing pages of `key`. It skips those that need a read: parked ones, those of an origin
    /// without ranges, and all after a change of the object or a failure of the pool.
    ///
    /// # Errors
    ///
    /// Fails if the origin does.
    #[boxed]
    pub async fn fetch_missing_pages(&self, key: &[u8]) -> Result<(), Error> {
        let Some(record) = self
            .shared
            .records
            .current(&Database::default().encode(key))
        else {
            return Ok(());
        };
        record.unread().begin_preload();
        match fetch(self, &record, 0..record.record.pages(), Purpose::Required)
            .boxed()
            .await
        {
            Err(Error::Io(error)) => match error.downcast() {
                Ok(error @ (PageError::Refused(_) | PageError::Unavailable(_))) => {
                    Err(Error::from(error))
                }
                _ => Ok(()),
            },
            _ => Ok(()),
        }
    }
}

async fn fetch(
    cache: &ReadThrough,
    record: &Arc<OriginRecord>,
    pages: impl Iterator<Item = u64>,
    purpose: Purpose,
) -> Result<(), Error> {
    let Some((source, object)) = source_of(cache, record) else {
        return Ok(());
    };
    let starting = match purpose {
        Purpose::Announced => &source.fetch_order().announced,
        Purpose::Required => &source.fetch_order().required,
    };
    let starting = starting.lock().await;
    let mut demand = Demand::of(Lane::Fetch(source.id()), source.origin());
    demand.needs_leader |= !cache.objects.is_bulk(record.record.size);
    let mut running = JoinSet::new();
    let mut result = Ok(());
    for index in pages {
        tokio::task::consume_budget().await;
        let range = record.record.page(index);
        if range.is_empty()
            || cache.shared.origins.has_range(record, &range)
            || record.fetches().is_leased(index)
        {
            continue;
        }
        let permit = cache.shared.transfers.acquire(demand.clone()).await;
        while let Some(finished) = running.try_join_next() {
            result = result.and(finished.unwrap_or(Err(Error::NoWrite)));
        }
        let is_wanted = result.is_ok()
            && cache.objects.check_open().is_ok()
            && cache.shared.records.is_current(record)
            && (purpose == Purpose::Required || admission::would_keep(cache, record, index));
        if !is_wanted {
            break;
        }
        match PageLease::claim(cache, record, index) {
            Claim::Granted(lease) => {
                let page = Page {
                    cache: cache.clone(),
                    record: record.clone(),
                    object: object.clone(),
                    index,
                    lease,
                };
                running.spawn(task::scoped(page.fetch(permit)));
            }
            Claim::Busy => {}
            Claim::Uncached => break,
        }
    }
    drop(starting);
    // The others continue after a failure, or the origin would have to send their bytes again.
    while let Some(finished) = running.join_next().await {
        result = result.and(finished.unwrap_or(Err(Error::NoWrite)));
    }
    result
}

/// A leased page.
struct Page {
    cache: ReadThrough,
    record: Arc<OriginRecord>,
    object: OriginObject,
    index: u64,
    lease: PageLease,
}

impl Page {
    async fn fetch(self, mut permit: Permit) -> Result<(), Error> {
        let Self {
            cache,
            record,
            object,
            index,
            lease,
        } = self;
        lease.mark_streamed();
        let (key, size) = lease.begin_store();
        let task = |write| Task::Fetch {
            object,
            record: record.record.clone(),
            index,
            write,
        };
        let sent = match cache
            .shared
            .transfers
            .delegate_write(&cache.objects, &mut permit, &key, size, task)
            .await?
        {
            Some(sent) => {
                cache.count_fetched(&record.key, size);
                sent
            }
            None => {
                permit = permit.for_leader().await;
                let body = download::request(
                    &cache,
                    &record,
                    Some(record.record.page(index)),
                    Intent::ReadAhead,
                );
                cache
                    .objects
                    .store(&key, size, StreamedPage::new(body, size))
                    .boxed()
                    .await?
            }
        };
        Objects::commit_upload(sent, &WriteOptions::default()).await?;
        permit.succeed(size);
        Ok(())
    }
}

impl ReadThrough {
    /// Fetches the next pages for a reader that competes with others, and has `rest` left to read.
    pub fn contend(&self, record: &Arc<OriginRecord>, rest: &Range<u64>) {
        let layout = &record.record;
        if !record.fetches().contend() {
            return;
        }
        let leased = record.fetches().leased().len();
        let index = layout.page_of(rest.start);
        let mut end = rest.end;
        // S3 clients download in ranges, and do not tell how far. This at most doubles what they have read.
        if leased >= MIN_SCAN_PAGES && (record.known_page_count() + leased) as u64 > index {
            end = end.max(rest.start.saturating_mul(2));
        }

        let ahead = layout.page(index).end..end.min(layout.page(index + CONTENDED_PAGES).end);
        announce(self, record, &[ahead]);
    }
}
