//! Reads a range of an object, one page after another.
//!
//! While pages are missing, a reader fetches a window of them concurrently. While they are stored,
//! it only starts on the next extent early. An extent need not end where a page does.

use std::{
    collections::BTreeMap,
    ops::Range,
    sync::Arc,
    time::{Duration, Instant},
};

use bytes::Bytes;
use futures_util::{StreamExt, TryStreamExt, stream};
use infinicache_host::{backoff::Backoff, clock, task};
use infinicache_wire::pages::{Intent, Record};
use tokio::task::JoinHandle;

use crate::{
    directory::{Chunks, Directory, Page, PageError, PageQuery},
    fetches::{Pages, WINDOW},
    finder::{Finder, Segment, Supply},
    flight::End,
};

/// The maximum number of pages that are fetched beyond a request that continues earlier ones.
const MAX_BEYOND: u64 = 8;

/// The next extent is started this many bytes before the end of the current one. That is about
/// when the current one has requested its last stripe.
const EARLY_BYTES: u64 = 4 << 20;

/// The delay between questions about a page that another process is fetching. Polling keeps the
/// connections to the leader free for that fetch.
const POLL: Backoff = Backoff::new(Duration::from_millis(2), Duration::from_millis(50));

/// The delay before retrying after the leader or the nodes have failed.
const RETRY: Backoff = Backoff::new(Duration::from_millis(20), Duration::from_millis(500));

/// The number of consecutive failures after which a reader stops asking the nodes for a page.
const BYPASS_AFTER: u32 = 3;

impl Pages {
    /// Returns the bytes of `range`, which is clamped to the object's size. They all belong to the
    /// version that `directory` describes. Nothing happens until the stream is polled.
    pub fn read(&self, directory: Arc<dyn Directory>, range: Range<u64>) -> Chunks {
        let record = directory.record();
        let end = range.end.min(record.size);
        let range = range.start.min(end)..end;
        let is_part = !range.is_empty() && range.end - range.start < record.size;
        let run = is_part.then(|| self.runs().extend(record.id, &range));
        let reader = Reader {
            beyond: (run.unwrap_or(0) / record.page_bytes / 2).min(MAX_BEYOND),
            finder: Finder {
                pages: self.clone(),
                directory,
            },
            began: (clock::now(), range.start),
            range,
            current: None,
            ahead: BTreeMap::new(),
            early: None,
            probed: 0,
            peeked: 0,
            window: WINDOW,
            retry: RETRY,
            failing_since: None,
        };
        let next = async |mut reader: Reader| Ok(reader.next().await?.map(|it| (it, reader)));
        stream::try_unfold(reader, next).boxed()
    }
}

/// Returns the window of a reader that has read `pages` in `elapsed`: what it reads in half a
/// second. It also grows with the distance, in case the origin limits each connection.
fn slow_start(pages: u64, elapsed: Duration) -> u64 {
    1 + pages / 4 + pages * 500 / (elapsed.as_millis() as u64).max(1)
}

struct Reader {
    finder: Finder,
    /// The bytes that are left to read.
    range: Range<u64>,
    /// The time and the offset at which the read began.
    began: (Instant, u64),
    /// The number of pages to fetch beyond the range.
    beyond: u64,
    current: Option<Segment>,
    /// The read-ahead by page number. Its tasks are short, and are not aborted.
    ahead: BTreeMap<u64, JoinHandle<Option<Segment>>>,
    /// The read of the next stored extent, and the offset at which it starts.
    early: Option<(u64, JoinHandle<Option<Segment>>)>,
    /// The first page that has not been considered for fetching ahead.
    probed: u64,
    /// The first page that [`Self::ask_for_help`] has not named.
    peeked: u64,
    window: u64,
    /// The backoff for the failures since the last progress, and the time of the first.
    retry: Backoff,
    failing_since: Option<Instant>,
}

impl Reader {
    async fn next(&mut self) -> Result<Option<Vec<Bytes>>, PageError> {
        while !self.range.is_empty() {
            match self.advance().await {
                Ok(None) => {}
                Ok(Some(pieces)) => {
                    self.retry.reset();
                    self.failing_since = None;
                    return Ok(Some(pieces));
                }
                Err(error @ PageError::Interrupted(_)) => {
                    let since = *self.failing_since.get_or_insert_with(clock::now);
                    if clock::now() - since >= self.finder.directory.timeout() {
                        return Err(error);
                    }
                    self.retry.sleep().await;
                }
                Err(error) => return Err(error),
            }
        }
        Ok(None)
    }

    /// Reads from the current segment. Returns `None` if the page has to be found again.
    async fn advance(&mut self) -> Result<Option<Vec<Bytes>>, PageError> {
        let mut segment = match self.current.take() {
            Some(segment) => segment,
            None => self.open().await?,
        };
        let pieces = match &mut segment.supply {
            Supply::Memory(flight) => match flight.read(self.range.start..segment.end).await {
                Ok(pieces) => pieces,
                Err(End::Failed(error)) => return Err(error),
                Err(End::Released) => return Ok(None),
            },
            Supply::Borrowed(flight, memory) => {
                // Only the leader decides what a failure of its fetch means, so ask it again.
                let Ok(pieces) = flight.read(self.range.start..segment.end).await else {
                    return Ok(None);
                };
                let hold = |piece: Bytes| memory.split(piece.len()).hold(piece);
                pieces.into_iter().map(hold).collect()
            }
            Supply::Stored(chunks) | Supply::Relayed(chunks) => {
                let ended = || PageError::Interrupted("a page ended early".into());
                chunks.try_next().await?.ok_or_else(ended)?
            }
        };
        self.range.start += pieces.iter().map(|it| it.len() as u64).sum::<u64>();
        let is_ending = segment.end.saturating_sub(self.range.start) <= EARLY_BYTES;
        if is_ending && matches!(segment.supply, Supply::Stored(_)) {
            self.start_early(segment.end);
        }
        self.current = (self.range.start < segment.end).then_some(segment);
        Ok(Some(pieces))
    }

    /// Finds the page at the current position, and starts reading ahead.
    async fn open(&mut self) -> Result<Segment, PageError> {
        let index = self.record().page_of(self.range.start);
        self.ahead = self.ahead.split_off(&index);
        let position = self.range.start;
        let mut found = match self.early.take_if(|it| it.0 <= position) {
            Some((start, task)) if start == position => task.await.ok().flatten(),
            _ => None,
        };
        if let Some(task) = self.ahead.remove(&index)
            && found.is_none()
        {
            found = task.await.ok().flatten();
        }
        let mut is_cold = false;
        if let Some(Supply::Memory(flight)) = found.as_ref().map(|it| &it.supply) {
            is_cold = true;
            match flight.ended() {
                // It was fetched too early for this reader, and may have to be fetched again.
                Some(End::Released) => self.window = self.window.div_ceil(2),
                Some(_) => {}
                None => self.window = WINDOW.min(self.window + 1),
            }
            if flight.ended().is_some() {
                found = None;
            }
        }
        let intent = match self.retry.failures() {
            ..BYPASS_AFTER => Intent::Read,
            _ => Intent::Bypass,
        };
        let mut backoff = POLL;
        let segment = loop {
            if found.is_none() {
                let query = self.query(index, intent);
                found = self.finder.find(query, self.range.end, None).await?;
            }
            if let Some(segment) = found {
                break segment;
            }
            is_cold = true;
            self.fetch_ahead(index + 1);
            backoff.sleep().await;
        };
        let next = self.record().page_of(segment.end - 1) + 1;
        let is_stored = matches!(segment.supply, Supply::Stored(_));
        if is_cold || !is_stored || self.beyond > 0 {
            self.fetch_ahead(next);
        }
        Ok(segment)
    }

    /// Starts fetching the missing pages of the window that begins at `first`, while memory lasts.
    fn fetch_ahead(&mut self, first: u64) {
        if !self.finder.directory.can_fetch() {
            return;
        }
        let record = self.record();
        let (origin, in_range) = (record.origin, record.page_of(self.range.end - 1) + 1);
        let end = record.pages().min(in_range + self.beyond);
        for index in first.max(self.probed)..end.min(first + self.window()) {
            let intent = if index < in_range {
                Intent::ReadAhead
            } else {
                Intent::Speculate
            };
            if !self.ahead.contains_key(&index) && !self.finder.directory.is_cached(index) {
                let (query, finder) = (self.query(index, intent), self.finder.clone());
                let page = self.record().page(index);
                let memory = finder.pages.memory();
                let Some(share) = memory.take_spare(origin.unwrap_or(0), page.end - page.start)
                else {
                    if self.ahead.is_empty() && (self.peeked..in_range).contains(&index) {
                        self.ask_for_help(index);
                    }
                    return;
                };
                let task = task::spawn(async move {
                    let end = query.range.end;
                    let found = finder.find(query, end, Some(share)).await.ok()?;
                    found.filter(|it| matches!(it.supply, Supply::Memory(_)))
                });
                if index < in_range {
                    self.ahead.insert(index, task);
                }
            }
            self.probed = index + 1;
        }
    }

    /// Peeks at a page that there is no memory to fetch ahead. If it is missing, the leader has the rest of a long
    /// read streamed to the nodes, a round trip before this reader would ask for it.
    fn ask_for_help(&mut self, index: u64) {
        self.peeked = index + 1;
        let query = self.query(index, Intent::Peek);
        let directory = self.finder.directory.clone();
        task::spawn(async move { drop(directory.find(query).await) });
    }

    /// Returns the number of pages to fetch ahead.
    fn window(&self) -> u64 {
        if !self.finder.directory.starts_slowly() {
            return self.window;
        }
        let pages = (self.range.start - self.began.1) / self.record().page_bytes;
        let earned = slow_start(pages, clock::now() - self.began.0);
        self.window.min(earned.max(self.beyond))
    }

    /// Reads the first bytes at `start` if they are stored, so that the nodes never fall idle.
    fn start_early(&mut self, start: u64) {
        let budget = self.finder.pages.budget();
        let index = self.record().page_of(start);
        if start >= self.range.end
            || budget.used() >= budget.capacity() / 4
            || self.early.is_some()
            || self.ahead.contains_key(&index)
        {
            return;
        }
        let mut query = self.query(index, Intent::Peek);
        query.range.start = start;
        let finder = self.finder.clone();
        let task = task::spawn(async move {
            let Ok(Page::Stored(mut chunks, end)) = finder.directory.find(query).await else {
                return None;
            };
            let first = chunks.next().await?;
            let supply = Supply::Stored(stream::iter([first]).chain(chunks).boxed());
            Some(Segment { supply, end })
        });
        self.early = Some((start, task));
    }

    fn query(&self, index: u64, intent: Intent) -> PageQuery {
        let page = self.record().page(index);
        let range = match intent {
            Intent::Speculate => page,
            _ => page.start.max(self.range.start)..page.end.min(self.range.end),
        };
        PageQuery {
            index,
            range,
            intent,
        }
    }

    fn record(&self) -> &Record {
        self.finder.directory.record()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn slow_start_widens_with_speed_and_with_distance() {
        let window = |pages, millis| slow_start(pages, Duration::from_millis(millis));
        assert_eq!([window(0, 0), window(3, 2_000)], [1, 1]);
        assert!(window(3, 100) >= WINDOW && window(60, 600_000) >= WINDOW);
    }
}
