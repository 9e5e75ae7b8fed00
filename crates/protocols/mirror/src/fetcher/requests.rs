//! Gets the response that has a range of a file, from the upstream or from its download host.

use std::{
    ops::Range,
    sync::{
        Arc, Weak,
        atomic::{AtomicBool, Ordering::Relaxed},
    },
    time::Instant,
};

use async_trait::async_trait;
use http::{
    HeaderMap, HeaderValue, Method, StatusCode,
    header::{ACCEPT, RANGE},
};
use infinicache_host::clock;
use infinicache_origin::{OriginError, Priority, WebRequest, WebResponse};
use infinicache_web::link::{DownloadLink, Handling, RangeRequests};
use parking_lot::Mutex;
use url::Url;

use crate::{credentials::Caller, spec::MirrorKind, upstream::Upstream};

/// The retries of a registry until it has sent a byte. Its clients have another host to try.
const FIRST_RETRIES: u32 = 3;

/// The body of a redirect is read up to this length, so that its connection is reused.
const MAX_REDIRECT_BYTES: usize = 64 << 10;

/// Ranges up to this length do not queue behind downloads.
pub(crate) const SHORT_BYTES: u64 = 256;

/// Where a file is, and who asks for it.
#[derive(Clone)]
pub(crate) struct Location {
    pub(crate) caller: Caller,
    /// The encoded path at the upstream.
    pub(crate) path: String,
    pub(crate) headers: HeaderMap,
    pub(crate) size: u64,
}

/// Counts the downloads of one file whose first bytes the upstream owes to this process.
#[derive(Default)]
pub(super) struct Waiting(Arc<()>);

impl Waiting {
    /// Returns what counts a download of `range` for as long as it is upgraded. Short ranges do not
    /// count, because no other client gets their bytes.
    pub(super) fn counter(&self, range: &Range<u64>, size: u64) -> Weak<()> {
        if is_short(range, size) {
            return Weak::new();
        }
        Arc::downgrade(&self.0)
    }

    pub(super) fn is_any(&self) -> bool {
        Arc::strong_count(&self.0) > 1
    }
}

fn is_short(range: &Range<u64>, size: u64) -> bool {
    *range != (0..size) && range.end - range.start <= SHORT_BYTES
}

/// One client's requests for one file.
pub(super) struct Requests {
    pub(super) upstream: Arc<Upstream>,
    pub(super) location: Location,
    link: Arc<DownloadLink<Url>>,
    has_received: AtomicBool,
    last_progress: Mutex<Instant>,
}

impl Requests {
    pub(super) fn new(
        upstream: Arc<Upstream>,
        location: Location,
        link: Arc<DownloadLink<Url>>,
    ) -> Self {
        Self {
            upstream,
            location,
            link,
            has_received: AtomicBool::new(false),
            last_progress: Mutex::new(clock::now()),
        }
    }

    /// Records that bytes of the file have arrived.
    pub(super) fn record_bytes(&self) {
        self.has_received.store(true, Relaxed);
        self.record_progress();
    }

    fn record_progress(&self) {
        *self.last_progress.lock() = clock::now();
    }

    /// Returns when a link or bytes last arrived, or else when the file was opened.
    pub(super) fn last_progress(&self) -> Instant {
        *self.last_progress.lock()
    }

    /// Returns a response that includes `range`, and the offset of its body. Returns `None` if the
    /// download host has refused a link that was new.
    pub(super) async fn open(
        &self,
        range: &Range<u64>,
        priority: Priority,
        waiting: Weak<()>,
    ) -> Result<Option<(WebResponse, u64)>, OriginError> {
        let whole = WebRequest {
            waiting,
            ..self.request_for_all(priority)
        };
        let (mut request, is_part) = (whole.clone(), *range != (0..self.location.size));
        if is_part {
            let text = format!("bytes={}-{}", range.start, range.end - 1);
            let header = HeaderValue::try_from(text).map(|it| (RANGE, it));
            request.headers.extend(header);
        }
        let requests = RequestsForRange {
            file: self,
            range,
            request,
            whole,
        };
        let mut response = self.link.open(&requests).await?;
        if is_part && refuses_range(response.status()) {
            // It counts toward the limit that the next request needs.
            drop(response);
            response = self.send(requests.whole, false).await?;
        }
        match response.status() {
            status if status.is_success() => {}
            _ if response.link().is_some() => return Ok(None),
            status => return Err(refusal(status)),
        }
        let Some(at) = self.offset_of(&response, range) else {
            let text = "the origin sent another size or range than expected";
            return Err(OriginError::InvalidResponse(text.into()));
        };
        if is_part {
            let has_ranges = response.status() == StatusCode::PARTIAL_CONTENT;
            self.upstream.has_ranges.store(has_ranges, Relaxed);
        }
        self.record_progress();
        Ok(Some((response, at)))
    }

    fn request_for_all(&self, priority: Priority) -> WebRequest {
        let is_first =
            self.upstream.spec.kind == MirrorKind::Oci && !self.has_received.load(Relaxed);
        WebRequest {
            headers: self.location.headers.clone(),
            priority,
            max_retries: is_first.then_some(FIRST_RETRIES),
            ..WebRequest::new(Method::GET, self.upstream.url(&self.location.path))
        }
    }

    /// Returns the offset of the body of `response`, if that has the start of `range`.
    fn offset_of(&self, response: &WebResponse, range: &Range<u64>) -> Option<u64> {
        let is_file = response.status().is_success()
            && response.size().is_none_or(|it| it == self.location.size);
        response.offset().filter(|at| is_file && *at <= range.start)
    }

    /// Sends `request` to the upstream with the client's credentials. It does not wait for a rate
    /// limit, because other clients may be waiting for the same page.
    async fn send(&self, request: WebRequest, is_short: bool) -> Result<WebResponse, OriginError> {
        let (upstream, caller) = (&self.upstream, &self.location.caller);
        // A manifest must not queue behind the downloads of blobs.
        let is_manifest = request.headers.contains_key(ACCEPT);
        let client = if is_short || is_manifest {
            upstream.metadata_client(caller)
        } else {
            upstream.downloads(caller)
        };
        Box::pin(upstream.send(client, caller, request)).await
    }
}

/// One client's requests for one range.
struct RequestsForRange<'a> {
    file: &'a Requests,
    range: &'a Range<u64>,
    request: WebRequest,
    /// `request` without its range.
    whole: WebRequest,
}

impl RequestsForRange<'_> {
    async fn send(&self, request: WebRequest) -> Result<WebResponse, OriginError> {
        let is_short = is_short(self.range, self.file.location.size);
        self.file.send(request, is_short).await
    }
}

#[async_trait]
impl RangeRequests for RequestsForRange<'_> {
    type Response = WebResponse;
    type Error = OriginError;
    type Link = Url;

    async fn send_to_server(
        &self,
        with_range: bool,
    ) -> Result<Handling<WebResponse, Url>, OriginError> {
        let mut request = if with_range {
            self.request.clone()
        } else {
            self.whole.clone()
        };
        request.returns_links = true;
        let response = self.send(request).await?;
        let Some(url) = response.link().cloned() else {
            return Ok(Handling::Responds(response, None));
        };
        let _ = response.bytes(MAX_REDIRECT_BYTES).await;
        self.file.record_progress();
        Ok(Handling::Links(url))
    }

    async fn send_and_follow(&self) -> Result<(WebResponse, Option<Url>), OriginError> {
        let response = self.send(self.request.clone()).await?;
        let link = response.link().cloned();
        Ok((response, link))
    }

    async fn send_to_link(&self, link: &Url, is_new: bool) -> Result<WebResponse, OriginError> {
        let mut request = self.request.clone();
        request.url = link.clone();
        if !is_new {
            request.max_retries = Some(0);
        }
        let Requests {
            upstream, location, ..
        } = self.file;
        // A hub serves its small files itself, and checks the credentials again.
        if link.origin() == upstream.spec.url.origin() {
            return self.send(request).await;
        }
        upstream.follow(&location.caller, request).await
    }

    fn is_whole(&self) -> bool {
        *self.range == (0..self.file.location.size)
    }

    fn status(response: &WebResponse) -> StatusCode {
        response.status()
    }

    fn has_range(&self, response: &WebResponse) -> bool {
        self.file.offset_of(response, self.range).is_some()
    }
}

/// Returns whether a request for a valid range may have got `status` because of its `Range` header.
pub(crate) fn refuses_range(status: StatusCode) -> bool {
    matches!(status.as_u16(), 400 | 416 | 501)
}

fn refusal(status: StatusCode) -> OriginError {
    match status.as_u16() {
        404 | 410 => OriginError::NotFound,
        401 | 403 => OriginError::Denied(status),
        _ => OriginError::InvalidResponse(format!("unexpected response from the origin: {status}")),
    }
}
