//! Passes requests to a bucket's origin: writes with `write=through`, and those about tags.
//!
//! An S3 origin gets the client's request, so it decides about conditions and keeps multipart
//! uploads itself. The cached object expires before each write, in case this process dies. It is
//! dropped afterwards, if the origin has accepted the write, and [replaced](crate::writes::staging) by the
//! new one.

use std::{io, sync::Arc};

use bytes::Bytes;
use futures_util::{
    FutureExt, Stream, StreamExt, TryFutureExt, TryStreamExt,
    future::{BoxFuture, try_join},
    stream,
};
use http::{HeaderMap, HeaderName, HeaderValue, Method, StatusCode, header};
use hyper::body::Frame;
use infinicache_host::{fail_point, task};
use infinicache_http::{Response, Store, etag_matches};
use infinicache_origin::{
    CopySource, ForwardRequest, OriginError, WriteCondition, may_still_arrive, xml,
};
use infinicache_web::headers::header_text;
use infinicache_wire::{
    attributes::ETAG,
    write_back::{BacklogRequest, ORIGIN_ETAG, OrderedBypass, ThroughReason},
};
use tokio::sync::oneshot;

use crate::{
    buckets::{Bucket, WriteMode},
    call::Call,
    error::{Result, S3Error},
    etag,
    metadata::{Metadata, STORAGE_CLASS},
    payload::{
        checksum::Algorithm,
        digest::{Content, PendingDigests},
    },
    response::{self, Outcome},
    route::ENCRYPTION,
    writes::{
        key_claim::KeyClaim,
        origin_key::OriginKey,
        origin_retries::{self, Frames},
        staging::Staging,
        write_back::{self, Waiter},
    },
    xml::escape,
};

/// The starts of the names of the origin's response headers that the client gets.
const RESPONSE_HEADERS: [&str; 6] = [
    "etag",
    "last-modified",
    "x-amz-abort-",
    "x-amz-checksum-",
    "x-amz-expiration",
    ENCRYPTION,
];

/// The starts of the names of a copy's headers that also apply to an upload of its bytes.
pub(crate) const COPY_HEADERS: [&str; 6] = [
    "if-match",
    "if-none-match",
    "x-amz-acl",
    "x-amz-expected-bucket-owner",
    ENCRYPTION,
    STORAGE_CLASS,
];

/// A client's request on its way to an origin.
#[derive(Clone)]
pub(crate) struct Through {
    key: OriginKey,
    store: Store,
    waiter: Waiter,
    /// See [`Self::claim_key`].
    claim: Option<Arc<KeyClaim>>,
    request: ForwardRequest,
    bucket: Arc<Bucket>,
    /// The key that the client has named.
    client_key: String,
    staging: Option<Staging>,
    /// Why it is not written back, if its bucket has a backlog.
    reason: ThroughReason,
    /// True if the client cannot know that the origin gets a body, which may need a checksum there.
    needs_checksum: bool,
}

impl Through {
    pub(crate) fn new(call: &Call, key: OriginKey) -> Self {
        let query = call
            .target
            .query
            .iter()
            .filter(|it| ForwardRequest::PARAMETERS.contains(&it.0));
        let reason = match write_back::through_reason(call, &key) {
            Ok(Some(reason)) => reason,
            _ if call.target.query.has("uploadId") || call.target.query.has("tagging") => {
                ThroughReason::Requested
            }
            _ => ThroughReason::Backlog,
        };
        Self {
            reason,
            needs_checksum: call.bucket.mode == WriteMode::Back,
            key,
            store: call.services.objects.clone(),
            waiter: Waiter::of(call),
            claim: None,
            request: ForwardRequest {
                method: call.request.method.clone(),
                query: query
                    .map(|(name, value)| (name.into(), value.into()))
                    .collect(),
                headers: call.request.headers.clone(),
                ..ForwardRequest::default()
            },
            bucket: call.bucket.clone(),
            client_key: call.target.key.clone(),
            staging: Staging::of(call),
        }
    }

    /// Drops all parameters except the one that selects the operation.
    pub(crate) fn about(mut self, parameter: &str) -> Self {
        self.request.query.retain(|it| it.0 == parameter);
        self
    }

    /// Replaces the client's request by one without headers.
    pub(crate) fn replace(mut self, method: Method, query: &[(&str, &str)]) -> Self {
        self.request = ForwardRequest {
            method,
            query: query.iter().map(|it| (it.0.into(), it.1.into())).collect(),
            ..ForwardRequest::default()
        };
        self
    }

    /// Makes this the completion of the origin's upload `id`, with only the client's conditions.
    pub(crate) fn of_overflow(mut self, id: &str) -> Self {
        self.request.method = Method::POST;
        self.request.query = vec![("uploadId".into(), id.into())];
        self.request.headers = only(&self.request.headers, &["if-match", "if-none-match"]);
        self.for_lack_of_room()
    }

    /// Counts this completion as one that did not fit in the backlog.
    pub(crate) fn for_lack_of_room(mut self) -> Self {
        self.reason = ThroughReason::Backlog;
        self
    }

    /// Sets a header.
    pub(crate) fn with(mut self, name: &str, value: &str) -> Self {
        set(&mut self.request.headers, name, value);
        self
    }

    /// Sends a request without a body, and returns the origin's response.
    pub(crate) async fn send(self) -> Result<Response> {
        self.respond(stream::empty().boxed()).await
    }

    /// Sends PutObject or UploadPart, and returns the origin's response.
    pub(crate) async fn put(mut self, mut content: Content) -> Result<Response> {
        self.request.length = content.length.ok_or(S3Error::MISSING_LENGTH)?;
        let Some(staging) = self.staging.clone() else {
            return self.respond(frames(content)).await;
        };
        let staging = staging.with_parts(&content.in_pool);
        let mut query = self.request.query.iter();
        let part = query
            .find(|it| it.0 == "partNumber")
            .map(|it| it.1.parse().unwrap_or(0));
        let staged = staging.tee(part.unwrap_or(0), self.request.length, &mut content.stream);
        let response = self.respond(frames(content)).await?;
        let etag = header_text(response.headers(), header::ETAG);
        if let Some(etag) = etag.map(str::to_owned) {
            staged.commit(&etag).await;
            if part.is_none() {
                staging.fill(vec![(0, etag.clone())], etag).await;
            }
        }
        Ok(response)
    }

    /// Sends CompleteMultipartUpload, whose `document` lists `parts` with their ETags.
    pub(crate) fn complete(
        self,
        document: Bytes,
        parts: Vec<(u16, String)>,
    ) -> BoxFuture<'static, Result<Outcome>> {
        let staging = self.staging.clone();
        let completing = async move {
            let outcome = self.document(document).await?;
            if let Some((staging, etag)) = staging.zip(xml::text(outcome.body(), "ETag")) {
                staging.fill(parts, etag).await;
            }
            Ok(outcome)
        };
        completing.boxed()
    }

    /// Sends AbortMultipartUpload.
    pub(crate) async fn abort(self) -> Result<Response> {
        let staging = self.staging.clone();
        let response = self.send().await?;
        if let Some(staging) = staging {
            staging.discard().await;
        }
        Ok(response)
    }

    /// Sends the bytes of a copy as PutObject or UploadPart, and returns the response's headers.
    pub(crate) async fn put_as(
        mut self,
        content: Content,
        metadata: &Metadata,
    ) -> Result<HeaderMap> {
        let stored = metadata.iter().filter_map(|it| to_header(it.0, it.1));
        self.request.headers = only(&self.request.headers, &COPY_HEADERS);
        self.request.headers.extend(stored);
        self.needs_checksum = true;
        if let Some(algorithm) = content.algorithm {
            self = self.with("x-amz-trailer", &algorithm.header());
        }
        Ok(self.put(content).await?.into_parts().0.headers)
    }

    /// Returns the checksum algorithm of the request's upload, if the origin names one. If it fails
    /// to, it reports the cause for the part.
    pub(crate) async fn upload_algorithm(&self) -> Option<Algorithm> {
        let (_, id) = self.request.query.iter().find(|it| it.0 == "uploadId")?;
        let query = [("uploadId", &id[..]), ("max-parts", "1")];
        let parts = self.clone().replace(Method::GET, &query).exchange().await;
        Algorithm::parse(&xml::text(parts.ok()?.body(), "ChecksumAlgorithm")?).ok()
    }

    /// Sends CopyObject or UploadPartCopy within the origin.
    pub(crate) fn copy(mut self, source: Bytes) -> BoxFuture<'static, Result<Outcome>> {
        self.request.copy_source = Some(source.into());
        self.exchange()
    }

    /// Like [`Self::copy`], for the version on which the client's conditions have been evaluated.
    pub(crate) fn copy_version(
        mut self,
        source: &CopySource,
    ) -> BoxFuture<'static, Result<Outcome>> {
        for name in only(&self.request.headers, &["x-amz-copy-source-if-"]).keys() {
            self.request.headers.remove(name);
        }
        self.with("x-amz-copy-source-if-match", &source.etag)
            .copy(source.key.clone())
    }

    /// Sends a request without a body.
    pub(crate) fn exchange(self) -> BoxFuture<'static, Result<Outcome>> {
        self.document(Bytes::new())
    }

    /// Sends a request with a short body.
    pub(crate) fn document(mut self, body: Bytes) -> BoxFuture<'static, Result<Outcome>> {
        self.request.length = body.len() as u64;
        self.request.headers.remove("x-amz-trailer");
        let frames = stream::iter([Ok(Frame::data(body))]).boxed();
        self.forward(frames).boxed()
    }

    /// Writes a file, and returns its ETag. Unless the caller `needs_md5`, that is the MD5 only if
    /// the file system has recorded it, so that reads report the same.
    pub(crate) async fn put_file(
        mut self,
        mut content: Content,
        needs_md5: bool,
    ) -> Result<String> {
        self.claim_key().boxed().await?;
        let conditions = only(&self.request.headers, &["if-match", "if-none-match"]);
        if self.bucket.mode != WriteMode::Back || !conditions.is_empty() {
            self.follow_backlog().boxed().await?;
            return self.write_file(content, needs_md5).await;
        }
        // A file appears only once its stream ends. So the client can send during the wait.
        let (flushed, is_flushed) = oneshot::channel();
        let end = is_flushed.map(|result| result.map(|()| Bytes::new()).map_err(io::Error::other));
        content.stream = content.stream.chain(end.into_stream()).boxed();
        let writing = self.clone().write_file(content, needs_md5);
        let following = self.follow_backlog().boxed().map_ok(|()| flushed.send(()));
        let (_, etag) = try_join(following, writing.boxed()).await?;
        Ok(etag)
    }

    async fn write_file(mut self, mut content: Content, needs_md5: bool) -> Result<String> {
        let text = |name| {
            self.request
                .headers
                .get(name)
                .map(|it| it.to_str().unwrap_or_default())
        };
        let condition = match (text(header::IF_MATCH), text(header::IF_NONE_MATCH)) {
            (if_match, None) => self.file_condition(if_match).await?,
            (None, Some("*")) => WriteCondition::IfAbsent,
            _ => {
                return Err(
                    S3Error::NOT_IMPLEMENTED.because("If-None-Match must be *, without If-Match")
                );
            }
        };
        let length = content.length.ok_or(S3Error::MISSING_LENGTH)?;
        let OriginKey { origin, name, .. } = self.key.clone();
        self.staging = self
            .staging
            .take()
            .map(|staging| staging.with_parts(&content.in_pool));
        let staging = self.staging.as_ref();
        let staged = staging.map(|staging| staging.tee(0, length, &mut content.stream));
        let writing = async move {
            let digests = content.digests.clone();
            let md5 = || etag::to_md5(&digests.get().ok()?.etag);
            let file = origin
                .put(&name, condition, length, frames(content), md5)
                .await?;
            let md5 = file.md5.or(md5().filter(|_| needs_md5));
            let shown = md5.map_or_else(|| etag::shown(&file.etag), etag::of_md5);
            Ok((shown, file.etag))
        };
        let (shown, etag) = self
            .invalidating(writing.boxed(), |_| StatusCode::OK)
            .await?;
        if let Some((staging, staged)) = self.staging.zip(staged) {
            staged.commit(&etag).await;
            staging.fill(vec![(0, etag.clone())], etag).await;
        }
        Ok(shown)
    }

    async fn file_condition(&self, if_match: Option<&str>) -> Result<WriteCondition> {
        let Some(list) = if_match else {
            return Ok(WriteCondition::Always);
        };
        let etag = self.bucket.md5s.file_etag(&self.key, list).await?;
        Ok(WriteCondition::IfMatch(etag))
    }

    /// Deletes the key, unless it has another ETag than `if_match`.
    pub(crate) async fn delete(mut self, if_match: Option<&str>) -> Result<()> {
        if self.key.origin.supports_forwarding() {
            let condition =
                if_match.map(|it| to_header("if-match", it).ok_or(S3Error::INVALID_ARGUMENT));
            self = self.replace(Method::DELETE, &[]);
            self.request.headers.extend(condition.transpose()?);
            return self.send().await.map(drop);
        }
        self.claim_key().boxed().await?;
        self.follow_backlog().boxed().await?;
        let condition = self.file_condition(if_match).await?;
        let OriginKey { origin, name, .. } = self.key.clone();
        let deleting = async move { Ok(origin.delete(&name, condition).await?) };
        self.invalidating(deleting.boxed(), |()| StatusCode::OK)
            .await
    }

    async fn respond(self, frames: Frames) -> Result<Response> {
        self.forward(frames).await.map(response::of_outcome)
    }

    /// Keeps conditional writes of the key out of the backlog until this change has ended. It must
    /// precede [`Self::follow_backlog`], which waits for those that are already there.
    async fn claim_key(&mut self) -> Result<()> {
        let key = self.key.stored_key.clone();
        let claim = KeyClaim::new(&self.store, key, &self.request.headers, self.bucket.mode);
        self.claim = Some(Arc::new(claim.await?));
        Ok(())
    }

    /// Waits until the origin has all earlier writes of the bucket, which may be left from when it had
    /// `write=back`, and until no earlier request can change a claimed key. Then replaces the ETags of those
    /// writes in the request's conditions by the origin's own.
    async fn follow_backlog(&mut self) -> Result<()> {
        let OriginKey {
            stored_key, name, ..
        } = &self.key;
        let request = match &self.claim {
            Some(claim) => BacklogRequest::BypassInOrder(OrderedBypass {
                id: claim.id(),
                reason: self.reason,
                before: None,
            }),
            None => BacklogRequest::Bypass(self.reason),
        };
        match self.waiter.wait(stored_key, request).await {
            Ok(true) => {}
            // The user of a front that only writes through need not be allowed this command.
            Err(error)
                if self.bucket.mode != WriteMode::Back
                    && error.code == S3Error::ACCESS_DENIED.code =>
            {
                return Ok(());
            }
            other => return other.map(drop),
        }
        let prefix = &stored_key[..stored_key.len() - name.len()];
        let source = self
            .request
            .copy_source
            .as_ref()
            .map(|it| Bytes::from([prefix, it].concat()));
        for (header, key) in [
            ("if-match", Some(stored_key)),
            ("x-amz-copy-source-if-match", source.as_ref()),
            ("x-amz-copy-source-if-none-match", source.as_ref()),
        ] {
            if let Some((list, key)) = header_text(&self.request.headers, header).zip(key)
                && let Some(object) = self.store.find(key, 0..0).await?
                && object
                    .attribute(ETAG)
                    .is_some_and(|it| etag_matches(list, it))
                && let Some(etag) = object.attribute(ORIGIN_ETAG)
            {
                set(&mut self.request.headers, header, etag);
            }
        }
        Ok(())
    }

    /// Replaces an opaque ETag in the request's conditions by the origin's own, if it is current.
    async fn translate_conditions(&mut self) -> Result<()> {
        let source = self.request.copy_source.as_deref();
        for (name, key) in [
            ("if-match", Some(&self.key.name[..])),
            ("if-none-match", Some(&self.key.name[..])),
            ("x-amz-copy-source-if-match", source),
            ("x-amz-copy-source-if-none-match", source),
        ] {
            let list = header_text(&self.request.headers, name);
            let Some((list, key)) = list.filter(|it| etag::has_opaque(it)).zip(key) else {
                continue;
            };
            let info = match self.key.origin.stat(key).await {
                Err(OriginError::NotFound) => continue,
                info => info?,
            };
            if let Some(current) = etag::at_origin(list, &info) {
                set(&mut self.request.headers, name, current);
            }
        }
        Ok(())
    }

    /// Sends the request, and returns the origin's response in the terms of the client's bucket.
    async fn forward(mut self, frames: Frames) -> Result<Outcome> {
        let request = &self.request;
        let has = |name| request.query.iter().any(|it| it.0 == name);
        let is_about_parts = has("uploads") || has("uploadId") && request.method != Method::POST;
        let (is_write, is_about_tags) = (!request.method.is_safe(), has("tagging"));
        if is_write && !is_about_parts && !is_about_tags {
            self.claim_key().boxed().await?;
        }
        if is_write && !is_about_parts || self.request.copy_source.is_some() {
            self.follow_backlog().boxed().await?;
        }
        self.translate_conditions().boxed().await?;
        let key = self.key.clone();
        let request = self.request.clone();
        let needs_checksum = self.needs_checksum;
        if needs_checksum {
            // If the body is held for its MD5, the client sees no progress while a slow origin takes it.
            self.waiter.keep_alive();
        }
        let claim = self.claim.clone();
        let sending = async move {
            let result = if needs_checksum {
                origin_retries::forward(&key, &request, frames).await
            } else {
                key.origin.forward(&key.name, &request, frames).await
            };
            if let Some(claim) = claim
                && may_still_arrive(&result)
                && !fail_point("doubtful_claims_are_kept")
            {
                claim.keep_in_doubt(key.origin.settle_time());
            }
            Ok(result?)
        }
        .boxed();
        let response = if is_write && !is_about_parts && !is_about_tags {
            self.invalidating(sending, http::Response::status).await?
        } else {
            sending.await?
        };
        let (mut head, body) = response.into_parts();
        let text = String::from_utf8_lossy(&body);
        let root = text.split_once("?>").map_or(&text[..], |it| it.1).trim();
        if !head.status.is_success() || root.starts_with("<Error") {
            return Err(self.error(head.status, root));
        }
        // The bytes are the same, so the cached pages stay. Only the number of tags is outdated.
        if is_write && is_about_tags {
            let leader = self.store.connect().await?;
            leader.revalidate(&self.key.stored_key).await?;
        }
        let (bucket, key) = (&self.bucket.name, &self.client_key);
        let mut root = root.to_owned();
        for (name, text) in [
            ("Bucket", bucket),
            ("Key", key),
            ("Location", &format!("/{bucket}/{key}")),
        ] {
            // A tag has a `Key` too.
            if !is_about_tags {
                replace_text(&mut root, name, text);
            }
        }
        head.headers = only(&head.headers, &RESPONSE_HEADERS);
        // The origin gets the ETags of parts back from the client, so those stay its own.
        if !is_about_parts {
            if let Some(etag) = xml::text(&root, "ETag").filter(|it| !etag::is_valid(it)) {
                replace_text(&mut root, "ETag", &etag::opaque(&etag));
            }
            if let Some(etag) = header_text(&head.headers, header::ETAG).map(etag::shown) {
                set(&mut head.headers, "etag", &etag);
            }
        }
        let mut outcome = Outcome::new(root);
        (*outcome.status_mut(), *outcome.headers_mut()) = (head.status, head.headers);
        Ok(outcome)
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
            429 => S3Error::SLOW_DOWN.because("The origin is limiting requests"),
            ..=399 | 401 | 403 => S3Error::ACCESS_DENIED
                .because(format!("The origin refused the cache: {status}, {code}")),
            _ => S3Error::of_origin(status, code, &message),
        }
    }

    /// Runs `write` and invalidates the key, also if the client disconnects.
    async fn invalidating<T: Send + 'static>(
        &self,
        write: BoxFuture<'static, Result<T>>,
        status_of: fn(&T) -> StatusCode,
    ) -> Result<T> {
        let (store, key) = (self.store.clone(), self.key.stored_key.clone());
        let claim = self.claim.clone();
        let writing = task::spawn(async move {
            let leader = store.connect().await?;
            leader.expire_head(&key).await?;
            let result = write.await;
            let status = result.as_ref().map_or_else(S3Error::status, status_of);
            if status.is_client_error() {
                // A failed condition may mean that the cached version is outdated.
                let _ = leader.revalidate(&key).await;
            } else if status.is_server_error() {
                // The outcome is unknown. The pages stay, and the next read revalidates them.
                leader.expire_head(&key).await?;
            } else {
                leader.invalidate(&key).await?;
            }
            if let Some(claim) = claim {
                claim.end(status.is_success()).await?;
            }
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

/// Returns the headers whose names start with one of `starts`.
fn only(headers: &HeaderMap, starts: &[&str]) -> HeaderMap {
    let is_wanted = |name: &HeaderName| starts.iter().any(|it| name.as_str().starts_with(it));
    let wanted = headers.iter().filter(|it| is_wanted(it.0));
    wanted.map(|it| (it.0.clone(), it.1.clone())).collect()
}

/// Replaces a header, unless its name or value is not valid in HTTP.
fn set(headers: &mut HeaderMap, name: &str, value: &str) {
    if let Some((name, value)) = to_header(name, value) {
        headers.insert(name, value);
    }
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
