//! Sends requests to one hub or registry on behalf of clients.

use std::sync::atomic::{AtomicBool, AtomicU64, Ordering::Relaxed};

use http::{Method, header::LINK};
use infinicache_host::clock;
use infinicache_origin::{OriginError, OriginOptions, WebClient, WebRequest, WebResponse};
use tracing::warn;
use url::Url;

use crate::{
    credentials::Caller,
    digest::name_of,
    error::MirrorError,
    headers::next_link,
    metrics::MirrorMetrics,
    options::{MirrorKind, MirrorSpec},
    path,
    tokens::Tokens,
};

/// The retries of a request for metadata. They take 0.3 s at most.
const QUESTION_RETRIES: u32 = 2;

/// One hub or registry.
pub(crate) struct Upstream {
    pub(crate) spec: MirrorSpec,
    /// Each client has its own limit and pauses, so that neither downloads nor the rate limit of
    /// anonymous requests hold up the others. This one is for links to download hosts.
    pub(crate) links: WebClient,
    /// The clients for anonymous callers, and for those with credentials.
    questions: [WebClient; 2],
    downloads: [WebClient; 2],
    tokens: Tokens,
    /// How long it may be silent.
    pub(crate) timeout: std::time::Duration,
    pub(crate) blobs: crate::registry::question::BlobFacts,
    /// True if the last request for a range was answered with one.
    pub(crate) has_ranges: AtomicBool,
    /// The Unix time of the last logged failure, in seconds.
    warned: AtomicU64,
}

impl Upstream {
    pub(crate) fn new(spec: &MirrorSpec, options: &OriginOptions, metrics: &MirrorMetrics) -> Self {
        let client = || WebClient::new(&spec.settings, options, metrics.upstream.clone());
        Self {
            spec: spec.clone(),
            links: client(),
            questions: [client(), client()],
            downloads: [client(), client()],
            tokens: Tokens::new(spec.auth_ttl),
            timeout: spec.settings.timeout.unwrap_or(options.origin_timeout),
            blobs: crate::registry::question::BlobFacts::default(),
            has_ranges: AtomicBool::new(false),
            warned: AtomicU64::new(0),
        }
    }

    /// Returns the key in the cache for `parts`. No other upstream has the same one.
    pub(crate) fn key(&self, kind: &str, parts: &[&str]) -> String {
        let name = name_of([self.spec.upstream()].iter().chain(parts));
        format!("mirror/{}/{kind}/{name}", self.spec.url.authority())
    }

    /// Returns the number that stands for this upstream in the records of its objects.
    pub(crate) fn id(&self) -> u64 {
        u64::from_str_radix(&name_of([self.spec.upstream()])[..16], 16).unwrap_or_default()
    }

    /// Returns the URL of an encoded absolute path, which may have a query.
    pub(crate) fn url(&self, target: &str) -> Url {
        let (path, query) = target
            .split_once('?')
            .map_or((target, None), |it| (it.0, Some(it.1)));
        let mut url = self.spec.url.clone();
        url.set_path(&format!(
            "{}{path}",
            self.spec.url.path().trim_end_matches('/')
        ));
        url.set_query(query);
        url
    }

    /// Creates a request for metadata.
    pub(crate) fn request(&self, method: Method, target: &str) -> WebRequest {
        WebRequest {
            max_retries: Some(QUESTION_RETRIES),
            ..WebRequest::new(method, self.url(target))
        }
    }

    /// Returns the client for the short requests of `caller`.
    pub(crate) fn questions(&self, caller: &Caller) -> &WebClient {
        &self.questions[usize::from(caller.credentials.is_some())]
    }

    /// Returns the client for the downloads of `caller`.
    pub(crate) fn downloads(&self, caller: &Caller) -> &WebClient {
        &self.downloads[usize::from(caller.credentials.is_some())]
    }

    /// Sends a request for metadata with the credentials of `caller`.
    pub(crate) async fn ask(
        &self,
        caller: &Caller,
        request: WebRequest,
    ) -> Result<WebResponse, OriginError> {
        self.send(self.questions(caller), caller, request).await
    }

    /// Sends a request through `client` with the credentials of `caller`.
    pub(crate) async fn send(
        &self,
        client: &WebClient,
        caller: &Caller,
        mut request: WebRequest,
    ) -> Result<WebResponse, OriginError> {
        let credentials = caller.credentials.as_ref();
        if self.spec.kind == MirrorKind::Oci && credentials.is_none_or(|it| it.is_basic()) {
            return Box::pin(self.tokens.send(client, &self.spec.url, caller, request)).await;
        }
        request.authorization = credentials.map(|it| it.header());
        client.send(request).await
    }

    /// Returns the path and query of the page after `response`, as a client of the mirror needs it.
    pub(crate) fn next_page(&self, response: &WebResponse, asked: &str) -> Option<String> {
        let mut links = response.headers().get_all(LINK).into_iter();
        let link = links.find_map(|it| next_link(it.to_str().ok()?))?;
        // An upstream behind a proxy may not know its own address, so only the query is used.
        let url = self.url(asked).join(link).ok()?;
        let query = url.query().filter(|it| it.len() < path::MAX_LEN)?;
        Some(format!("{}?{query}", asked.split('?').next()?))
    }

    /// Logs a failure, at most one per second.
    pub(crate) fn log(&self, error: &MirrorError) {
        let second = clock::unix_seconds();
        if self.warned.swap(second, Relaxed) != second {
            let upstream = self.spec.upstream();
            warn!(event = "mirror_upstream_failed", upstream, %error, "a request to a mirror's upstream failed");
        }
    }
}

/// Fails unless `response` is a success, a 404, or a refusal by the upstream itself.
pub(crate) fn check(response: &WebResponse) -> Result<(), MirrorError> {
    let status = response.status();
    let is_refusal = status.is_client_error() && response.link().is_none() || status == 404;
    if status.is_success() || is_refusal && status != 407 {
        return Ok(());
    }
    Err(MirrorError::invalid(format!(
        "unexpected response from the origin: {status}"
    )))
}
