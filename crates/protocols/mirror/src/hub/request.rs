//! Fetches the metadata of a repository or a file, and hides Xet and the download hosts in it.

use std::sync::Arc;

use bytes::Bytes;
use futures_util::{FutureExt, future::BoxFuture};
use http::{HeaderName, HeaderValue, Method, header::CONTENT_TYPE};
use infinicache_origin::json::Json;
use tokio::sync::OwnedSemaphorePermit;

use super::{
    image, listing,
    route::{Operation, Route, is_commit},
    xet,
};
use crate::{
    credentials::Caller,
    digest::name_of,
    error::MirrorError,
    intermediary::is_html,
    request::{MetadataRequest, Stored},
    response::{MAX_BODY_BYTES, MetadataResponse},
    upstream::{self, Upstream},
};

/// The headers that clients get.
const HEADERS: [&str; 5] = [
    "content-type",
    "x-repo-commit",
    "x-error-code",
    "x-error-message",
    "x-total-count",
];

/// The maximum length of an ETag, which clients use as a file name.
const MAX_ETAG_LEN: usize = 200;

/// A request for a hub's API, or for the metadata of a file.
#[derive(Clone)]
pub(super) struct HubRequest {
    pub(super) route: Route,
    pub(super) query: Option<String>,
    pub(super) form: Option<Arc<Form>>,
    /// The kind of client, if the response depends on it.
    pub(super) agent: Option<image::Agent>,
}

/// The body of a `POST`.
pub(super) struct Form {
    pub(super) content_type: HeaderValue,
    pub(super) body: Bytes,
    /// Counts a long body for as long as it is in memory.
    pub(super) _permit: Option<OwnedSemaphorePermit>,
}

impl HubRequest {
    pub(super) fn new(route: Route, query: Option<&str>) -> Self {
        Self {
            route,
            query: query.map(Into::into),
            form: None,
            agent: None,
        }
    }

    fn target(&self) -> String {
        let query = self.query.as_ref().map(|it| format!("?{it}"));
        self.route.path() + &query.unwrap_or_default()
    }

    async fn describe_file(
        &self,
        upstream: &Upstream,
        caller: &Caller,
    ) -> Result<MetadataResponse, MirrorError> {
        let mut request = upstream.request(Method::HEAD, &self.route.path());
        request.final_header = Some(HeaderName::from_static("x-linked-size"));
        let mut response = upstream.fetch_metadata(caller, request.clone()).await?;
        let linked_size = response
            .header("x-linked-size")
            .and_then(|it| it.parse().ok());
        let is_final = linked_size.is_some() && response.status().is_redirection();
        if !is_final {
            upstream::check(&response)?;
        }
        let mut metadata = MetadataResponse::of(&response, &HEADERS);
        metadata.version = metadata
            .header("x-repo-commit")
            .filter(|it| is_commit(it))
            .map(Into::into);
        if response.status().is_client_error() {
            return Ok(metadata);
        }
        // The ETag of a download host is another hash than the one that clients expect.
        let own_etag = response
            .header("etag")
            .filter(|_| response.link().is_none());
        let etag = response
            .header("x-linked-etag")
            .or(own_etag)
            .unwrap_or_default();
        let etag = format!("\"{}\"", etag.trim_start_matches("W/").trim_matches('"'));
        metadata.size = linked_size.or(response.size());
        if metadata.size.is_none() {
            drop(response);
            request.method = Method::GET;
            response = upstream.fetch_metadata(caller, request).await?;
            metadata.size = match (response.status().as_u16(), response.size()) {
                (200, None) => Some(response.bytes(MAX_BODY_BYTES).await?.len() as u64),
                (status, size) => size.filter(|_| status == 200),
            };
        }
        let size = metadata
            .size
            .filter(|_| metadata.version.is_some() && (3..MAX_ETAG_LEN).contains(&etag.len()));
        let size = size.ok_or_else(|| {
            MirrorError::invalid("the hub does not state the file's commit, ETag and size")
        })?;
        metadata.status = 200;
        let content_type = metadata.header("content-type").filter(|_| !is_final);
        let content_type = content_type
            .unwrap_or("application/octet-stream")
            .to_owned();
        let headers = [
            ("content-type", content_type),
            ("etag", etag.clone()),
            ("x-linked-etag", etag),
            ("x-linked-size", size.to_string()),
        ];
        metadata
            .headers
            .extend(headers.map(|(name, value)| (name.to_owned(), value)));
        Ok(metadata)
    }

    async fn call_api(
        &self,
        upstream: &Upstream,
        caller: &Caller,
    ) -> Result<MetadataResponse, MirrorError> {
        let target = self.target();
        let mut request = upstream.request(Method::GET, &target);
        if let Some(form) = &self.form {
            (request.method, request.body) = (Method::POST, form.body.clone());
            request
                .headers
                .insert(CONTENT_TYPE, form.content_type.clone());
        }
        let response = upstream.send(&upstream.api, caller, request).await?;
        upstream::check(&response)?;
        let mut metadata = MetadataResponse::of(&response, &HEADERS);
        metadata.next = upstream.next_page(&response, &target);
        // The hub confirms a permission with `OK`, under any media type.
        let is_text = self.route.operation == Operation::AuthCheck;
        let is_html = is_html(&response);
        metadata.body = response.bytes(MAX_BODY_BYTES).await?;
        let is_markup = is_html && metadata.body.contains(&b'<');
        if metadata.status != 200 || is_text && !is_markup {
            return Ok(metadata);
        }
        let document = Json::parse(&metadata.body)
            .ok_or_else(|| MirrorError::invalid("the hub's answer is not JSON"))?;
        if self.route.operation == Operation::Info {
            metadata.version = document.get("sha").string().filter(|sha| is_commit(sha));
        }
        metadata.body = xet::remove_fields(&metadata.body);
        Ok(metadata)
    }
}

impl MetadataRequest for HubRequest {
    fn name(&self) -> String {
        let form = self
            .form
            .as_ref()
            .map(|it| name_of([it.content_type.as_bytes(), &it.body]));
        let agent = self.agent.map(|it| it.name().to_owned());
        format!("{} {}", self.target(), form.or(agent).unwrap_or_default())
    }

    fn is_immutable(&self) -> bool {
        self.route.operation == Operation::Blob
            || self.route.revision.as_deref().is_some_and(is_commit)
    }

    /// The hub hides the hashes of a gated repository's files from those who may not read them.
    fn is_personal(&self) -> bool {
        !matches!(self.route.operation, Operation::File | Operation::Blob)
    }

    fn branch(&self) -> Option<&str> {
        let default = (self.route.operation == Operation::Info).then_some("main");
        self.route
            .revision
            .as_deref()
            .or(default)
            .filter(|it| !is_commit(it))
    }

    fn pinned(&self, version: &str) -> Option<Self> {
        Some(Self {
            route: self.route.at(version),
            ..self.clone()
        })
    }

    fn fetch<'a>(
        &'a self,
        upstream: &'a Upstream,
        caller: &'a Caller,
    ) -> BoxFuture<'a, Result<MetadataResponse, MirrorError>> {
        match self.route.operation {
            Operation::File => self.describe_file(upstream, caller).boxed(),
            Operation::Manifest => {
                image::manifest(&self.route, self.agent, upstream, caller).boxed()
            }
            Operation::Blob => image::describe_blob(&self.route, upstream, caller).boxed(),
            _ => self.call_api(upstream, caller).boxed(),
        }
    }

    fn derive<'a>(&'a self, stored: &'a Stored<'a>) -> BoxFuture<'a, Option<MetadataResponse>> {
        let request = listing::Request {
            route: &self.route,
            query: self.query.as_deref().unwrap_or_default(),
            form: self.form.as_ref().map(|it| (&it.content_type, &*it.body)),
        };
        listing::derive(request, stored, Self::new).boxed()
    }
}
