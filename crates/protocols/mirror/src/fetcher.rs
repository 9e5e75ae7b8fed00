//! Downloads ranges of one file with one client's credentials.
//!
//! A file is named by its digest, so ranges need no validator and a broken transfer resumes
//! anywhere. If the upstream ignores ranges, one response is handed from each page to the next.

mod requests;

use std::{
    convert::Infallible,
    ops::Range,
    sync::{
        Arc,
        atomic::{AtomicBool, AtomicU64, Ordering::Relaxed},
    },
    time::{Duration, Instant},
};

use bytes::{Buf, Bytes};
use futures_util::{StreamExt, TryStreamExt, stream, stream::BoxStream};
use http::StatusCode;
use infinicache_host::{backoff::Backoff, hash::HashMap, task};
use infinicache_origin::{OriginError, Priority, WebResponse};
use infinicache_pages::{Body, PageError};
use infinicache_remote::Supplier;
use infinicache_web::link::DownloadLink;
use infinicache_wire::pages::Intent;
use parking_lot::Mutex;
use quick_cache::sync::Cache;
use tokio::time;
use url::Url;

pub(crate) use self::requests::{Location, SHORT_BYTES, refuses_range};
use self::requests::{Requests, Waiting};
use crate::{credentials::Identity, response::MetadataResponse, upstream::Upstream};

const BACKOFF: Backoff = Backoff::new(Duration::from_millis(100), Duration::from_secs(1));

/// How often a response may break without having delivered a new byte.
const MAX_BREAKS: u32 = 4;

/// How many responses wait for the next page of their file, and for how long.
const MAX_PAUSED: usize = 256;
const PAUSE_TIME: Duration = Duration::from_secs(20);

/// The number of files whose downloads are counted.
const MAX_COUNTED: usize = 4096;

/// The number of links that are kept. That is four for each of 1,024 ranks that read through one process.
const MAX_LINKS: usize = 4096;

/// The readers that share a link.
#[derive(Clone, PartialEq, Eq, Hash)]
struct LinkKey {
    /// The key of the file, which includes its repository.
    file: String,
    /// A link works without credentials, so it serves only those that have obtained it.
    identity: Identity,
    /// When the upstream gave its permission. A link is not used beyond that one, whose response may have the next.
    granted_ms: u64,
}

/// A response, and the part of it that has not been used.
struct Cursor {
    response: WebResponse,
    /// The offset in the file of the first byte of `rest`.
    at: u64,
    rest: Bytes,
}

/// The unfinished responses of an upstream that ignores ranges, by the key of their file.
#[derive(Default)]
struct PausedResponses {
    cursors: Mutex<HashMap<String, (u64, Cursor)>>,
    count: AtomicU64,
}

impl PausedResponses {
    fn put(self: &Arc<Self>, key: &str, cursor: Cursor) {
        let (number, mut cursors) = (self.count.fetch_add(1, Relaxed), self.cursors.lock());
        if cursors.len() >= MAX_PAUSED {
            return;
        }
        cursors.insert(key.to_owned(), (number, cursor));
        drop(cursors);
        let (paused, key) = (self.clone(), key.to_owned());
        task::spawn(async move {
            time::sleep(PAUSE_TIME).await;
            paused.take(&key, |it| it.0 == number);
        });
    }

    fn take(&self, key: &str, is_wanted: impl Fn(&(u64, Cursor)) -> bool) -> Option<Cursor> {
        let mut cursors = self.cursors.lock();
        cursors.get(key).filter(|it| is_wanted(it))?;
        cursors.remove(key).map(|it| it.1)
    }
}

/// What the downloads from one upstream share.
pub(crate) struct Downloads {
    paused: Arc<PausedResponses>,
    expects_link: Arc<AtomicBool>,
    links: Cache<LinkKey, Arc<DownloadLink<Url>>>,
    waiting: Cache<String, Arc<Waiting>>,
}

impl Default for Downloads {
    fn default() -> Self {
        Self {
            paused: Arc::default(),
            expects_link: Arc::default(),
            links: Cache::new(MAX_LINKS),
            waiting: Cache::new(MAX_COUNTED),
        }
    }
}

impl Downloads {
    /// Returns the link that the readers of `file` share, if they have the same credentials and permission.
    fn link(
        &self,
        file: &str,
        location: &Location,
        metadata: &MetadataResponse,
    ) -> Arc<DownloadLink<Url>> {
        let key = LinkKey {
            file: file.to_owned(),
            identity: location.caller.identity(),
            granted_ms: metadata.at_ms,
        };
        let create = || {
            let known = metadata.link.as_ref().and_then(|link| link.parse().ok());
            Ok::<_, Infallible>(Arc::new(DownloadLink::new(
                known,
                self.expects_link.clone(),
            )))
        };
        let Ok(link) = self.links.get_or_insert_with(&key, create);
        link
    }
}

/// One client's way to the bytes of a file.
pub(crate) struct Fetcher {
    requests: Requests,
    paused: Arc<PausedResponses>,
    waiting: Arc<Waiting>,
    key: String,
    last_error: Mutex<Option<OriginError>>,
}

impl Fetcher {
    pub(crate) fn new(
        upstream: Arc<Upstream>,
        downloads: &Downloads,
        key: String,
        location: Location,
        metadata: &MetadataResponse,
    ) -> Arc<Self> {
        let link = downloads.link(&key, &location, metadata);
        let create = || Ok::<_, ()>(Arc::default());
        let waiting = downloads.waiting.get_or_insert_with(&key, create);
        Arc::new(Self {
            waiting: waiting.unwrap_or_default(),
            requests: Requests::new(upstream, location, link),
            paused: downloads.paused.clone(),
            key,
            last_error: Mutex::default(),
        })
    }

    /// Returns when the upstream last sent something useful, or else when the file was opened.
    pub(crate) fn last_progress(&self) -> Instant {
        self.requests.last_progress()
    }

    /// Returns whether this process is waiting for the upstream to begin a download of the file.
    pub(crate) fn awaits_upstream(&self) -> bool {
        self.waiting.is_any()
    }

    /// Returns the error with which a download last ended.
    pub(crate) fn last_error(&self) -> Option<OriginError> {
        self.last_error.lock().clone()
    }

    /// Returns exactly the bytes of `range`, which lies within the file.
    pub(crate) fn download(
        self: Arc<Self>,
        range: Range<u64>,
        priority: Priority,
    ) -> BoxStream<'static, Result<Bytes, OriginError>> {
        let transfer = Box::new(Transfer {
            fetcher: self,
            range,
            priority,
            cursor: None,
        });
        let next = |mut transfer: Box<Transfer>| async move {
            let piece = transfer.next().await.inspect_err(|error| {
                transfer
                    .fetcher
                    .requests
                    .upstream
                    .log(&error.clone().into());
                *transfer.fetcher.last_error.lock() = Some(error.clone());
            })?;
            Ok(piece.map(|it| (it, transfer)))
        };
        stream::try_unfold(transfer, next).boxed()
    }
}

impl Supplier for Fetcher {
    fn open(self: Arc<Self>, range: Range<u64>, intent: Intent) -> Body {
        let priority = match intent {
            Intent::ReadAhead | Intent::Speculate => Priority::ReadAhead,
            Intent::Read | Intent::Peek | Intent::Bypass => Priority::Demand,
        };
        let failed = |error: OriginError| PageError::Unavailable(error.to_string());
        self.download(range, priority).map_err(failed).boxed()
    }

    fn has_ranges(&self) -> bool {
        self.requests.upstream.has_ranges.load(Relaxed)
    }
}

/// The download of one range, across any number of responses.
struct Transfer {
    fetcher: Arc<Fetcher>,
    /// The bytes that are left.
    range: Range<u64>,
    priority: Priority,
    cursor: Option<Cursor>,
}

impl Transfer {
    async fn next(&mut self) -> Result<Option<Bytes>, OriginError> {
        let mut backoff = BACKOFF;
        while !self.range.is_empty() {
            let (fetcher, start) = (&self.fetcher, self.range.start);
            let paused = || fetcher.paused.take(&fetcher.key, |it| it.1.at <= start);
            let mut _waiting = None;
            let cursor = match self.cursor.take().or_else(paused) {
                Some(cursor) => Some(cursor),
                None => {
                    let counter = fetcher
                        .waiting
                        .counter(&self.range, fetcher.requests.location.size);
                    let opening =
                        fetcher
                            .requests
                            .open(&self.range, self.priority, counter.clone());
                    let rest = Bytes::new();
                    let opened = Box::pin(opening).await?;
                    _waiting = counter.upgrade();
                    opened.map(|(response, at)| Cursor { response, at, rest })
                }
            };
            let result = match cursor {
                Some(cursor) => self.read(cursor).await,
                None => Err(OriginError::Unavailable(
                    "the download host refuses its link".into(),
                )),
            };
            match result {
                Err(OriginError::Unavailable(_)) if backoff.failures() < MAX_BREAKS => {
                    backoff.sleep().await;
                }
                result => return result.map(Some),
            }
        }
        Ok(None)
    }

    /// Returns the next wanted bytes of a response.
    async fn read(&mut self, mut cursor: Cursor) -> Result<Bytes, OriginError> {
        loop {
            let skipped = (self.range.start - cursor.at).min(cursor.rest.len() as u64);
            cursor.rest.advance(skipped as usize);
            cursor.at += skipped;
            if !cursor.rest.is_empty() {
                break;
            }
            let ended = || OriginError::Unavailable("the response ended early".into());
            cursor.rest = cursor.response.next().await?.ok_or_else(ended)?;
            self.fetcher.requests.record_bytes();
        }
        let length = (self.range.end - self.range.start).min(cursor.rest.len() as u64);
        let (piece, fetcher) = (cursor.rest.split_to(length as usize), &self.fetcher);
        cursor.at += length;
        self.range.start += length;
        let size = fetcher.requests.location.size;
        if !self.range.is_empty() {
            self.cursor = Some(cursor);
        } else if cursor.response.status() == StatusCode::OK && cursor.at < size {
            fetcher.paused.put(&fetcher.key, cursor);
        } else {
            cursor.response.finish().await;
        }
        Ok(piece)
    }
}
