//! Passes a client's write on to an S3 origin, signed with the origin's credentials.

use std::{pin::pin, sync::Arc, time::Duration};

use bytes::{BufMut, Bytes, BytesMut};
use futures_util::{Stream, StreamExt, TryStreamExt, stream};
use http_body_util::{BodyExt, StreamBody};
use hyper::{
    HeaderMap, Method, Request, Response, StatusCode,
    body::Frame,
    header::{CONTENT_ENCODING, CONTENT_LENGTH, EXPECT, HeaderName, HeaderValue},
};
use infinicache_host::{blank, clock};
use infinicache_sigv4::CONTENT_SHA256;
use tokio::sync::{Notify, mpsc};

use crate::{
    client::{Client, silence},
    error::OriginError,
    http::RequestBody,
    store::Store,
    write::{CheckedBody, WriteError},
};

/// How many times its timeout an origin may be silent once it has the whole request. It may have to
/// copy gigabytes then.
pub(crate) const COMMIT_TIMEOUTS: u32 = 6;

/// The maximum size of a response in bytes.
const MAX_RESPONSE_BYTES: usize = 4 << 20;

/// The size of a chunk of a body with a trailer. S3 requires at least 8 KiB.
const CHUNK: u64 = 256 << 10;

/// A longer body waits for `100 Continue`, for at most [`CONTINUE_WAIT`]. An origin that refuses a
/// request closes the connection, and its response would be lost if the body were still being sent.
const MAX_EAGER_BYTES: u64 = 64 << 10;
const CONTINUE_WAIT: Duration = Duration::from_secs(3);

const TRAILER: HeaderName = HeaderName::from_static("x-amz-trailer");

/// The headers that are passed on. One that ends with `-` is a prefix. Others would let a client
/// use the cache's rights to read other objects, grant access or lock objects.
const HEADERS: [&str; 27] = [
    "cache-control",
    "content-disposition",
    "content-language",
    "content-md5",
    "content-type",
    "expires",
    "if-match",
    "if-none-match",
    "x-amz-checksum-",
    "x-amz-copy-source-if-",
    "x-amz-copy-source-range",
    "x-amz-expected-bucket-owner",
    "x-amz-if-match-",
    "x-amz-max-parts",
    "x-amz-meta-",
    "x-amz-metadata-directive",
    "x-amz-mp-object-size",
    "x-amz-object-attributes",
    "x-amz-part-number-marker",
    "x-amz-sdk-checksum-algorithm",
    "x-amz-server-side-encryption",
    "x-amz-server-side-encryption-aws-kms-key-id",
    "x-amz-server-side-encryption-bucket-key-enabled",
    "x-amz-server-side-encryption-context",
    "x-amz-storage-class",
    "x-amz-tagging",
    "x-amz-tagging-directive",
];

/// A request for one object: a put, copy or delete, a step of a multipart upload, or one about its
/// tags or attributes.
#[derive(Clone, Debug, Default)]
pub struct ForwardRequest {
    /// The method.
    pub method: Method,
    /// The decoded query. Any parameter other than [`Self::PARAMETERS`] and the ignored `x-id` is
    /// unsupported.
    pub query: Vec<(String, String)>,
    /// The client's headers. Only metadata, conditions, checksums, tags, the storage class, the
    /// choice of encryption and [`Self::OWNER_ACL`] are passed on. With `x-amz-trailer`, the body
    /// must end with that trailer.
    pub headers: HeaderMap,
    /// The key to copy from, at the same origin.
    pub copy_source: Option<Vec<u8>>,
    /// The length of the body in bytes, without any `aws-chunked` framing.
    pub length: u64,
}

impl ForwardRequest {
    /// The query parameters that are passed on. Others select operations such as `?acl`.
    pub const PARAMETERS: [&str; 7] = [
        "attributes",
        "max-parts",
        "part-number-marker",
        "partNumber",
        "tagging",
        "uploadId",
        "uploads",
    ];

    /// The only `x-amz-acl` that is passed on. It grants nothing to anyone but the bucket's owner.
    pub const OWNER_ACL: &str = "bucket-owner-full-control";
}

/// Sends `request` once for the object `name`, and returns the complete response.
pub(crate) async fn forward<E>(
    client: &Client,
    store: &Store,
    name: &str,
    source: Option<&str>,
    request: &ForwardRequest,
    frames: impl Stream<Item = Result<Frame<Bytes>, E>>,
) -> Result<Response<Bytes>, WriteError<E>> {
    let mut query = Vec::new();
    for (name, value) in request.query.iter().filter(|it| it.0 != "x-id") {
        if !ForwardRequest::PARAMETERS.contains(&name.as_str()) {
            return Err(WriteError::Unsupported);
        }
        query.push((name.as_str(), value.as_str()));
    }
    let mut framing = Framing::new(request).ok_or(WriteError::Unsupported)?;
    let (mut headers, length) = (framing.headers(&request.headers), framing.length());
    let frames = pin!(frames);
    let mut body = CheckedBody::new(frames, request.length);
    // A request without a body is complete with its headers, so it has to be checked first.
    let mut piece = body.next().await?;

    let slot = client.acquire().await.map_err(WriteError::Refused)?;
    let signing = async {
        let Some(bucket) = store.s3().await? else {
            return Ok(None);
        };
        if let Some(source) = source {
            headers.insert(
                "x-amz-copy-source",
                bucket.copy_source(&store.path(source))?,
            );
        }
        let starts_upload = query.iter().any(|it| it.0 == "uploads");
        if starts_upload || request.method == Method::PUT && query.is_empty() {
            bucket.add_encryption(&mut headers);
        }
        let (method, path) = (request.method.clone(), store.path(name));
        let signed = bucket.request(method, &path, &query, headers).await;
        signed.map(Some)
    };
    let signed = client.within_timeout(signing).await;
    let signed = signed.map_err(WriteError::Refused)?;
    let mut signed = signed.ok_or(WriteError::Unsupported)?;
    if length > 0 || matches!(request.method, Method::PUT | Method::POST) {
        signed.headers_mut().insert(CONTENT_LENGTH, length.into());
    }
    let accepted = (length > MAX_EAGER_BYTES).then(|| expect_continue(&mut signed));
    // If the sender is dropped early, hyper closes the connection before the announced length.
    let (sender, mut receiver) = mpsc::channel::<Bytes>(1);
    let pieces = stream::poll_fn(move |context| receiver.poll_recv(context));
    let outgoing = match length {
        0 => RequestBody::default(),
        _ => StreamBody::new(pieces.map(|it| Ok(Frame::data(it)))).boxed_unsync(),
    };
    let (timeout, commit_timeout) = (client.timeout, client.timeout * COMMIT_TIMEOUTS);
    let feeding = async {
        if let Some(accepted) = accepted {
            clock::within(CONTINUE_WAIT, accepted.notified()).await;
        }
        loop {
            let trailers = body.is_finished().then_some(&body.trailers);
            let framed = framing.encode(piece, trailers);
            let framed = framed.ok_or(WriteError::IncompleteBody)?;
            let sent = clock::within(timeout, sender.send(framed)).await;
            let sent = sent.ok_or_else(|| WriteError::Refused(silence(timeout)))?;
            // If the receiver is gone, the response or its error says why.
            if sent.is_err() || body.is_finished() {
                break;
            }
            // The time spent waiting for a slow client does not count toward the origin's limit.
            slot.record_progress();
            piece = body.next().await?;
            slot.record_read();
        }
        drop(sender);
        tokio::time::sleep(commit_timeout).await;
        Ok::<_, WriteError<E>>(silence(commit_timeout))
    };
    let mut is_unreachable = false;
    let response = tokio::select! {
        biased;
        response = store.pool.send(signed.map(|()| outgoing)) => {
            is_unreachable = response.as_ref().is_err_and(|error| error.is_connect());
            response.map_err(OriginError::unavailable)
        }
        silent = feeding => Err(silent?),
    };
    client.record_once(
        &slot,
        response.as_ref().map(|it| (it.status(), it.headers())),
    );
    let (head, incoming) = match response {
        Err(error) if is_unreachable || !body.is_finished() => {
            return Err(WriteError::Refused(error));
        }
        response => response?.into_parts(),
    };
    let (mut incoming, mut document) = (incoming.into_data_stream(), BytesMut::new());
    loop {
        let next = clock::within(commit_timeout, incoming.try_next()).await;
        let next = next.ok_or_else(|| silence(commit_timeout))?;
        let Some(piece) = next.map_err(OriginError::unavailable)? else {
            return Ok(Response::from_parts(head, document.freeze()));
        };
        document.put(piece);
        if document.len() > MAX_RESPONSE_BYTES {
            return Err(OriginError::too_long().into());
        }
    }
}

/// Returns `request` with its whole body and without a signature, for a simulated origin.
pub(crate) async fn buffered<E>(
    request: &ForwardRequest,
    frames: impl Stream<Item = Result<Frame<Bytes>, E>>,
) -> Result<Request<Bytes>, WriteError<E>> {
    let frames = pin!(frames);
    let mut body = CheckedBody::new(frames, request.length);
    let mut bytes = BytesMut::new();
    let blank = blank::bytes(request.length as usize);
    while !body.is_finished() {
        let piece = body.next().await?;
        if blank.is_none() {
            bytes.put(piece);
        }
    }
    let query: String = request
        .query
        .iter()
        .map(|it| format!("{}={}&", it.0, it.1))
        .collect();
    let head = Request::builder()
        .method(&request.method)
        .uri(format!("/?{query}"));
    let mut buffered = head
        .body(blank.map_or(bytes.freeze(), Bytes::from_static))
        .map_err(|_| WriteError::Unsupported)?;
    buffered.headers_mut().clone_from(&request.headers);
    buffered.headers_mut().extend(body.trailers);
    if let Some(source) = &request.copy_source {
        let source = HeaderValue::from_bytes(&[b"origin/", &source[..]].concat());
        let source = source.map_err(|_| WriteError::InvalidKey)?;
        buffered.headers_mut().insert("x-amz-copy-source", source);
    }
    Ok(buffered)
}

/// Asks the origin to accept `request` before its body is sent, and returns the signal for that.
fn expect_continue(request: &mut Request<()>) -> Arc<Notify> {
    let expectation = HeaderValue::from_static("100-continue");
    request.headers_mut().insert(EXPECT, expectation);
    let accepted = Arc::new(Notify::new());
    let signal = accepted.clone();
    hyper::ext::on_informational(request, move |response| {
        if response.status() == StatusCode::CONTINUE {
            signal.notify_one();
        }
    });
    accepted
}

/// The encoding of a body: as it is, or in chunks if it has a trailer.
struct Framing {
    /// The name of the trailer and the length of its value.
    trailer: Option<(HeaderName, usize)>,
    size: u64,
    position: u64,
}

impl Framing {
    /// Returns `None` for an unknown trailer.
    fn new(request: &ForwardRequest) -> Option<Self> {
        let mut trailer = None;
        if let Some(name) = request.headers.get(TRAILER) {
            let name = HeaderName::from_bytes(name.as_bytes().trim_ascii()).ok()?;
            let base64_length = match name.as_str().strip_prefix("x-amz-checksum-")? {
                "crc32" | "crc32c" => 8,
                "crc64nvme" | "xxhash3" | "xxhash64" => 12,
                "md5" | "xxhash128" => 24,
                "sha1" => 28,
                "sha256" => 44,
                "sha512" => 88,
                _ => return None,
            };
            trailer = Some((name, base64_length));
        }
        Some(Self {
            trailer,
            size: request.length,
            position: 0,
        })
    }

    /// Returns the headers to send for those of the client.
    fn headers(&self, client: &HeaderMap) -> HeaderMap {
        let is_passed = |name: &str| {
            let matches = |it: &&str| name == *it || it.ends_with('-') && name.starts_with(it);
            HEADERS.iter().any(matches)
        };
        let passed = client.iter().filter(|(name, value)| {
            is_passed(name.as_str()) || *name == "x-amz-acl" && *value == ForwardRequest::OWNER_ACL
        });
        let mut headers: HeaderMap = passed.map(|it| (it.0.clone(), it.1.clone())).collect();
        let codings = client.get_all(CONTENT_ENCODING).into_iter();
        let mut codings: Vec<&[u8]> = codings
            .flat_map(|it| it.as_bytes().split(|byte| *byte == b','))
            .filter(|it| !it.is_empty() && !it.trim_ascii().eq_ignore_ascii_case(b"aws-chunked"))
            .collect();
        if let Some((name, _)) = &self.trailer {
            codings.push(b"aws-chunked");
            headers.insert(TRAILER, name.clone().into());
            headers.insert("x-amz-decoded-content-length", self.size.into());
            let payload = HeaderValue::from_static("STREAMING-UNSIGNED-PAYLOAD-TRAILER");
            headers.insert(CONTENT_SHA256, payload);
        }
        if !codings.is_empty()
            && let Ok(value) = HeaderValue::from_bytes(codings.join(&b',').trim_ascii())
        {
            headers.insert(CONTENT_ENCODING, value);
        }
        headers
    }

    /// Returns the length of the encoded body.
    fn length(&self) -> u64 {
        let Some((name, value)) = &self.trailer else {
            return self.size;
        };
        let overhead = |size: u64| match size {
            0 => 0,
            _ => format!("{size:x}\r\n\r\n").len() as u64,
        };
        let chunks = self.size / CHUNK * overhead(CHUNK) + overhead(self.size % CHUNK);
        let end = format!("0\r\n{name}:\r\n\r\n").len() + value;
        self.size.saturating_add(chunks + end as u64)
    }

    /// Encodes the next piece. The last one has `trailers`. Returns `None` if they are wrong.
    fn encode(&mut self, mut piece: Bytes, trailers: Option<&HeaderMap>) -> Option<Bytes> {
        let Some((name, length)) = &self.trailer else {
            return Some(piece);
        };
        let mut framed = BytesMut::with_capacity(piece.len() + 128);
        while !piece.is_empty() {
            let left = (CHUNK - self.position % CHUNK).min(self.size - self.position);
            if self.position.is_multiple_of(CHUNK) {
                framed.put(format!("{left:x}\r\n").as_bytes());
            }
            let taken = left.min(piece.len() as u64);
            framed.put(piece.split_to(taken as usize));
            self.position += taken;
            if taken == left {
                framed.put(&b"\r\n"[..]);
            }
        }
        if let Some(trailers) = trailers {
            let value = trailers.get(name)?.to_str().ok();
            let value = value.filter(|it| it.len() == *length)?;
            framed.put(format!("0\r\n{name}:{value}\r\n\r\n").as_bytes());
        }
        Some(framed.freeze())
    }
}
