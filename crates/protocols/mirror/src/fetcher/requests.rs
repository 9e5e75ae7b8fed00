//! Gets the response that has a range of a file, from the upstream or from its download host.
//!
//! An upstream may sign its link for the `Range` that it was asked with, and limits requests for
//! links more strictly than downloads. So a link is requested without a range, and is used for all
//! ranges until it expires.

use std::{
    ops::Range,
    sync::{
        Arc, Weak,
        atomic::{AtomicBool, Ordering::Relaxed},
    },
    time::Instant,
};

use http::{
    HeaderMap, HeaderValue, Method, StatusCode,
    header::{ACCEPT, RANGE},
};
use infinicache_host::clock;
use infinicache_origin::{OriginError, Priority, WebRequest, WebResponse};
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

/// What the upstream itself does with a request for a file.
enum Handling {
    Responds(Box<WebResponse>),
    /// It redirects to this URL of another server.
    Links(Url),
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
    /// True if the upstream last answered a request for a part of any file with a link.
    expects_link: Arc<AtomicBool>,
    /// A link that was requested without a range.
    link: Mutex<Option<Url>>,
    /// True if the download host serves a range only by a link that was requested for it.
    needs_link_per_range: AtomicBool,
    has_received: AtomicBool,
    last_progress: Mutex<Instant>,
}

impl Requests {
    pub(super) fn new(
        upstream: Arc<Upstream>,
        location: Location,
        expects_link: Arc<AtomicBool>,
    ) -> Self {
        Self {
            upstream,
            location,
            expects_link,
            link: Mutex::default(),
            needs_link_per_range: AtomicBool::new(false),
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
        let is_short = is_short(range, self.location.size);
        let response = match self.use_kept_link(range, &request).await? {
            Some(response) => response,
            None if is_part => self.request_part(request, whole, is_short).await?,
            None => self.request_all(whole).await?,
        };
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

    /// Returns `None` if there is no link, or if it no longer works.
    async fn use_kept_link(
        &self,
        range: &Range<u64>,
        request: &WebRequest,
    ) -> Result<Option<WebResponse>, OriginError> {
        let Some(url) = self.link.lock().clone() else {
            return Ok(None);
        };
        let request = WebRequest {
            max_retries: Some(0),
            ..request.clone()
        };
        match self.follow(url.clone(), request).await {
            Ok(response) if self.offset_of(&response, range).is_some() => Ok(Some(response)),
            // A new link would only use up the upstream's limit too.
            Err(error @ OriginError::Throttled(_)) => Err(error),
            // Servers report an expired link in many different ways.
            _ => {
                self.link.lock().take_if(|it| *it == url);
                Ok(None)
            }
        }
    }

    async fn request_all(&self, whole: WebRequest) -> Result<WebResponse, OriginError> {
        let response = self.send(whole, false).await?;
        if response.status().is_success() {
            *self.link.lock() = response.link().cloned();
        }
        Ok(response)
    }

    /// Sends `request`, which differs from `whole` by its range.
    async fn request_part(
        &self,
        request: WebRequest,
        whole: WebRequest,
        is_short: bool,
    ) -> Result<WebResponse, OriginError> {
        let mut was_link_refused = false;
        if !self.needs_link_per_range.load(Relaxed) {
            // Without the range, an upstream that has the file itself would start to send all of it.
            if !self.expects_link.load(Relaxed)
                && let Handling::Responds(response) =
                    self.send_to_upstream(request.clone(), is_short).await?
            {
                return self.unless_range_is_refused(*response, whole).await;
            }
            match self.send_to_upstream(whole.clone(), is_short).await? {
                Handling::Responds(response) if !response.status().is_success() => {
                    return Ok(*response);
                }
                Handling::Responds(_) => self.expects_link.store(false, Relaxed),
                Handling::Links(url) => {
                    self.expects_link.store(true, Relaxed);
                    match self.follow(url.clone(), request.clone()).await {
                        Ok(response) if response.status().is_success() => {
                            *self.link.lock() = Some(url);
                            return Ok(response);
                        }
                        Err(error) if error.is_transient() => return Err(error),
                        _ => was_link_refused = true,
                    }
                }
            }
        }
        // This is what a client without a mirror does.
        let response = self.send(request, is_short).await?;
        if was_link_refused && response.status().is_success() {
            self.needs_link_per_range.store(true, Relaxed);
        }
        self.unless_range_is_refused(response, whole).await
    }

    /// Returns `response`, or the one to `whole` if its server supports no ranges.
    async fn unless_range_is_refused(
        &self,
        response: WebResponse,
        whole: WebRequest,
    ) -> Result<WebResponse, OriginError> {
        if !refuses_range(response.status()) {
            return Ok(response);
        }
        // It counts toward the limit that the next request needs.
        drop(response);
        self.send(whole, false).await
    }

    /// Sends `request` to the upstream, and follows only the redirects that stay there.
    async fn send_to_upstream(
        &self,
        mut request: WebRequest,
        is_short: bool,
    ) -> Result<Handling, OriginError> {
        request.returns_links = true;
        let response = self.send(request, is_short).await?;
        let Some(url) = response.link().cloned() else {
            return Ok(Handling::Responds(Box::new(response)));
        };
        let _ = response.bytes(MAX_REDIRECT_BYTES).await;
        self.record_progress();
        Ok(Handling::Links(url))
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

    /// Sends `request` to a download host, without credentials.
    async fn follow(&self, url: Url, request: WebRequest) -> Result<WebResponse, OriginError> {
        let request = WebRequest { url, ..request };
        Box::pin(self.upstream.follow(&self.location.caller, request)).await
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
