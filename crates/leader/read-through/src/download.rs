//! Downloads an object from its start, and cuts it into pages as they arrive.
//!
//! The response to a lookup is such a *pass* over the first page. An origin without ranges, or
//! without a strong validator, needs one over the whole object. In the latter case every download
//! is compared with the hashes of the earlier ones, so that a reply never mixes two versions.

use std::{ops::Range, sync::Arc, time::Duration};

use bytes::Bytes;
use futures_util::{StreamExt, TryStreamExt, stream};
use infinicache_host::{clock, task};
use infinicache_objects::OriginRecord;
use infinicache_pages::{Blocks, Body, Chunks, Filling, Lease, PageError};
use infinicache_wire::pages::{Intent, PageSource, Record};
use tokio::time;
use twox_hash::XxHash3_64;

use crate::{
    admission,
    origin_source::{FetchError, OriginBody},
    page_lease::{Claim, PageLease},
    read_through::ReadThrough,
};

/// How long a first page that was not stored stays in memory for the readers that asked for it.
const HOLD_FIRST_PAGE: Duration = Duration::from_secs(1);

/// How long a response may wait for memory. It occupies one of the origin's connections, which the
/// fetches that hold the memory may be waiting for.
const MEMORY_WAIT: Duration = Duration::from_secs(1);

/// Counts the bytes and errors of a response, and converts its errors.
pub(crate) fn counted(cache: &ReadThrough, record: &Arc<OriginRecord>, body: OriginBody) -> Body {
    let cache = cache.without_locks();
    let record = record.clone();
    let count = move |piece: Result<Bytes, FetchError>| match piece {
        Ok(piece) => {
            cache.count_fetched(&record.key, piece.len() as u64);
            Ok(piece)
        }
        Err(FetchError::NoRanges) => {
            record.fetches().mark_sequential();
            Err(PageError::Interrupted("the origin ignores ranges".into()))
        }
        Err(FetchError::Page(error)) => {
            cache
                .shared
                .metrics
                .errors
                .inc_by((error != PageError::Changed).into());
            Err(error)
        }
    };
    body.map(count).boxed()
}

/// Requests a range of `record`, or all of it.
pub(crate) fn request(
    cache: &ReadThrough,
    record: &Arc<OriginRecord>,
    range: Option<Range<u64>>,
    intent: Intent,
) -> Body {
    let source = cache.shared.sources.of(&record.key);
    match source.filter(|(source, _)| Some(source.id()) == record.record.origin) {
        Some((source, name)) => counted(
            cache,
            record,
            source.read(name, &record.record, range, intent),
        ),
        // The policy has changed.
        None => stream::iter([Err(PageError::Changed)]).boxed(),
    }
}

/// Returns whether a new download can be shown to have the same bytes as the earlier ones.
pub(crate) fn is_repeatable(record: &OriginRecord) -> bool {
    record.record.source().has_ranges() || record.fetches().can_verify()
}

/// Returns the blocks of a response that starts at the first byte. Unless the origin vouches for
/// the version, a block is returned only if it equals the same block of earlier downloads.
pub(crate) fn verified(record: &Arc<OriginRecord>, body: Body) -> Blocks {
    if record.record.source() == PageSource::OriginRanges {
        return Blocks::new(body);
    }
    let next = async |(mut blocks, record, number): (Blocks, Arc<OriginRecord>, usize)| {
        let block = blocks.next(record.record.block_bytes() as usize).await?;
        if block.is_empty() {
            return Ok(None);
        }
        let hash = XxHash3_64::oneshot(&block);
        record.fetches().verify_block(number, hash)?;
        Ok(Some((block, (blocks, record, number + 1))))
    };
    Blocks::new(stream::try_unfold((Blocks::new(body), record.clone(), 0), next).boxed())
}

/// Downloads the object for one reader, and returns `range` of it without storing anything.
pub(crate) fn uncached(
    cache: &ReadThrough,
    record: &Arc<OriginRecord>,
    range: Range<u64>,
) -> Chunks {
    let blocks = verified(record, request(cache, record, None, Intent::Read));
    let (size, block) = (record.record.size, record.record.block_bytes());
    let (start, end) = (range.start, range.end);
    let next = move |(mut blocks, at): (Blocks, u64)| async move {
        if at >= end {
            return Ok(None);
        }
        skip(&mut blocks, at..start, block).await?;
        let at = at.max(start);
        let to = end.min((at + 1).next_multiple_of(block));
        let piece = blocks.exactly((to - at) as usize, to == size).await?;
        Ok(Some((vec![piece], (blocks, to))))
    };
    stream::try_unfold((blocks, 0), next).into_stream().boxed()
}

async fn skip(blocks: &mut Blocks, range: Range<u64>, block: u64) -> Result<(), PageError> {
    for at in range.clone().step_by(block as usize) {
        blocks
            .exactly(block.min(range.end - at) as usize, false)
            .await?;
    }
    Ok(())
}

/// A download that fills pages in order. The caller has [begun](infinicache_objects::Fetches::begin_pass) it.
pub(crate) struct Pass {
    cache: ReadThrough,
    record: Arc<OriginRecord>,
}

/// A page that a pass is about to receive.
struct Incoming {
    filling: Filling,
    lease: Option<Box<dyn Lease>>,
}

impl Pass {
    pub(crate) fn new(cache: &ReadThrough, record: &Arc<OriginRecord>) -> Self {
        Self {
            cache: cache.without_locks(),
            record: record.clone(),
        }
    }

    /// Fills the first `count` pages from `body` in the background, skipping the stored ones.
    pub(crate) fn start(self, body: Body, count: u64) {
        // Announced before the task starts, so that the first readers find it.
        let first = self.begin(0);
        task::spawn(async move {
            let mut blocks = verified(&self.record, body);
            if let Err(error) = self.run(&mut blocks, first, count).await {
                self.record.fetches().fail_pass(error);
            }
        });
    }

    /// Returns `None` if another fetch has provided the page or is doing so.
    fn begin(&self, index: u64) -> Option<Incoming> {
        let lease = match PageLease::claim(&self.cache, &self.record, index) {
            Claim::Granted(lease) => Some(Box::new(lease) as Box<dyn Lease>),
            Claim::Uncached => None,
            Claim::Busy => return None,
        };
        let filling = self.cache.shared.pages.begin(&self.record.record, index);
        Some(Incoming { filling, lease })
    }

    async fn run(
        &self,
        blocks: &mut Blocks,
        mut first: Option<Incoming>,
        count: u64,
    ) -> Result<(), PageError> {
        let record = &self.record.record;
        let fits = admission::fits(&self.cache, &self.record);
        for index in 0..count {
            let incoming = match index {
                0 => first.take(),
                _ => self.begin(index),
            };
            let next = Some(index + 1).filter(|next| *next < count);
            self.record.fetches().advance_pass(next);
            let Some(Incoming { mut filling, lease }) = incoming else {
                skip(blocks, record.page(index), record.block_bytes()).await?;
                continue;
            };
            if self.record.fetches().is_in_one_pass() {
                filling.reserve().await?;
            } else if let Some(reserved) = clock::within(MEMORY_WAIT, filling.reserve()).await {
                reserved?;
            } else {
                return Ok(());
            }
            let is_last = index + 1 == count;
            filling.receive(blocks, record.page(index), is_last).await?;
            let is_cached = fits && lease.is_some();
            task::spawn(async move {
                if !filling.finish(lease).await && index == 0 {
                    time::sleep(HOLD_FIRST_PAGE).await;
                }
            });
            // Otherwise the pass would run ahead of its readers, who then download for themselves.
            if !is_cached {
                break;
            }
        }
        Ok(())
    }

    /// Reads a response of unknown length to its end, and returns the record with the real size.
    /// `first` is its first block.
    pub(crate) async fn measure(
        self,
        first: Bytes,
        mut blocks: Blocks,
    ) -> Result<Arc<OriginRecord>, PageError> {
        let record = &self.record.record;
        let (mut next, mut size) = (Some(first), 0);
        for index in 0..record.pages() {
            let mut memory = self.cache.shared.pages.begin(record, index);
            memory.reserve().await?;
            let (mut page, end) = (Vec::new(), record.page(index).end);
            while size < end {
                let block = match next.take() {
                    Some(block) => block,
                    None => {
                        blocks
                            .next(record.block_bytes().min(end - size) as usize)
                            .await?
                    }
                };
                if block.is_empty() {
                    break;
                }
                size += block.len() as u64;
                page.push(block);
            }
            // Once a page has failed, the pool must not slow down the rest of the download.
            let is_failing = self.record.fetches().is_store_failing();
            if !page.is_empty()
                && !is_failing
                && let Claim::Granted(lease) = PageLease::claim(&self.cache, &self.record, index)
            {
                lease.store(page).await;
            }
            if blocks.is_finished().await? {
                let record = Record {
                    size,
                    ..record.clone()
                };
                let mut measured = OriginRecord::new(self.record.key.clone(), record, false);
                measured.take_state_of(&self.record);
                admission::reject_if_oversized(&self.cache, &measured);
                return Ok(self.cache.shared.records.add(measured));
            }
        }
        Err(PageError::Refused(
            "the origin's object is too large".into(),
        ))
    }
}

impl Drop for Pass {
    fn drop(&mut self) {
        self.record.fetches().end_pass();
    }
}
