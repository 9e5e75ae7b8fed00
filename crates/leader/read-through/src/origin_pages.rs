//! Tells readers where the pages of an origin's object are, and what to do about missing ones.

use std::{
    ops::Range,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering::Relaxed},
    },
};

use bytes::Bytes;
use futures_util::{
    FutureExt, StreamExt, TryStreamExt,
    future::{self, BoxFuture},
};
use infinicache_objects::{MAX_VALIDATOR_LEN, ObjectRef, OriginRecord, PassOutlook, StoredExtent};
use infinicache_pages::{Body, Chunks, Directory, Page, PageError, PageQuery};
use infinicache_parking::read_from_nodes;
use infinicache_transfers::Lane;
use infinicache_wire::pages::{Intent, PageSource, Record};

use crate::{
    admission,
    download::{self, Pass},
    page_lease::{Claim, PageLease},
    read_through::ReadThrough,
};

/// The maximum number of pages that are checked to find the end of a run of missing ones.
const MAX_RUN: u64 = 1_024;

/// The answer for a reader in another process.
pub enum RemotePage {
    /// The page is on the nodes.
    Stored(ObjectRef),
    /// The reader fetches the page, and stores it if it gets a lease.
    Missing(Option<PageLease>),
    /// Another process is fetching it.
    Busy,
    /// The leader sends the bytes up to this offset itself.
    Relayed(u64),
}

/// Returns a stored page, and counts an access. Evicts it instead if it has little parity and none of
/// its nodes responds, because the origin is then the faster way.
fn find_stored(cache: &ReadThrough, record: &OriginRecord, index: u64) -> Option<ObjectRef> {
    let ObjectRef(page) = cache.objects.find(&record.page_key(index))?;
    let responds = |member| cache.shared.nodes.availability().responds(member);
    let is_dropped = page.code().parity() < cache.objects.settings().code.parity()
        && !page.residence.is_parked()
        && !page.members().into_iter().flatten().any(responds)
        && cache.shared.origins.is_expendable(&page)
        && (cache.objects.park(&page) || cache.objects.discard(&page, "evicted"));
    let current = || cache.objects.find(page.key());
    if is_dropped {
        current()
    } else {
        Some(ObjectRef(page))
    }
}

fn is_sequential(record: &OriginRecord) -> bool {
    !record.record.source().has_ranges() || record.fetches().is_in_one_pass()
}

/// Returns `Some` if the caller should fetch a page, with a lease if it should store it too.
fn claim(
    cache: &ReadThrough,
    record: &Arc<OriginRecord>,
    index: u64,
    intent: Intent,
) -> Option<Option<PageLease>> {
    match intent {
        Intent::Bypass => return Some(None),
        Intent::Peek => return None,
        Intent::ReadAhead | Intent::Speculate if is_throttled(cache, record) => return None,
        Intent::Read | Intent::ReadAhead | Intent::Speculate => {}
    }
    match PageLease::claim(cache, record, index) {
        Claim::Granted(lease) => Some(Some(lease)),
        Claim::Uncached if intent != Intent::Speculate => Some(None),
        Claim::Uncached | Claim::Busy => None,
    }
}

/// Returns whether readers should stop fetching ahead, because the origin has asked the cache for less.
fn is_throttled(cache: &ReadThrough, record: &OriginRecord) -> bool {
    let lane = Lane::Fetch(record.record.origin.unwrap_or(0));
    let leases = record.fetches().leased().len();
    cache.shared.transfers.is_overloaded(lane) && leases >= cache.shared.transfers.limit(lane)
}

/// The pages of one object, for one read in the leader's process.
pub(crate) struct OriginPages {
    pub(crate) cache: ReadThrough,

    pub(crate) record: Arc<OriginRecord>,
    /// True if the read should not use the nodes.
    pub(crate) bypass: bool,
    /// True once the read has started a pass. It must not start one for each evicted page.
    pub(crate) has_started_pass: AtomicBool,
}

impl OriginPages {
    fn find_now(&self, query: &PageQuery) -> Result<Page, PageError> {
        let cache = &self.cache;
        let record = &self.record;
        let index = query.index;
        let intent = match query.intent {
            Intent::Read | Intent::ReadAhead if self.bypass => Intent::Bypass,
            intent => intent,
        };
        let is_bypassed = self.bypass || intent == Intent::Bypass;
        let stored = cache.find_at(record, query.range.start);
        if let Some(page) = stored.filter(|_| !is_bypassed) {
            return Ok(self.stored(page, query));
        }
        if record.record.source() == PageSource::Readers {
            return Err(PageError::Unavailable("the page is not cached".into()));
        }
        if is_sequential(record) {
            return self.find_sequential(index, query.intent, is_bypassed);
        }
        Ok(match claim(cache, record, index, intent) {
            Some(lease) => Page::Missing(lease.map(|it| Box::new(it) as _)),
            None => Page::Busy,
        })
    }

    fn stored(&self, stored: StoredExtent, query: &PageQuery) -> Page {
        let ObjectRef(page) = stored.extent;
        let end = query.range.end.min(stored.range.end);
        let within = |offset: u64| stored.skip + (offset - stored.range.start);
        let range = within(query.range.start)..within(end);
        if !page.residence.is_parked() {
            let chunks = read_from_nodes(&self.cache.objects, page, range, query.intent);
            return Page::Stored(chunks, end);
        }
        // Reading a parked page may start its restore, so do it only for a reader that needs it.
        if matches!(query.intent, Intent::ReadAhead | Intent::Speculate) {
            return Page::Busy;
        }
        // The origin still has a page that the backing store cannot provide.
        let interrupted = |error: PageError| PageError::Interrupted(error.to_string());
        match self.cache.shared.parking.read_backup(&page, range) {
            Some(chunks) => Page::Stored(chunks.map_err(interrupted).boxed(), end),
            None => Page::Busy,
        }
    }

    fn find_sequential(
        &self,
        index: u64,
        intent: Intent,
        is_bypassed: bool,
    ) -> Result<Page, PageError> {
        let cache = &self.cache;
        let record = &self.record;
        if !matches!(intent, Intent::Read | Intent::Bypass) {
            return Ok(Page::Busy);
        }
        if !download::is_repeatable(record) {
            return Err(PageError::Changed);
        }
        let uncached = Ok(Page::Relayed(record.record.size));
        if is_bypassed {
            return uncached;
        }
        let fits = record.is_tracked && admission::fits(cache, record);
        {
            // Locked throughout, so that a page cannot be stored and released between the two checks.
            let mut fetches = record.fetches();
            if cache.objects.stored(&record.page_key(index)).is_some() {
                return Ok(Page::Busy);
            }
            match fetches.pass_outlook(index)? {
                PassOutlook::Coming => return Ok(Page::Busy),
                PassOutlook::Free if fits && !self.has_started_pass.swap(true, Relaxed) => {
                    fetches.begin_pass(false);
                }
                PassOutlook::Free | PassOutlook::Blocked => return uncached,
            }
        }
        let body = download::request(cache, record, None, intent);
        Pass::new(cache, record).start(body, record.record.pages());
        Ok(Page::Busy)
    }
}

impl Directory for OriginPages {
    fn record(&self) -> &Record {
        &self.record.record
    }

    fn find(&self, query: PageQuery) -> BoxFuture<'_, Result<Page, PageError>> {
        future::ready(self.find_now(&query)).boxed()
    }

    fn fetch(&self, range: Range<u64>, intent: Intent) -> Body {
        download::request(&self.cache, &self.record, Some(range), intent)
    }

    fn relay(&self, range: Range<u64>) -> Chunks {
        download::uncached(&self.cache, &self.record, range)
    }
}

impl ReadThrough {
    /// Returns the leader's record for a reader's. If it has none, the reader began under another
    /// leader or outlived a delete, and its read continues without being cached. Returns `None` if `record` is invalid.
    pub fn record_for_reader(&self, key: &[u8], record: &Record) -> Option<Arc<OriginRecord>> {
        let validator = record.validator.as_deref().unwrap_or_default();
        if !record.is_valid()
            || !record.source().is_external()
            || validator.len() > MAX_VALIDATOR_LEN
        {
            return None;
        }
        let known = self.shared.records.find(key, record.id);
        let untracked = || {
            // Readers share fetches by ID, and a client may name the ID of any other key's object.
            let id = self.objects.next_version();
            OriginRecord::untracked(
                Bytes::copy_from_slice(key),
                Record {
                    id,
                    ..record.clone()
                },
            )
        };
        let known = known.filter(|it| it.record == *record);
        Some(known.unwrap_or_else(|| Arc::new(untracked())))
    }

    /// Returns the written extent or else the page that has the byte at `offset`, and counts an access.
    pub fn find_at(&self, origin: &OriginRecord, offset: u64) -> Option<StoredExtent> {
        if let Some(slice) = origin.slices_from(offset).first()
            && slice.range.contains(&offset)
            && let Some(extent) = self.objects.find(slice.extent.key())
        {
            return Some(StoredExtent {
                range: slice.range.clone(),
                skip: slice.skip,
                extent,
            });
        }
        let index = origin.record.page_of(offset);
        Some(StoredExtent {
            range: origin.record.page(index),
            skip: 0,
            extent: find_stored(self, origin, index)?,
        })
    }

    /// Like [`Self::find_at`], but ignores a parked page.
    pub fn find_on_nodes(&self, origin: &OriginRecord, offset: u64) -> Option<StoredExtent> {
        self.find_at(origin, offset)
            .filter(|stored| !stored.extent.residence.is_parked())
    }

    /// Finds a page for another process. What that process cannot fetch, the leader relays.
    pub fn find_remote(
        &self,
        record: &Arc<OriginRecord>,
        index: u64,
        intent: Intent,
        can_fetch: bool,
    ) -> RemotePage {
        let layout = &record.record;
        let page_end = layout.page(index).end;
        let stored = find_stored(self, record, index);
        match stored.filter(|_| intent != Intent::Bypass) {
            Some(page) if page.residence.is_parked() => return RemotePage::Relayed(page_end),
            Some(page) => return RemotePage::Stored(page),
            None if intent == Intent::Peek => return RemotePage::Busy,
            // It is in written extents, and the reader is too old to ask for those.
            None if intent != Intent::Bypass
                && page_end > 0
                && self.shared.origins.has_range(record, &layout.page(index)) =>
            {
                return RemotePage::Relayed(page_end);
            }
            None if is_sequential(record) => return RemotePage::Relayed(layout.size),
            None => {}
        }
        if !can_fetch {
            let is_stored =
                |index: &u64| self.shared.origins.has_range(record, &layout.page(*index));
            let later = index + 1..layout.pages().min(index + MAX_RUN);
            let end = later.clone().find(is_stored).unwrap_or(later.end);
            return RemotePage::Relayed(layout.page(end).start);
        }
        // The leader fetches the first page with its lookup, and can serve it before it is stored.
        if index == 0 && record.fetches().is_buffered(0) {
            return RemotePage::Relayed(page_end);
        }
        match claim(self, record, index, intent) {
            Some(lease) => RemotePage::Missing(lease),
            None => RemotePage::Busy,
        }
    }
}
