//! The checksums of puts and parts. They detect damage on the way, and Object Lock requires them.
//!
//! Every S3 server knows `Content-MD5`, but that precedes the body. A body that can be read only once
//! is therefore held in memory first. If it is too long for that, it ends with a CRC32 instead.

use std::io;

use base64::{Engine, prelude::BASE64_STANDARD};
use bytes::Bytes;
use futures_util::{
    StreamExt, TryStreamExt,
    stream::{self, BoxStream},
};
use hyper::{HeaderMap, Response, body::Frame, header::HeaderValue};
use infinicache_host::{blank, boxed, clock, task};
use md5::{Digest, Md5};

use crate::{
    client::MAX_HELD_BYTES,
    error::OriginError,
    origin::Origin,
    store::forward::{COMMIT_TIMEOUTS, ForwardRequest},
    write::{UploadBody, WriteError},
    xml,
};

const CONTENT_MD5: &str = "content-md5";
const CRC32: &str = "x-amz-checksum-crc32";

/// The size up to which a body is held in memory without a permit, like any connection's buffer.
const SMALL_BYTES: u64 = 256 << 10;

/// The size up to which a body is held if the memory is free. It covers the default parts of the SDKs.
const PART_BYTES: u64 = 16 << 20;

/// The MD5 of a request's body.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ContentMd5([u8; 16]);

impl From<ContentMd5> for u128 {
    fn from(md5: ContentMd5) -> Self {
        Self::from_be_bytes(md5.0)
    }
}

impl ContentMd5 {
    /// Reads `body`, and hashes it on a blocking thread, so that concurrent parts use several cores.
    ///
    /// # Errors
    ///
    /// Fails if `body` does.
    #[boxed]
    pub async fn of(body: UploadBody) -> io::Result<Self> {
        let mut md5 = Md5::new();
        let mut batches = body.ready_chunks(16);
        while let Some(batch) = batches.next().await {
            let hashing = task::spawn_blocking(move || {
                for piece in batch {
                    let piece = piece?;
                    if !blank::is_blank(&piece) {
                        md5.update(piece);
                    }
                }
                io::Result::Ok(md5)
            });
            md5 = hashing.await??;
        }
        Ok(Self(md5.finalize().into()))
    }

    /// Returns the MD5 that `etag` looks like.
    pub fn from_etag(etag: &str) -> Option<Self> {
        let digits = Some(etag.trim_matches('"')).filter(|digits| digits.len() == 32)?;
        Some(Self(u128::from_str_radix(digits, 16).ok()?.to_be_bytes()))
    }

    /// Returns the ETag, without quotes, that S3 gives these bytes unless it encrypts them with KMS.
    pub fn etag(self) -> String {
        format!("{:032x}", u128::from(self))
    }

    pub(crate) fn add_to(self, headers: &mut HeaderMap) {
        headers.insert(CONTENT_MD5, base64_value(&self.0));
    }
}

/// Returns the ETag, without quotes, that S3 gives an object whose parts have these numbers and ETags.
pub fn multipart_etag(parts: &[(u16, String)]) -> Option<String> {
    let mut md5 = Md5::new();
    for (_, etag) in parts {
        md5.update(ContentMd5::from_etag(etag)?.0);
    }
    let digits = ContentMd5(md5.finalize().into()).etag();
    Some(format!("{digits}-{}", parts.len()))
}

impl Origin {
    /// Like [`forward`](Self::forward), but gives a put or part a checksum if it has none.
    ///
    /// # Errors
    ///
    /// Also [`WriteError::Refused`] when the origin turns out to refuse trailers. The next request
    /// then has none.
    #[boxed]
    pub async fn forward_with_checksum(
        &self,
        key: &[u8],
        request: &ForwardRequest,
        frames: BoxStream<'static, io::Result<Frame<Bytes>>>,
    ) -> Result<Response<Bytes>, WriteError<io::Error>> {
        let quirks = &self.client.quirks;
        let sends_trailers = quirks.sends_trailers();
        if !lacks_checksum(request) || !sends_trailers && request.length > MAX_HELD_BYTES as u64 {
            return self.forward(key, request, frames).await;
        }
        let mut request = request.clone();
        let body = frames.map_ok(|frame| frame.into_data().unwrap_or_default());
        // Only half of the memory, so that no body waits for it while a trailer would do.
        let spare = self
            .client
            .held_bytes
            .available_permits()
            .saturating_sub(MAX_HELD_BYTES / 2);
        if request.length <= (spare as u64).clamp(SMALL_BYTES, PART_BYTES) || !sends_trailers {
            return Box::pin(self.forward_held(key, request, body.boxed())).await;
        }
        let trailer = HeaderValue::from_static(CRC32);
        request.headers.insert("x-amz-trailer", trailer);
        let response = self
            .forward(key, &request, with_crc32(body.boxed()))
            .await?;
        if response.status().is_success() {
            quirks.record_accepted_trailer();
        } else if may_refuse_trailer(&response) && quirks.record_refused_trailer() {
            let text = "it refuses a checksum after the body; repeat the request";
            return Err(WriteError::Refused(OriginError::Unavailable(text.into())));
        }
        Ok(response)
    }

    /// Reads all of `body`, and then sends it with its MD5.
    async fn forward_held(
        &self,
        key: &[u8],
        mut request: ForwardRequest,
        body: UploadBody,
    ) -> Result<Response<Bytes>, WriteError<io::Error>> {
        let bytes = request.length.saturating_sub(SMALL_BYTES) as u32;
        let waiting = self.client.held_bytes.acquire_many(bytes);
        let permit = clock::within(self.timeout() * COMMIT_TIMEOUTS, waiting).await;
        let _permit = permit.ok_or(WriteError::Refused(OriginError::Throttled(self.timeout())))?;
        // The reader of the body may need its buffers back before it can continue.
        let copies = body.map_ok(|piece| Bytes::copy_from_slice(&piece));
        let pieces: Vec<Bytes> = copies.try_collect().await.map_err(WriteError::Body)?;
        let body = || stream::iter(pieces.clone()).map(Ok).boxed();
        let md5 = ContentMd5::of(body()).await.map_err(WriteError::Body)?;
        md5.add_to(&mut request.headers);
        self.forward(key, &request, body().map_ok(Frame::data).boxed())
            .await
    }
}

fn lacks_checksum(request: &ForwardRequest) -> bool {
    let is_checksum = |name: &str| {
        matches!(name, CONTENT_MD5 | "x-amz-trailer") || name.starts_with("x-amz-checksum-")
    };
    request.method == hyper::Method::PUT
        && request.copy_source.is_none()
        && !request
            .headers
            .keys()
            .any(|name| is_checksum(name.as_str()))
}

/// Returns whether `response` is one of those with which servers answer an unknown encoding.
fn may_refuse_trailer(response: &Response<Bytes>) -> bool {
    let code = xml::text(&String::from_utf8_lossy(response.body()), "Code");
    matches!(response.status().as_u16(), 411 | 501)
        || matches!(
            code.as_deref(),
            Some(
                "InvalidArgument"
                    | "InvalidRequest"
                    | "SignatureDoesNotMatch"
                    | "XAmzContentSHA256Mismatch"
            )
        )
}

/// Returns the pieces of `body`, followed by their CRC32 as a trailer.
fn with_crc32(body: UploadBody) -> BoxStream<'static, io::Result<Frame<Bytes>>> {
    let next = |state: Option<(UploadBody, flate2::Crc)>| async move {
        let Some((mut body, mut crc)) = state else {
            return Ok(None);
        };
        let Some(piece) = body.try_next().await? else {
            let mut trailers = HeaderMap::new();
            trailers.insert(CRC32, base64_value(&crc.sum().to_be_bytes()));
            return Ok(Some((Frame::trailers(trailers), None)));
        };
        crc.update(&piece);
        Ok(Some((Frame::data(piece), Some((body, crc)))))
    };
    stream::try_unfold(Some((body, flate2::Crc::new())), next).boxed()
}

fn base64_value(bytes: &[u8]) -> HeaderValue {
    HeaderValue::try_from(BASE64_STANDARD.encode(bytes)).expect("Base64 is valid in a header")
}
