//! Sends requests to one hub or registry on behalf of clients.

use std::{
    sync::{
        Arc,
        atomic::{AtomicBool, AtomicU64, Ordering::Relaxed},
    },
    time::{Duration, Instant},
};

use http::Method;
use infinicache_host::clock;
use infinicache_hub::ErrorCode;
use infinicache_origin::{
    OriginError, OriginOptions, OriginSettings, WebClient, WebRequest, WebResponse,
};
use infinicache_web::headers::next_query;
use quick_cache::sync::Cache;
use tracing::warn;
use url::Url;

use crate::{
    credentials::{Caller, Identity, Usage},
    digest::name_of,
    error::MirrorError,
    hub::route::repository_of_content,
    intermediary::unless_throttled,
    limits::Limits,
    metrics::MirrorMetrics,
    path,
    registry::{blob_facts::BlobFacts, route::parse as parse_image_path},
    spec::{MirrorKind, MirrorSpec},
    tokens::Tokens,
};

/// The retries of a request for metadata. They take 0.3 s at most.
const METADATA_RETRIES: u32 = 2;

/// How long a hub's API may be silent, unless a timeout is configured. It computes long listings
/// before it responds, and its clients have no other host to try.
const HUB_API_TIMEOUT: Duration = Duration::from_secs(100);

/// The number of refusals of the mirror's own credentials that are remembered.
const MAX_REFUSED: usize = 1024;

/// The number of small files whose sizes are remembered, in about 20 MiB. Any other costs one more request.
const MAX_SIZES: usize = 100_000;

/// One hub or registry.
pub(crate) struct Upstream {
    pub(crate) spec: Arc<MirrorSpec>,
    /// Each client has its own limit on concurrency, so that downloads do not hold up metadata.
    /// This one is for links to download hosts.
    links: WebClient,
    /// The client for a hub's API.
    pub(crate) api: WebClient,
    /// The client for requests that are passed on.
    pub(crate) uncached: WebClient,
    /// The clients for anonymous callers, and for those with credentials.
    metadata_clients: [WebClient; 2],
    downloads: [WebClient; 2],
    limits: Limits,
    /// When the mirror's own credentials were last refused for a repository that it does not publish.
    refused: Cache<(Identity, String), Instant>,
    tokens: Tokens,
    /// How long it may be silent.
    pub(crate) timeout: Duration,
    pub(crate) blobs: BlobFacts,
    /// The sizes of a hub's small files, by their repository and hash.
    pub(crate) sizes: Arc<Cache<(String, String), u64>>,
    /// True if the last request for a range was answered with one.
    pub(crate) has_ranges: AtomicBool,
    /// The Unix time of the last logged failure, in seconds.
    warned: AtomicU64,
}

impl Upstream {
    pub(crate) fn new(spec: &MirrorSpec, options: &OriginOptions, metrics: &MirrorMetrics) -> Self {
        let timeout = spec.settings.timeout.unwrap_or(options.origin_timeout);
        let is_default = spec.settings.timeout.is_none()
            && options.origin_timeout == OriginOptions::default().origin_timeout;
        let is_hub_api = is_default && spec.kind == MirrorKind::HuggingFace;
        let api = OriginSettings {
            timeout: Some(if is_hub_api { HUB_API_TIMEOUT } else { timeout }),
            ..spec.settings.clone()
        };
        let client_with = |settings| WebClient::new(settings, options, metrics.upstream.clone());
        let client = || client_with(&spec.settings);
        Self {
            spec: Arc::new(spec.clone()),
            links: client(),
            api: client_with(&api),
            uncached: client_with(&api),
            metadata_clients: [client(), client()],
            downloads: [client(), client()],
            limits: Limits::default(),
            refused: Cache::new(MAX_REFUSED),
            tokens: Tokens::new(client(), spec.auth_ttl, timeout),
            timeout,
            blobs: BlobFacts::default(),
            sizes: Arc::new(Cache::new(MAX_SIZES)),
            has_ranges: AtomicBool::new(false),
            warned: AtomicU64::new(0),
        }
    }

    /// Returns the key in the cache for `parts`. No other upstream has the same one.
    pub(crate) fn key(&self, kind: &str, parts: &[&str]) -> String {
        let name = name_of([self.spec.upstream()].iter().chain(parts));
        format!("mirror/{}/{kind}/{name}", self.spec.host())
    }

    /// Returns the key of the last refusal of an anonymous request for `repository`.
    pub(crate) fn denial_key(&self, repository: &str) -> String {
        self.key("denial", &[repository])
    }

    /// Returns the `hf://` or `oci://` name under which `repository` is listed.
    pub(crate) fn model_name(&self, repository: &str) -> String {
        match self.spec.kind {
            MirrorKind::HuggingFace => format!(
                "hf://{}",
                repository.strip_prefix("models/").unwrap_or(repository)
            ),
            MirrorKind::Oci if self.spec.is_docker_hub() && !repository.contains('/') => {
                format!("oci://{}/library/{repository}", self.spec.namespace)
            }
            MirrorKind::Oci => format!("oci://{}/{repository}", self.spec.namespace),
        }
    }

    /// Returns the number that stands for this upstream in the records of its objects.
    pub(crate) fn id(&self) -> u64 {
        u64::from_str_radix(&name_of([self.spec.upstream()])[..16], 16).unwrap_or_default()
    }

    /// Returns the ID of one of its repositories.
    pub(crate) fn id_of(&self, repository: &str) -> u64 {
        let name = name_of([self.spec.upstream(), repository]);
        u64::from_str_radix(&name[..16], 16).unwrap_or_default()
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
            max_retries: Some(METADATA_RETRIES),
            ..WebRequest::new(method, self.url(target))
        }
    }

    /// Returns the client for the short requests of `caller`.
    pub(crate) fn metadata_client(&self, caller: &Caller) -> &WebClient {
        &self.metadata_clients[usize::from(caller.credentials.is_some())]
    }

    /// Returns the client for the downloads of `caller`.
    pub(crate) fn downloads(&self, caller: &Caller) -> &WebClient {
        &self.downloads[usize::from(caller.credentials.is_some())]
    }

    /// Sends a request for metadata with the credentials of `caller`.
    pub(crate) async fn fetch_metadata(
        &self,
        caller: &Caller,
        request: WebRequest,
    ) -> Result<WebResponse, OriginError> {
        self.send(self.metadata_client(caller), caller, request)
            .await
    }

    /// Sends a request through `client` on behalf of `caller`.
    ///
    /// # Errors
    ///
    /// [`OriginError::Throttled`] immediately while a rate limit applies to it, and
    /// [`OriginError::Denied`] if it is redirected to a repository that it may not read.
    pub(crate) async fn send(
        &self,
        client: &WebClient,
        caller: &Caller,
        request: WebRequest,
    ) -> Result<WebResponse, OriginError> {
        let (anonymous, is_own) = (caller.anonymous(), caller.usage() == Some(Usage::Own));
        let key = (caller.identity(), caller.repository.clone());
        let was_refused = || {
            let refused = self.refused.get(&key);
            refused.is_some_and(|it| clock::now() - it < self.spec.auth_ttl)
        };
        let (first, second) = match caller.usage() {
            Some(Usage::Own) if was_refused() => (&anonymous, None),
            Some(Usage::Own) => (caller, Some(&anonymous)),
            Some(Usage::IfRefused) if !self.tokens.has_used(caller) => (&anonymous, Some(caller)),
            _ => (caller, None),
        };
        let result = Box::pin(self.send_as(client, first, request.clone())).await;
        let Some(second) = second else {
            return result;
        };
        let limit = match result {
            Err(error @ OriginError::Throttled(_)) => Some(error),
            refusal if is_refusal(&refusal) => {
                // It counts toward the limit that the next request needs.
                drop(refusal);
                None
            }
            result => return result,
        };
        let result = Box::pin(self.send_as(client, second, request)).await;
        if is_own && limit.is_none() && result.as_ref().is_ok_and(|it| it.status().as_u16() < 400) {
            self.log(&MirrorError::OwnCredentialsRefused);
            // Repeating a wrong password for each page could lock the account.
            if !self.spec.is_published(&caller.repository) {
                self.refused.insert(key, clock::now());
            }
        }
        limit.filter(|_| is_refusal(&result)).map_or(result, Err)
    }

    /// Sends a request for a file of `caller` to a download host, without credentials.
    pub(crate) async fn follow(
        &self,
        caller: &Caller,
        request: WebRequest,
    ) -> Result<WebResponse, OriginError> {
        let quota = self.limits.quota(caller, &request);
        quota.check()?;
        quota.record(self.links.send(request).await.and_then(unless_throttled))
    }

    /// Sends a request with exactly the credentials of `caller`.
    async fn send_as(
        &self,
        client: &WebClient,
        caller: &Caller,
        mut request: WebRequest,
    ) -> Result<WebResponse, OriginError> {
        let quota = self.limits.quota(caller, &request);
        quota.check()?;
        let spec = self.spec.clone();
        let publishes = caller.usage() == Some(Usage::Own) && spec.is_published(&caller.repository);
        // A repository that was renamed must be on the same lists under its new name.
        request.redirect_filter.get_or_insert(Arc::new(move |url| {
            repository_at(&spec, url)
                .is_none_or(|it| spec.is_allowed(&it) && (!publishes || spec.is_published(&it)))
        }));
        let credentials = caller.credentials.as_ref();
        let result =
            if self.spec.kind == MirrorKind::Oci && credentials.is_none_or(|it| it.is_basic()) {
                self.tokens
                    .send(client, &self.spec.url, caller, request)
                    .await
            } else {
                request.authorization = credentials.map(|it| it.header());
                client.send(request).await
            };
        quota.record(result.and_then(unless_throttled))
    }

    /// Returns the path and query of the page after `response`, as a client of the mirror needs it.
    pub(crate) fn next_page(&self, response: &WebResponse, requested: &str) -> Option<String> {
        let query =
            next_query(response.headers()).filter(|it| (1..path::MAX_LEN).contains(&it.len()))?;
        Some(format!("{}?{query}", requested.split('?').next()?))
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

/// Returns the repository whose content or metadata a URL of the upstream names.
fn repository_at(spec: &MirrorSpec, url: &Url) -> Option<String> {
    let path = spec.path_of(url)?;
    let path = path.trim_end_matches('/');
    match spec.kind {
        MirrorKind::HuggingFace => repository_of_content(path),
        MirrorKind::Oci => parse_image_path(path).map(|it| it.0),
    }
}

/// Returns whether other credentials might get another response. Some upstreams deny that a
/// repository exists if the request may not read it.
fn is_refusal(result: &Result<WebResponse, OriginError>) -> bool {
    match result {
        Ok(response) => {
            matches!(response.status().as_u16(), 401 | 403 | 404)
                && response.link().is_none()
                && ErrorCode::parse(response.header(ErrorCode::HEADER))
                    != Some(ErrorCode::EntryNotFound)
        }
        Err(error) => matches!(error, OriginError::Denied(_)),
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
