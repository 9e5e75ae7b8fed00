//! Reads a range of a file from the cache, or from the upstream while the cache fails.

use std::{
    ops::Range,
    sync::{Arc, atomic::Ordering::Relaxed},
    time::{Duration, Instant},
};

use bytes::Bytes;
use futures_util::{StreamExt, TryStreamExt, stream::BoxStream};
use infinicache_host::clock;
use infinicache_origin::{OriginError, Priority};
use infinicache_pages::{Chunks, PageError};
use infinicache_remote::{SourceCounter, SuppliedObject};
use tokio::time;
use tracing::debug;

use crate::{error::MirrorError, fetcher::SHORT_BYTES, file::File, storage::Need};

/// How many bytes are streamed from the upstream before the cache is tried again.
const BYPASS_BYTES: u64 = 64 << 20;

/// How long a read alternates between a failing cache and a failing upstream.
const FAILURE_TIMEOUT: Duration = Duration::from_secs(20);
const RETRY_DELAY: Duration = Duration::from_millis(250);

/// How long a read waits for the end of a rate limit while its client can still be told to wait,
/// and afterwards. A hub's limits last for five minutes.
const SHORT_PAUSE: Duration = Duration::from_millis(2500);
const LONG_PAUSE: Duration = Duration::from_secs(330);

/// How often a read that waits for a rate limit looks for pages that other clients have fetched.
const PAUSE_POLL: Duration = Duration::from_secs(1);

/// Where bytes came from.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Supply {
    /// Pages that are known to match the digest.
    Sealed,
    /// Pages that are stored or being stored.
    Pages,
    /// The upstream, without passing the cache.
    Upstream,
}

enum Stage {
    /// The cache is next. With `false`, its seals are not used.
    Find(Need, bool),
    Cache(Supply, Chunks),
    Upstream(BoxStream<'static, Result<Bytes, OriginError>>),
}

/// The bytes of a range, whether they match the file's digest or not.
pub(crate) struct Source {
    file: Arc<File>,
    /// The bytes that are left.
    pub(crate) range: Range<u64>,
    stage: Stage,
    /// The repository's own pages, once they have been read without a seal.
    pub(crate) object: Option<SuppliedObject>,
    /// Whether all of the file was cached when the read began.
    pub(crate) is_hit: Option<bool>,
    /// True if other clients wait for this read, so that it must not wait long for a rate limit.
    pub(crate) is_shared: bool,
    pub(crate) sources: SourceCounter,
    needs_first_byte: bool,
    failing_since: Option<Instant>,
}

impl Source {
    pub(crate) fn new(file: Arc<File>, range: Range<u64>) -> Self {
        Self {
            file,
            range,
            stage: Stage::Find(Need::Optional, true),
            object: None,
            is_hit: None,
            is_shared: false,
            sources: SourceCounter::default(),
            needs_first_byte: true,
            failing_since: None,
        }
    }

    /// Returns the next bytes, or `None` at the end.
    pub(crate) async fn next(&mut self) -> Result<Option<(Supply, Vec<Bytes>)>, MirrorError> {
        while !self.range.is_empty() {
            if let Some((supply, pieces)) = self.advance().await? {
                self.range.start += pieces.iter().map(|it| it.len() as u64).sum::<u64>();
                (self.needs_first_byte, self.failing_since) = (false, None);
                return Ok(Some((supply, pieces)));
            }
        }
        Ok(None)
    }

    /// Returns `None` after moving to another stage.
    async fn advance(&mut self) -> Result<Option<(Supply, Vec<Bytes>)>, MirrorError> {
        self.stage = match &mut self.stage {
            &mut Stage::Find(need, uses_seals) => {
                let stage = Box::pin(self.find(need, uses_seals)).await;
                // Before anything is fetched, or wrong pages would be stored with nobody to check them.
                let is_sealed = matches!(stage, Stage::Cache(Supply::Sealed, _));
                if self.needs_first_byte && self.range.start > 0 && !is_sealed {
                    Box::pin(self.file.check_not_rejected(true)).await?;
                }
                stage
            }
            Stage::Cache(supply, chunks) => {
                // Another process may need long for the page. A few bytes that are fetched
                // separately keep the client waiting, unless the upstream is slow to send any.
                let read = if self.needs_first_byte && *supply == Supply::Pages {
                    let timeout = self.file.files.storage.timeout();
                    let mut read = clock::within(timeout, chunks.next()).await;
                    let mut may_come = true;
                    while read.is_none() && may_come {
                        // Before the wait, because the first bytes take a moment to reach their readers.
                        may_come = self.file.fetcher.awaits_upstream();
                        read = clock::within(RETRY_DELAY, chunks.next()).await;
                    }
                    read
                } else {
                    Some(chunks.next().await)
                };
                if !matches!(read, Some(Some(Ok(_)))) {
                    self.file.forget_sealed();
                }
                match read {
                    Some(Some(Ok(pieces))) => return Ok(Some((*supply, pieces))),
                    Some(Some(Err(PageError::Refused(reason)))) => {
                        let error = self.file.fetcher.last_error();
                        let Some(OriginError::Throttled(wait)) = error else {
                            return Err(error
                                .unwrap_or(OriginError::Unavailable(reason.to_string()))
                                .into());
                        };
                        self.pause(wait).await?;
                        Stage::Find(Need::Optional, true)
                    }
                    // A sealed page has been evicted.
                    Some(Some(Err(PageError::Changed))) if *supply == Supply::Sealed => {
                        self.is_hit.take_if(|_| self.needs_first_byte);
                        Stage::Find(Need::Optional, false)
                    }
                    Some(end) => {
                        debug!(error = ?end.and_then(Result::err), "cannot read a mirrored file from the cache");
                        self.bypass(BYPASS_BYTES)
                    }
                    None => {
                        self.needs_first_byte = false;
                        self.bypass(SHORT_BYTES)
                    }
                }
            }
            Stage::Upstream(pieces) => match pieces.try_next().await {
                Ok(Some(piece)) => {
                    self.file.count_bypassed(piece.len() as u64);
                    return Ok(Some((Supply::Upstream, vec![piece])));
                }
                Ok(None) => Stage::Find(Need::Optional, true),
                // After the first failure, the cache gets another chance immediately.
                Err(OriginError::Throttled(wait)) => {
                    match self.failing_since {
                        Some(_) => self.pause(wait).await?,
                        None => self.failing_since = Some(clock::now()),
                    }
                    Stage::Find(Need::Required, true)
                }
                Err(error) => {
                    let since = *self.failing_since.get_or_insert_with(clock::now);
                    let has_cache = self.file.files.storage.pages().is_some();
                    if !has_cache
                        || !error.is_transient()
                        || clock::now() - since >= FAILURE_TIMEOUT
                    {
                        return Err(error.into());
                    }
                    time::sleep(RETRY_DELAY).await;
                    Stage::Find(Need::Required, true)
                }
            },
        };
        Ok(None)
    }

    /// Sleeps for a part of a rate limit that lasts for `wait`, or fails if that is too long.
    async fn pause(&mut self, wait: Duration) -> Result<(), OriginError> {
        let since = *self.failing_since.get_or_insert_with(clock::now);
        let limit = if self.file.has_begun.load(Relaxed) && !self.is_shared {
            LONG_PAUSE
        } else {
            SHORT_PAUSE
        };
        if clock::now() + wait > since + limit {
            return Err(OriginError::Throttled(wait));
        }
        time::sleep(wait.clamp(RETRY_DELAY, PAUSE_POLL)).await;
        Ok(())
    }

    async fn find(&mut self, need: Need, uses_seals: bool) -> Stage {
        let (file, range) = (self.file.clone(), self.range.clone());
        let Some(pages) = file.files.storage.pages() else {
            return self.bypass(u64::MAX);
        };
        let found = if uses_seals && file.digest.is_some() {
            file.find_recent(need).await
        } else {
            file.declare(need).await.map(|it| (it, false))
        };
        let is_complete = found.as_ref().is_ok_and(|it| it.0.state().newest.is_some());
        self.is_hit.get_or_insert(is_complete);
        match found {
            Ok((object, true)) => {
                let chunks = object.counting(&self.sources).read_stored(range);
                Stage::Cache(Supply::Sealed, chunks)
            }
            Ok((object, false)) => {
                let counting = object.counting(&self.sources);
                let chunks = counting.read(pages, range, file.fetcher.clone());
                self.object = Some(object);
                Stage::Cache(Supply::Pages, chunks)
            }
            Err(_) => self.bypass(BYPASS_BYTES),
        }
    }

    fn bypass(&self, limit: u64) -> Stage {
        let Range { start, end } = self.range;
        let range = start..end.min(start.saturating_add(limit));
        Stage::Upstream(self.file.fetcher.clone().download(range, Priority::Demand))
    }
}
