//! Fetches the metadata of a repository or a file, and hides Xet and the download hosts in it.

use std::sync::Arc;

use futures_util::{FutureExt, future::BoxFuture};
use http::{HeaderMap, Method};
use infinicache_hub::{Entry, EntryKind, FileInfo, Revision, is_commit};
use infinicache_origin::WebResponse;
use infinicache_web::json::Json;
use url::Url;

use super::{image, listing, lookup::HubRequest, route::Operation, xet};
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

/// The maximum length of a link that is kept with its response. Many servers refuse longer request lines.
const MAX_LINK_LEN: usize = 8 << 10;

impl HubRequest {
    fn target(&self) -> String {
        let query = self.query.as_ref().map(|it| format!("?{it}"));
        self.route.path() + &query.unwrap_or_default()
    }

    async fn describe_file(
        &self,
        upstream: &Upstream,
        caller: &Caller,
    ) -> Result<MetadataResponse, MirrorError> {
        let (sizes, repository) = (upstream.sizes.clone(), caller.repository.clone());
        // The redirect for a small file lacks only its size, so following it is rarely worth a request.
        let linked_size = Arc::new(move |headers: &HeaderMap| {
            let listed = || {
                sizes.get(&(
                    repository.clone(),
                    FileInfo::linked_etag(headers)?.to_owned(),
                ))
            };
            FileInfo::linked_size(headers).or_else(listed)
        });
        let mut request = upstream.request(Method::HEAD, &self.route.path());
        let size_of = linked_size.clone();
        request.is_final = Some(Arc::new(move |headers| size_of(headers).is_some()));
        let response = upstream.fetch_metadata(caller, request.clone()).await?;
        let linked_size =
            linked_size(response.headers()).filter(|_| response.status().is_redirection());
        let is_final = linked_size.is_some();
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
        let incomplete =
            || MirrorError::invalid("the hub does not state the file's commit, ETag and size");
        let own_size = linked_size.or(response.size());
        let file = FileInfo::parse(response.headers(), own_size, response.link().is_none());
        let file = file.ok_or_else(incomplete)?;
        metadata.link = link_of(upstream, &request.url, &response, &file.commit);
        metadata.size = file.size;
        drop(response);
        if metadata.size.is_none() {
            request.method = Method::GET;
            let response = upstream.fetch_metadata(caller, request).await?;
            metadata.size = match (response.status().as_u16(), response.size()) {
                (200, None) => Some(response.bytes(MAX_BODY_BYTES).await?.len() as u64),
                (status, size) => size.filter(|_| status == 200),
            };
        }
        let size = metadata.size.ok_or_else(incomplete)?;
        let etag = format!("\"{}\"", file.etag);
        metadata.status = 200;
        let content_type = metadata.header("content-type").filter(|_| !is_final);
        let content_type = content_type
            .unwrap_or("application/octet-stream")
            .to_owned();
        metadata.set_header("content-type", content_type);
        metadata.set_header("etag", &etag);
        metadata.set_header("x-linked-etag", etag);
        metadata.set_header("x-linked-size", size.to_string());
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
            form.attach_to(&mut request);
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
        Json::parse(&metadata.body)
            .ok_or_else(|| MirrorError::invalid("the hub's answer is not JSON"))?;
        if self.route.operation == Operation::Info {
            metadata.version = Revision::parse(metadata.body.clone()).map(|it| it.commit);
        } else if self.route.operation == Operation::Tree {
            for entry in Entry::parse_page(&metadata.body).flatten() {
                if let (EntryKind::SmallFile, Some(hash)) = (entry.kind, entry.hash) {
                    upstream
                        .sizes
                        .insert((caller.repository.clone(), hash), entry.size);
                }
            }
        }
        metadata.body = xet::remove_fields(&metadata.body);
        Ok(metadata)
    }
}

/// Returns the URL from which `response` says that the file of `commit` can be downloaded.
fn link_of(
    upstream: &Upstream,
    asked: &Url,
    response: &WebResponse,
    commit: &str,
) -> Option<String> {
    let url = match response
        .header("location")
        .filter(|_| response.status().is_redirection())
    {
        Some(location) => {
            let base = response.redirected_to().unwrap_or(asked);
            upstream.api.resolve(base, location).ok()?
        }
        None => response.redirected_to()?.clone(),
    };
    // Any other URL may name the branch, as after a rename, and so lead to another version later.
    let is_fixed =
        FileInfo::linked_size(response.headers()).is_some() || url.path().contains(commit);
    (is_fixed && url.as_str().len() <= MAX_LINK_LEN).then(|| url.into())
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

    /// A proxy with a list of allowed paths often lacks these, which downloads do not need.
    fn is_optional(&self) -> bool {
        matches!(self.route.operation, Operation::Refs | Operation::Commits)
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
        listing::derive(self, stored).boxed()
    }
}
