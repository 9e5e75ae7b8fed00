//! Downloads ranges of one file with one client's credentials.
//!
//! A file is named by its digest, so ranges need no validator and a broken transfer resumes
//! anywhere. If the upstream ignores ranges, one response is handed from each page to the next.

use std::{
    ops::Range,
    sync::{
        Arc,
        atomic::{AtomicBool, AtomicU64, Ordering::Relaxed},
    },
    time::Duration,
};

use bytes::{Buf, Bytes};
use futures_util::{StreamExt, TryStreamExt, stream, stream::BoxStream};
use http::{HeaderMap, HeaderValue, Method, StatusCode, header::RANGE};
use infinicache_host::{backoff::Backoff, hash::HashMap, task};
use infinicache_origin::{OriginError, Priority, WebRequest, WebResponse};
use infinicache_pages::{Body, PageError};
use infinicache_remote::Supplier;
use infinicache_wire::pages::Intent;
use parking_lot::Mutex;
use tokio::time;

use crate::{credentials::Caller, options::MirrorKind, upstream::Upstream};

const BACKOFF: Backoff = Backoff::new(Duration::from_millis(100), Duration::from_secs(1));

/// How often a response may break without having delivered a new byte.
const MAX_BREAKS: u32 = 4;

/// The retries of a registry until it has sent a byte. Its clients have another host to try.
const FIRST_RETRIES: u32 = 3;

/// Ranges up to this length do not queue behind downloads.
pub(crate) const SHORT_BYTES: u64 = 256;

/// How many responses wait for the next page of their file, and for how long.
const MAX_PAUSED: usize = 256;
const PAUSE_TIME: Duration = Duration::from_secs(20);

/// A response, and the part of it that has not been used.
struct Cursor {
    response: WebResponse,
    /// The offset in the file of the first byte of `rest`.
    at: u64,
    rest: Bytes,
}

/// The unfinished responses of an upstream that ignores ranges, by the key of their file.
#[derive(Default)]
pub(crate) struct PausedResponses {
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

/// Where a file is, and who asks for it.
#[derive(Clone)]
pub(crate) struct Location {
    pub(crate) caller: Caller,
    /// The encoded path at the upstream.
    pub(crate) path: String,
    pub(crate) headers: HeaderMap,
    pub(crate) size: u64,
}

/// One client's way to the bytes of a file.
pub(crate) struct Fetcher {
    upstream: Arc<Upstream>,
    paused: Arc<PausedResponses>,
    key: String,
    location: Location,
    /// The download host's URL. Hubs limit requests for such links more strictly than downloads.
    link: Mutex<Option<url::Url>>,
    has_received: AtomicBool,
    last_error: Mutex<Option<OriginError>>,
}

impl Fetcher {
    pub(crate) fn new(
        upstream: Arc<Upstream>,
        paused: Arc<PausedResponses>,
        key: String,
        location: Location,
    ) -> Arc<Self> {
        Arc::new(Self {
            upstream,
            paused,
            key,
            location,
            link: Mutex::default(),
            has_received: AtomicBool::new(false),
            last_error: Mutex::default(),
        })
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
                transfer.fetcher.upstream.log(&error.clone().into());
                *transfer.fetcher.last_error.lock() = Some(error.clone());
            })?;
            Ok(piece.map(|it| (it, transfer)))
        };
        stream::try_unfold(transfer, next).boxed()
    }

    /// Returns `None` if the download host has refused a link that was new.
    async fn request(
        &self,
        range: &Range<u64>,
        priority: Priority,
    ) -> Result<Option<Cursor>, OriginError> {
        let (upstream, Location { caller, size, .. }) = (&self.upstream, &self.location);
        let mut request = WebRequest::new(Method::GET, upstream.url(&self.location.path));
        (request.headers, request.priority) = (self.location.headers.clone(), priority);
        let is_part = *range != (0..*size);
        if is_part {
            let text = format!("bytes={}-{}", range.start, range.end - 1);
            request
                .headers
                .extend(HeaderValue::try_from(text).map(|it| (RANGE, it)));
        }
        if upstream.spec.kind == MirrorKind::Oci && !self.has_received.load(Relaxed) {
            request.max_retries = Some(FIRST_RETRIES);
        }
        let is_short = is_part && range.end - range.start <= SHORT_BYTES;
        let client = if is_short {
            upstream.questions(caller)
        } else {
            &upstream.downloads
        };

        let link = self.link.lock().clone();
        let mut linked = None;
        if let Some(url) = link {
            let max_retries = Some(0);
            let response = client
                .send(WebRequest {
                    url,
                    max_retries,
                    ..request.clone()
                })
                .await;
            // Servers report an expired link with many different statuses.
            linked = response.ok().filter(|it| it.status().is_success());
        }
        let response = match linked {
            Some(response) => response,
            None => {
                self.link.lock().take();
                let response = upstream.send(client, caller, request).await?;
                match response.status() {
                    status if status.is_success() => *self.link.lock() = response.link().cloned(),
                    _ if response.link().is_some() => return Ok(None),
                    status => return Err(refusal(status)),
                }
                response
            }
        };
        let at = response.offset().filter(|at| *at <= range.start);
        let Some(at) = at.filter(|_| response.size().is_none_or(|it| it == *size)) else {
            let text = "the origin sent another size or range than expected";
            return Err(OriginError::InvalidResponse(text.into()));
        };
        if is_part {
            let has_ranges = response.status() == StatusCode::PARTIAL_CONTENT;
            upstream.has_ranges.store(has_ranges, Relaxed);
        }
        let rest = Bytes::new();
        Ok(Some(Cursor { response, at, rest }))
    }
}

fn refusal(status: StatusCode) -> OriginError {
    match status.as_u16() {
        404 | 410 => OriginError::NotFound,
        401 | 403 => OriginError::Denied(status),
        _ => OriginError::InvalidResponse(format!("unexpected response from the origin: {status}")),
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
        self.upstream.has_ranges.load(Relaxed)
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
        let mut breaks = 0;
        while !self.range.is_empty() {
            let (fetcher, start) = (&self.fetcher, self.range.start);
            let paused = || fetcher.paused.take(&fetcher.key, |it| it.1.at <= start);
            let cursor = match self.cursor.take().or_else(paused) {
                Some(cursor) => Some(cursor),
                None => Box::pin(fetcher.request(&self.range, self.priority)).await?,
            };
            let result = match cursor {
                Some(cursor) => self.read(cursor).await,
                None => Err(OriginError::Unavailable(
                    "the download host refuses its link".into(),
                )),
            };
            match result {
                Err(OriginError::Unavailable(_)) if breaks < MAX_BREAKS => {
                    time::sleep(BACKOFF.wait(breaks)).await;
                    breaks += 1;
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
        }
        let length = (self.range.end - self.range.start).min(cursor.rest.len() as u64);
        let (piece, fetcher) = (cursor.rest.split_to(length as usize), &self.fetcher);
        cursor.at += length;
        self.range.start += length;
        fetcher.has_received.store(true, Relaxed);
        if !self.range.is_empty() {
            self.cursor = Some(cursor);
        } else if cursor.response.status() == StatusCode::OK && cursor.at < fetcher.location.size {
            fetcher.paused.put(&fetcher.key, cursor);
        } else {
            cursor.response.finish().await;
        }
        Ok(piece)
    }
}
