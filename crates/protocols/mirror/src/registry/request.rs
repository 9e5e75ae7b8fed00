//! Fetches the metadata of a tag, a manifest or a blob, or a list.
//!
//! Tags, manifests and blobs are described by a `HEAD`, which Docker Hub does not count as a pull.
//! Some registries and download hosts refuse that and serve a `GET`, so only a `GET` proves a
//! refusal.

use std::sync::atomic::Ordering::Relaxed;

use futures_util::{FutureExt, future::BoxFuture};
use http::{
    HeaderMap, HeaderValue, Method, StatusCode,
    header::{ACCEPT, RANGE},
};
use infinicache_host::clock;
use infinicache_origin::{OriginError, WebRequest, WebResponse};
use infinicache_web::json::Json;
use serde::de::IgnoredAny;

use super::route::Resource;
use crate::{
    credentials::Caller,
    digest::{Digest, Hasher},
    error::MirrorError,
    fetcher::refuses_range,
    intermediary::{is_html, is_page},
    request::MetadataRequest,
    response::{MAX_BODY_BYTES, MetadataResponse},
    upstream::{self, Upstream},
};

/// The media types of manifests.
pub(crate) const MANIFEST_TYPES: [&str; 4] = [
    "application/vnd.oci.image.index.v1+json",
    "application/vnd.oci.image.manifest.v1+json",
    "application/vnd.docker.distribution.manifest.list.v2+json",
    "application/vnd.docker.distribution.manifest.v2+json",
];

const MAX_MANIFEST_BYTES: usize = 4 << 20;

const DIGEST: &str = "docker-content-digest";

/// Returns the known manifest types in the `Accept` headers, or all of them if there is none. Clients
/// that accept the same types therefore share their responses.
pub(super) fn accepted_types(headers: &HeaderMap) -> String {
    let lists = headers
        .get_all(ACCEPT)
        .into_iter()
        .filter_map(|it| it.to_str().ok());
    let items = lists
        .flat_map(|it| it.split(','))
        .filter_map(|it| it.split(';').next());
    let items = Vec::from_iter(items.map(str::trim));
    let known = Vec::from_iter(MANIFEST_TYPES.into_iter().filter(|it| items.contains(it)));
    if known.is_empty() {
        MANIFEST_TYPES.join(", ")
    } else {
        known.join(", ")
    }
}

/// Returns the headers of a request for a manifest of one of `types`.
pub(crate) fn accepting(types: &str) -> HeaderMap {
    HeaderValue::try_from(types)
        .map(|it| (ACCEPT, it))
        .into_iter()
        .collect()
}

/// Returns the headers of a request for `resource`, whose type does not depend on the client.
pub(super) fn headers_for(resource: &Resource) -> HeaderMap {
    match resource {
        Resource::Manifest(_) => accepting(&(MANIFEST_TYPES.join(", ") + ", */*")),
        _ => HeaderMap::new(),
    }
}

/// A request for a resource's metadata, or for a list.
#[derive(Clone)]
pub(super) struct RegistryRequest {
    pub(super) resource: Resource,
    /// The accepted types for a tag, the query for a list, and otherwise empty.
    pub(super) variant: String,
}

/// Sends `request` as a `HEAD`. Returns `None` after a failure that a `GET` may not have.
async fn head(
    upstream: &Upstream,
    caller: &Caller,
    request: &WebRequest,
) -> Result<Option<WebResponse>, OriginError> {
    let request = WebRequest {
        method: Method::HEAD,
        // The `GET` is the retry.
        max_retries: Some(0),
        ..request.clone()
    };
    match upstream.fetch_metadata(caller, request).await {
        Ok(response) => Ok(Some(response)),
        Err(error @ OriginError::Throttled(_)) => Err(error),
        // Repeating a wrong password could lock the account.
        Err(error @ OriginError::Denied(_)) if caller.credentials.is_some() => Err(error),
        Err(_) => Ok(None),
    }
}

/// Returns the size in a successful response. Some servers state 0 in response to any `HEAD`, and
/// HTML may be a maintenance page.
fn stated_size(response: &WebResponse) -> Option<u64> {
    let is_success = response.status().is_success() && !is_html(response);
    response.size().filter(|it| is_success && *it > 0)
}

/// Completes `metadata` for content with this digest. `size` is `None` if that is its body.
fn granted(mut metadata: MetadataResponse, digest: String, size: Option<u64>) -> MetadataResponse {
    (metadata.status, metadata.size) = (200, size);
    metadata.set_header("etag", format!("\"{digest}\""));
    metadata.set_header(DIGEST, &digest);
    metadata.version = Some(digest);
    metadata
}

/// Returns the response that describes a blob of `size` bytes.
pub(crate) fn blob_metadata(digest: String, size: u64) -> MetadataResponse {
    let mut metadata = MetadataResponse::default();
    metadata.set_header("content-type", "application/octet-stream");
    granted(metadata, digest, Some(size))
}

async fn describe_blob(
    upstream: &Upstream,
    caller: &Caller,
    whole: WebRequest,
    digest: &Digest,
) -> Result<MetadataResponse, MirrorError> {
    let of_size = |size| Ok(blob_metadata(digest.to_text(), size));
    let (facts, mut was_challenged) = (&upstream.blobs, false);
    if !facts.challenges_head.load(Relaxed)
        && let Some(response) = head(upstream, caller, &whole).await?
    {
        if let Some(size) = stated_size(&response) {
            return of_size(size);
        }
        was_challenged = response.status() == StatusCode::UNAUTHORIZED;
    }
    let mut first_byte = whole.clone();
    let range = HeaderValue::from_static("bytes=0-0");
    first_byte.headers.insert(RANGE, range);
    let mut response = upstream.fetch_metadata(caller, first_byte).await?;
    let is_unsized_part =
        response.status() == StatusCode::PARTIAL_CONTENT && stated_size(&response).is_none();
    // An empty blob has no first byte.
    if is_unsized_part || refuses_range(response.status()) {
        drop(response);
        response = upstream.fetch_metadata(caller, whole).await?;
    }
    upstream::check(&response)?;
    if !response.status().is_success() {
        return Ok(MetadataResponse::of(&response, &[]));
    }
    facts.challenges_head.fetch_or(was_challenged, Relaxed);
    let known = response.size().filter(|_| !is_html(&response));
    if let Some(size) = known.or_else(|| facts.counted.get(&digest.to_text())) {
        return of_size(size);
    }
    // Pages need the size in advance. The hash makes it valid for any repository.
    let (mut hasher, mut size) = (digest.hasher(0), 0);
    while let Some(piece) = response.next().await? {
        size += piece.len() as u64;
        hasher.update(&[piece]);
    }
    if hasher.finish() != *digest {
        return Err(MirrorError::Mismatch);
    }
    facts.counted.insert(digest.to_text(), size);
    of_size(size)
}

/// Describes the manifest of a tag, or the one with the digest `expected`.
async fn describe_manifest(
    upstream: &Upstream,
    caller: &Caller,
    request: WebRequest,
    expected: Option<&Digest>,
) -> Result<MetadataResponse, MirrorError> {
    let (mut refusal, began) = (None, clock::now());
    if let Some(response) = head(upstream, caller, &request).await? {
        let stated = || Digest::parse(response.header(DIGEST)?);
        let digest = expected.cloned().or_else(stated);
        let digest = digest.filter(|_| !is_page(&response));
        if let (Some(digest), Some(size)) = (digest, stated_size(&response)) {
            let metadata = MetadataResponse::of(&response, &["content-type"]);
            return Ok(granted(metadata, digest.to_text(), Some(size)));
        }
        let is_refused =
            response.link().is_none() && matches!(response.status().as_u16(), 401 | 403 | 404);
        refusal = is_refused.then(|| MetadataResponse::of(&response, &[]));
    } else if clock::now() - began >= upstream.timeout {
        // A pull starts here, and must not wait twice for a registry that is down.
        return Err(MirrorError::TimedOut);
    }
    let response = match upstream.fetch_metadata(caller, request).await {
        Ok(response) => response,
        // A pull limit applies only to the `GET`, and must not hide a challenge or a revocation.
        Err(error) => return refusal.ok_or_else(|| error.into()),
    };
    upstream::check(&response)?;
    if !response.status().is_success() {
        return Ok(MetadataResponse::of(&response, &[]));
    }
    let mut metadata = MetadataResponse::of(&response, &["content-type"]);
    metadata.body = response.bytes(MAX_MANIFEST_BYTES).await?;
    let size = metadata.body.len() as u64;
    let mut hasher = expected.map_or_else(Hasher::default, |digest| digest.hasher(size));
    hasher.update(&[&metadata.body]);
    let actual = hasher.finish();
    if expected.is_some_and(|it| *it != actual) {
        return Err(MirrorError::Mismatch);
    } else if expected.is_none() {
        check_manifest(&metadata.body)?;
    }
    Ok(granted(metadata, actual.to_text(), None))
}

/// Fails unless `body` is JSON with a field of some kind of manifest.
pub(crate) fn check_manifest(body: &[u8]) -> Result<(), MirrorError> {
    let document = Json::parse(body).unwrap_or_default();
    let fields = [
        "schemaVersion",
        "mediaType",
        "layers",
        "manifests",
        "ggufFile",
    ];
    if document
        .fields()
        .any(|(name, _)| fields.iter().any(|field| name.is_string(field)))
    {
        return Ok(());
    }
    Err(MirrorError::invalid("the origin's answer is no manifest"))
}

impl RegistryRequest {
    async fn describe(
        &self,
        upstream: &Upstream,
        caller: &Caller,
    ) -> Result<MetadataResponse, MirrorError> {
        let mut request = upstream.request(Method::GET, &self.resource.path(&caller.repository));
        request.headers = headers_for(&self.resource);
        match &self.resource {
            Resource::Blob(digest) => describe_blob(upstream, caller, request, digest).await,
            Resource::Manifest(digest) => {
                describe_manifest(upstream, caller, request, Some(digest)).await
            }
            _ => {
                request.headers = accepting(&self.variant);
                describe_manifest(upstream, caller, request, None).await
            }
        }
    }

    async fn list(
        &self,
        upstream: &Upstream,
        caller: &Caller,
    ) -> Result<MetadataResponse, MirrorError> {
        let mut target = self.resource.path(&caller.repository);
        if !self.variant.is_empty() {
            target = format!("{target}?{}", self.variant);
        }
        let response = upstream
            .fetch_metadata(caller, upstream.request(Method::GET, &target))
            .await?;
        upstream::check(&response)?;
        let mut metadata =
            MetadataResponse::of(&response, &["content-type", "oci-filters-applied"]);
        metadata.next = upstream.next_page(&response, &target);
        metadata.body = response.bytes(MAX_BODY_BYTES).await?;
        if metadata.is_granted() && serde_json::from_slice::<IgnoredAny>(&metadata.body).is_err() {
            return Err(MirrorError::invalid("the registry's answer is not JSON"));
        }
        Ok(metadata)
    }
}

impl MetadataRequest for RegistryRequest {
    fn name(&self) -> String {
        format!("{} {}", self.resource.path(""), self.variant)
    }

    fn is_immutable(&self) -> bool {
        matches!(self.resource, Resource::Manifest(_) | Resource::Blob(_))
    }

    fn is_optional(&self) -> bool {
        matches!(self.resource, Resource::Tags | Resource::Referrers(_))
    }

    fn pinned(&self, version: &str) -> Option<Self> {
        Some(Self {
            resource: Resource::Manifest(Digest::parse(version)?),
            variant: String::new(),
        })
    }

    fn fetch<'a>(
        &'a self,
        upstream: &'a Upstream,
        caller: &'a Caller,
    ) -> BoxFuture<'a, Result<MetadataResponse, MirrorError>> {
        match self.resource {
            Resource::Tags | Resource::Referrers(_) => self.list(upstream, caller).boxed(),
            _ => self.describe(upstream, caller).boxed(),
        }
    }
}

/// A check whether a registry needs no credentials. The response has the header `x-open` if so.
#[derive(Clone)]
pub(super) struct IsOpen;

impl MetadataRequest for IsOpen {
    fn name(&self) -> String {
        "open".into()
    }

    fn is_immutable(&self) -> bool {
        true
    }

    fn pinned(&self, _: &str) -> Option<Self> {
        None
    }

    fn fetch<'a>(
        &'a self,
        upstream: &'a Upstream,
        caller: &'a Caller,
    ) -> BoxFuture<'a, Result<MetadataResponse, MirrorError>> {
        async move {
            let request = upstream.request(Method::GET, "/v2/");
            let response = upstream.metadata_client(caller).send(request).await?;
            let mut metadata = MetadataResponse {
                status: 200,
                ..MetadataResponse::default()
            };
            if response.status() == 200 {
                metadata.set_header("x-open", "true");
            }
            Ok(metadata)
        }
        .boxed()
    }
}
