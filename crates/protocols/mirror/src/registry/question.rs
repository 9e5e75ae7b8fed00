//! Asks a registry about a tag, a manifest, a blob or a list.
//!
//! Tags, manifests and blobs are described by a `HEAD`, which Docker Hub does not count as a pull.

use futures_util::{FutureExt, future::BoxFuture};
use http::{
    HeaderMap, HeaderValue, Method,
    header::{ACCEPT, RANGE},
};

use super::route::Resource;
use crate::{
    answer::{Answer, MAX_BODY_BYTES},
    answers::Question,
    credentials::Caller,
    digest::Digest,
    error::MirrorError,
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
/// that accept the same types therefore share their answers.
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
pub(super) struct RegistryQuestion {
    pub(super) resource: Resource,
    /// The accepted types for a tag, the query for a list, and otherwise empty.
    pub(super) variant: String,
}

impl RegistryQuestion {
    async fn describe(&self, upstream: &Upstream, caller: &Caller) -> Result<Answer, MirrorError> {
        let mut request = upstream.request(Method::HEAD, &self.resource.path(&caller.repository));
        let (expected, is_blob) = match &self.resource {
            Resource::Manifest(digest) => (Some(digest), false),
            Resource::Blob(digest) => (Some(digest), true),
            _ => (None, false),
        };
        request.headers = match expected {
            Some(_) => headers_for(&self.resource),
            None => accepting(&self.variant),
        };
        let mut response = upstream.ask(caller, request.clone()).await?;
        let mut digest = expected
            .cloned()
            .or_else(|| Digest::parse(response.header(DIGEST)?));
        // A download host may accept its link only for a `GET`, and not every registry states all.
        let is_refused =
            response.link().is_none() && matches!(response.status().as_u16(), 401 | 403 | 404);
        let is_enough =
            is_refused || response.status() == 200 && digest.is_some() && response.size().is_some();
        if !is_enough {
            drop(response);
            request.method = Method::GET;
            request
                .headers
                .extend(is_blob.then(|| (RANGE, HeaderValue::from_static("bytes=0-0"))));
            response = upstream.ask(caller, request).await?;
        }
        upstream::check(&response)?;
        if !response.status().is_success() {
            return Ok(Answer::of(&response, &[]));
        }
        let mut answer = Answer::of(&response, &["content-type"]);
        answer.status = 200;
        if is_blob {
            let size = response.size().ok_or_else(|| {
                MirrorError::invalid("the registry does not state the blob's size")
            })?;
            answer.size = Some(size);
            answer
                .headers
                .insert("content-type".into(), "application/octet-stream".into());
        } else if is_enough {
            answer.size = response.size();
        } else {
            answer.body = response.bytes(MAX_MANIFEST_BYTES).await?;
            let actual = expected.map_or_else(
                || Digest::sha256_of(&answer.body),
                |digest| {
                    let mut hasher = digest.hasher(answer.body.len() as u64);
                    hasher.update(&[&answer.body]);
                    hasher.finish()
                },
            );
            if expected.is_some_and(|it| *it != actual) {
                return Err(MirrorError::Mismatch);
            }
            digest = Some(actual);
        }
        answer.version = digest.as_ref().map(Digest::to_text);
        if let Some(digest) = answer.version.clone() {
            answer
                .headers
                .insert("etag".into(), format!("\"{digest}\""));
            answer.headers.insert(DIGEST.into(), digest);
        }
        Ok(answer)
    }

    async fn list(&self, upstream: &Upstream, caller: &Caller) -> Result<Answer, MirrorError> {
        let mut target = self.resource.path(&caller.repository);
        if !self.variant.is_empty() {
            target = format!("{target}?{}", self.variant);
        }
        let response = upstream
            .ask(caller, upstream.request(Method::GET, &target))
            .await?;
        upstream::check(&response)?;
        let mut answer = Answer::of(&response, &["content-type", "oci-filters-applied"]);
        answer.next = upstream.next_page(&response, &target);
        answer.body = response.bytes(MAX_BODY_BYTES).await?;
        Ok(answer)
    }
}

impl Question for RegistryQuestion {
    fn name(&self) -> String {
        format!("{} {}", self.resource.path(""), self.variant)
    }

    fn is_immutable(&self) -> bool {
        matches!(self.resource, Resource::Manifest(_) | Resource::Blob(_))
    }

    fn pinned(&self, version: &str) -> Option<Self> {
        Some(Self {
            resource: Resource::Manifest(Digest::parse(version)?),
            variant: String::new(),
        })
    }

    fn ask<'a>(
        &'a self,
        upstream: &'a Upstream,
        caller: &'a Caller,
    ) -> BoxFuture<'a, Result<Answer, MirrorError>> {
        match self.resource {
            Resource::Tags | Resource::Referrers(_) => self.list(upstream, caller).boxed(),
            _ => self.describe(upstream, caller).boxed(),
        }
    }
}

/// Asks whether a registry needs no credentials at all. The answer has the header `x-open` if so.
#[derive(Clone)]
pub(super) struct IsOpen;

impl Question for IsOpen {
    fn name(&self) -> String {
        "open".into()
    }

    fn is_immutable(&self) -> bool {
        true
    }

    fn pinned(&self, _: &str) -> Option<Self> {
        None
    }

    fn ask<'a>(
        &'a self,
        upstream: &'a Upstream,
        caller: &'a Caller,
    ) -> BoxFuture<'a, Result<Answer, MirrorError>> {
        async move {
            let request = upstream.request(Method::GET, "/v2/");
            let is_open = upstream.questions(caller).send(request).await?.status() == 200;
            Ok(Answer {
                status: 200,
                headers: is_open
                    .then(|| ("x-open".into(), "true".into()))
                    .into_iter()
                    .collect(),
                ..Answer::default()
            })
        }
        .boxed()
    }
}
