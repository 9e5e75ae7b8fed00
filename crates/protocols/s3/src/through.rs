//! Passes writes to the origin of a bucket with `write=through`.
//!
//! An S3 origin gets the client's request, so it decides about conditions and keeps multipart
//! uploads itself. The cached object is dropped before and after each write: before, in case this
//! process dies; after, because a reader may have fetched the old object in between.

use std::{io, sync::Arc};

use bytes::Bytes;
use futures_util::{
    FutureExt, Stream, StreamExt, TryStreamExt,
    future::BoxFuture,
    stream::{self, BoxStream},
};
use http::{HeaderMap, HeaderName, HeaderValue, Method, StatusCode, header};
use hyper::body::Frame;
use infinicache_host::task;
use infinicache_http::{Response, Store};
use infinicache_origin::{ForwardRequest, Origin, WriteCondition, xml};

use crate::{
    call::Call,
    error::{Result, S3Error},
    metadata::Metadata,
    payload::digest::{Content, PendingDigests},
    response,
    xml::escape,
};

/// The parameters of a request that the origin gets.
const PARAMETERS: [&str; 5] = [
    "max-parts",
    "part-number-marker",
    "partNumber",
    "uploadId",
    "uploads",
];

type Frames = BoxStream<'static, io::Result<Frame<Bytes>>>;

/// A key at an origin.
#[derive(Clone)]
pub(crate) struct OriginKey {
    pub(crate) origin: Arc<Origin>,
    /// The key at the origin.
    pub(crate) name: Bytes,
    stored_key: Bytes,
}

impl OriginKey {
    /// Returns the origin of a stored key or prefix, if it has one.
    pub(crate) fn of(call: &Call, stored_key: Bytes) -> Option<Self> {
        let (origin, name) = call.services.buckets.origin(&stored_key)?;
        Some(Self {
            origin,
            name,
            stored_key,
        })
    }

    /// Returns the name of another stored key, if that has the same origin.
    pub(crate) fn key_of(&self, call: &Call, stored_key: &Bytes) -> Option<Bytes> {
        let other = Self::of(call, stored_key.clone())?;
        Arc::ptr_eq(&self.origin, &other.origin).then_some(other.name)
    }
}

/// A client's request on its way to an origin.
pub(crate) struct Through {
    key: OriginKey,
    store: Store,
    request: ForwardRequest,
    /// The bucket and key that the client has named.
    names: (String, String),
}

impl Through {
    pub(crate) fn new(call: &Call, key: OriginKey) -> Self {
        let query = call
            .target
            .query
            .iter()
            .filter(|it| PARAMETERS.contains(&it.0));
        Self {
            key,
            store: call.services.objects.clone(),
            request: ForwardRequest {
                method: call.request.method.clone(),
                query: query
                    .map(|(name, value)| (name.into(), value.into()))
                    .collect(),
                headers: call.request.headers.clone(),
                ..ForwardRequest::default()
            },
            names: (call.bucket.name.clone(), call.target.key.clone()),
        }
    }

    /// Sends a request without a body, and returns the origin's response.
    pub(crate) async fn send(self) -> Result<Response> {
        self.respond(stream::empty().boxed()).await
    }

    /// Sends PutObject or UploadPart, and returns the origin's response.
    pub(crate) async fn put(mut self, content: Content) -> Result<Response> {
        self.request.length = content.length.ok_or(S3Error::MISSING_LENGTH)?;
        self.respond(frames(content)).await
    }

    /// Sends the bytes of a copy as PutObject or UploadPart, and returns their ETag.
    pub(crate) async fn put_as(mut self, content: Content, metadata: &Metadata) -> Result<String> {
        let mut headers = HeaderMap::new();
        for name in [
            header::IF_MATCH,
            header::IF_NONE_MATCH,
            HeaderName::from_static("x-amz-storage-class"),
        ] {
            headers.extend(self.request.headers.remove(&name).map(|it| (name, it)));
        }
        headers.extend(
            metadata
                .iter()
                .filter_map(|(name, value)| to_header(name, value)),
        );
        self.request.headers = headers;
        let response = self.put(content).await?;
        let etag = response
            .headers()
            .get(header::ETAG)
            .and_then(|it| it.to_str().ok());
        Ok(etag.unwrap_or_default().to_owned())
    }

    /// Sends CopyObject or UploadPartCopy within the origin, and returns the result's root element.
    pub(crate) fn copy(mut self, source: Bytes) -> BoxFuture<'static, Result<String>> {
        self.request.copy_source = Some(source.into());
        self.document(Bytes::new())
    }

    /// Sends a request with a short body, and returns the result's root element.
    pub(crate) fn document(mut self, body: Bytes) -> BoxFuture<'static, Result<String>> {
        self.request.length = body.len() as u64;
        self.request.headers.remove("x-amz-trailer");
        let frames = stream::iter([Ok(Frame::data(body))]).boxed();
        async { Ok(self.forward(frames).await?.into_body()) }.boxed()
    }

    /// Writes a file, and returns its ETag.
    pub(crate) async fn put_file(self, content: Content) -> Result<String> {
        let text = |name| {
            self.request
                .headers
                .get(name)
                .map(|it| it.to_str().unwrap_or_default())
        };
        let condition = match (text(header::IF_MATCH), text(header::IF_NONE_MATCH)) {
            (None, None) => WriteCondition::Always,
            (Some(etag), None) => WriteCondition::IfMatch(etag.into()),
            (None, Some("*")) => WriteCondition::IfAbsent,
            _ => {
                return Err(
                    S3Error::NOT_IMPLEMENTED.because("If-None-Match must be *, without If-Match")
                );
            }
        };
        let length = content.length.ok_or(S3Error::MISSING_LENGTH)?;
        let OriginKey { origin, name, .. } = self.key.clone();
        let writing = async move {
            Ok(origin
                .put(&name, condition, length, frames(content))
                .await?)
        };
        Ok(self
            .invalidating(writing.boxed())
            .await?
            .etag
            .unwrap_or_default())
    }

    /// Deletes the key, unless it has another ETag than `if_match`.
    pub(crate) async fn delete(mut self, if_match: Option<&str>) -> Result<()> {
        if self.key.origin.supports_forwarding() {
            let condition =
                if_match.map(|it| to_header("if-match", it).ok_or(S3Error::INVALID_ARGUMENT));
            self.request = ForwardRequest {
                method: Method::DELETE,
                headers: condition.transpose()?.into_iter().collect(),
                ..ForwardRequest::default()
            };
            return self.send().await.map(drop);
        }
        let condition = if_match.map_or(WriteCondition::Always, |it| {
            WriteCondition::IfMatch(it.into())
        });
        let OriginKey { origin, name, .. } = self.key.clone();
        let deleting = async move { Ok(origin.delete(&name, condition).await?) };
        self.invalidating(deleting.boxed()).await
    }

    async fn respond(self, frames: Frames) -> Result<Response> {
        let (head, root) = self.forward(frames).await?.into_parts();
        let mut response = match &root[..] {
            "" => response::empty(head.status),
            root => response::root_element(root),
        };
        for (name, value) in &head.headers {
            if name == header::ETAG || name.as_str().starts_with("x-amz-checksum-") {
                response.headers_mut().insert(name, value.clone());
            }
        }
        Ok(response)
    }

    /// Sends the request. The body of the result is the root element of the origin's document.
    async fn forward(self, frames: Frames) -> Result<http::Response<String>> {
        let (key, request) = (self.key.clone(), self.request.clone());
        let has = |name| request.query.iter().any(|it| it.0 == name);
        let is_completion = request.method == Method::POST && has("uploadId");
        let changes_object = is_completion || !has("uploadId") && !has("uploads");
        let sending =
            async move { Ok(key.origin.forward(&key.name, &request, frames).await?) }.boxed();
        let response = if changes_object {
            self.invalidating(sending).await?
        } else {
            sending.await?
        };
        let (head, body) = response.into_parts();
        let text = String::from_utf8_lossy(&body);
        let root = text.split_once("?>").map_or(&text[..], |it| it.1).trim();
        if !head.status.is_success() || root.starts_with("<Error") {
            return Err(self.error(head.status, root));
        }
        let (bucket, key) = &self.names;
        let mut root = root.to_owned();
        for (name, text) in [
            ("Bucket", bucket),
            ("Key", key),
            ("Location", &format!("/{bucket}/{key}")),
        ] {
            replace_text(&mut root, name, text);
        }
        Ok(http::Response::from_parts(head, root))
    }

    /// Converts an origin's error, and drops what would describe the origin or its credentials.
    fn error(&self, status: StatusCode, document: &str) -> S3Error {
        let code = xml::text(document, "Code").unwrap_or_else(|| "InternalError".into());
        let message = xml::text(document, "Message").unwrap_or_default();
        match status.as_u16() {
            200 => S3Error::of_origin(StatusCode::INTERNAL_SERVER_ERROR, code, &message),
            412 if self.request.headers.contains_key(header::IF_NONE_MATCH) => {
                S3Error::condition("If-None-Match")
            }
            ..=399 | 401 | 403 => S3Error::ACCESS_DENIED
                .because(format!("The origin refused the cache: {status}, {code}")),
            _ => S3Error::of_origin(status, code, &message),
        }
    }

    /// Runs `write` between two invalidations of the key, also if the client disconnects.
    async fn invalidating<T: Send + 'static>(
        &self,
        write: BoxFuture<'static, Result<T>>,
    ) -> Result<T> {
        let (store, key) = (self.store.clone(), self.key.stored_key.clone());
        let writing = task::spawn(async move {
            let leader = store.connect().await?;
            leader.invalidate(&key).await?;
            let result = write.await;
            leader.invalidate(&key).await?;
            result
        });
        writing.await.unwrap_or(Err(S3Error::INTERNAL))
    }
}

/// Returns the bytes of `content`, followed by their checksum as a trailer.
fn frames(content: Content) -> Frames {
    fn trailer(digests: PendingDigests) -> impl Stream<Item = io::Result<Frame<Bytes>>> {
        stream::once(async move {
            let checksum = digests.get()?.checksum;
            let header = checksum.and_then(|it| to_header(&it.algorithm.header(), &it.value));
            Ok(Frame::trailers(header.into_iter().collect()))
        })
    }
    content
        .stream
        .map_ok(Frame::data)
        .chain(trailer(content.digests))
        .boxed()
}

fn to_header(name: &str, value: &str) -> Option<(HeaderName, HeaderValue)> {
    name.parse()
        .ok()
        .zip(HeaderValue::from_bytes(value.as_bytes()).ok())
}

/// Replaces the content of the first element called `name`.
fn replace_text(document: &mut String, name: &str, text: &str) {
    let (start, end) = (format!("<{name}>"), format!("</{name}>"));
    if let Some(start) = document.find(&start).map(|at| at + start.len())
        && let Some(length) = document[start..].find(&end)
    {
        document.replace_range(start..start + length, &escape(text));
    }
}
