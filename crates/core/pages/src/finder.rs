//! Finds the place from which a reader gets a page, and has it fetched if it is missing.

use std::{future, sync::Arc, time::Duration};

use futures_util::future::BoxFuture;
use infinicache_engine::Reservation;
use infinicache_host::clock;
use infinicache_wire::pages::Intent;
use tokio::time;

use crate::{
    directory::{Chunks, Directory, Page, PageError, PageQuery},
    fetches::{Pages, WINDOW},
    flight::Flight,
    memory::Share,
};

/// The size up to which a first page always waits for memory. With the default budget, 63 of these are fetched
/// concurrently, which is the concurrency that an origin starts with.
const SMALL_PAGE_BYTES: u64 = 1 << 20;

/// The range of the delays between questions about a page that the cache is fetching. The first also lets the end
/// of the page's lease arrive. With the last, 1,000 waiting readers ask as often in a second.
const MIN_PAUSE: Duration = Duration::from_millis(10);
const MAX_PAUSE: Duration = Duration::from_secs(1);

/// The place from which a reader gets its next bytes.
pub(crate) enum Supply {
    Memory(Arc<Flight>),
    /// A flight of the leader in this process, and the memory for the bytes that are left.
    Borrowed(Arc<Flight>, Reservation),
    Stored(Chunks),
    Relayed(Chunks),
}

/// A supply, and the offset at which it ends.
pub(crate) struct Segment {
    pub(crate) supply: Supply,
    pub(crate) end: u64,
}

/// The part of a reader that its read-ahead tasks share.
#[derive(Clone)]
pub(crate) struct Finder {
    pub(crate) pages: Pages,
    pub(crate) directory: Arc<dyn Directory>,
}

impl Finder {
    /// Returns the supply of a page, or `None` if it is busy. Starts its fetch if it is missing.
    /// Relayed bytes may extend to `limit`.
    pub(crate) async fn find(
        &self,
        query: PageQuery,
        limit: u64,
        mut share: Option<Share>,
    ) -> Result<Option<Segment>, PageError> {
        let Self { pages, directory } = self;
        let (index, range) = (query.index, query.range.clone());
        let mut end = range.end;
        let supply = match pages.join(directory.record(), index, &range) {
            Some(flight) => Supply::Memory(flight),
            None => match self.find_with_memory(&query, limit, &mut share).await? {
                Page::Stored(chunks, until) => {
                    end = until;
                    Supply::Stored(chunks)
                }
                Page::Missing(lease) => {
                    Supply::Memory(pages.fetch(directory.clone(), query, lease, share))
                }
                Page::Busy => return Ok(None),
                Page::Relayed(until) => {
                    end = until.min(limit).max(end);
                    let rest = range.start..end;
                    if query.intent == Intent::Read
                        && let Some((flight, memory)) = pages.borrow(directory.record(), &rest)
                    {
                        Supply::Borrowed(flight, memory)
                    } else {
                        Supply::Relayed(directory.relay(rest))
                    }
                }
            },
        };
        Ok(Some(Segment { supply, end }))
    }

    /// Asks the directory for a page. If an object's first page is missing and there is no memory for it, this has
    /// the cache fetch the start of the object. Otherwise the reads of many files would take turns in that memory.
    async fn find_with_memory(
        &self,
        query: &PageQuery,
        limit: u64,
        share: &mut Option<Share>,
    ) -> Result<Page, PageError> {
        let Self { pages, directory } = self;
        let page = directory.find(query.clone()).await?;
        let record = directory.record();
        let length = record.page(0).end;
        let may_get_help = matches!(page, Page::Missing(Some(_)))
            && query.index == 0
            && query.intent == Intent::Read
            && length > SMALL_PAGE_BYTES;
        let end = limit.min(WINDOW * record.page_bytes);
        let Some(prefetch) = may_get_help.then(|| directory.prefetch(0..end)).flatten() else {
            return Ok(page);
        };
        let origin = record.origin.unwrap_or(0);
        *share = pages.memory().take_now(origin, length);
        if share.is_some() {
            return Ok(page);
        }
        // This ends the lease.
        drop(page);
        *share = tokio::select! {
            biased;
            taken = pages.memory().take(origin, length) => Some(taken),
            () = Box::pin(self.until_prefetched(query, prefetch)) => None,
        };
        directory.find(query.clone()).await
    }

    /// Sends the `prefetch` of the first pages, and waits for the page of `query`. Never completes if the
    /// cache does not fetch it.
    async fn until_prefetched(&self, query: &PageQuery, prefetch: BoxFuture<'_, bool>) {
        let directory = &self.directory;
        let began = clock::now();
        time::sleep(MIN_PAUSE).await;
        if !prefetch.await {
            return future::pending().await;
        }
        let peek = PageQuery {
            intent: Intent::Peek,
            ..query.clone()
        };
        loop {
            time::sleep(((clock::now() - began) / 4).clamp(MIN_PAUSE, MAX_PAUSE)).await;
            if let Ok(Page::Stored(..)) = directory.find(peek.clone()).await {
                return;
            }
        }
    }
}
