//! Repeats the requests with which a write to a write-back bucket goes through to an S3 origin.
//!
//! Its client does not know which writes do, so they get checksums and retries like the flush.

use std::{io, time::Duration};

use bytes::Bytes;
use futures_util::{
    StreamExt, TryStreamExt,
    stream::{self, BoxStream},
};
use http::{HeaderMap, Method, Response};
use hyper::body::Frame;
use infinicache_host::{backoff::Backoff, clock};
use infinicache_origin::{ForwardRequest, WriteError, xml};

use crate::{
    error::{Result, S3Error},
    writes::origin_key::OriginKey,
};

pub(crate) type Frames = BoxStream<'static, io::Result<Frame<Bytes>>>;

const RETRY: Backoff =
    Backoff::new(Duration::from_millis(100), Duration::from_secs(1)).with_jitter();

/// Few, because clients repeat their own requests too.
const MAX_RETRIES: u32 = 2;

const THROTTLED_RETRY: Backoff =
    Backoff::new(Duration::from_millis(200), Duration::from_secs(10)).with_jitter();

/// How long one request of a copy may be throttled. S3 can take minutes to scale.
const MAX_THROTTLED: Duration = Duration::from_mins(15);

/// The size up to which a body is kept for a second attempt. 1,024 writers hold 256 MiB at most.
const MAX_REPEATED_BYTES: u64 = 256 << 10;

/// Sends `request` with a checksum. Repeats a small put or a delete once if the origin answers it with 500.
pub(crate) async fn forward(
    key: &OriginKey,
    request: &ForwardRequest,
    mut frames: Frames,
) -> Result<Response<Bytes>, WriteError<io::Error>> {
    let send = |frames: Frames| key.origin.forward_with_checksum(&key.name, request, frames);
    // A condition could fail because of the first attempt.
    let is_repeatable = matches!(request.method, Method::PUT | Method::DELETE)
        && request.length <= MAX_REPEATED_BYTES
        && !request.headers.contains_key("if-match")
        && !request.headers.contains_key("if-none-match");
    if !is_repeatable {
        return send(frames).await;
    }
    let mut bytes = Vec::new();
    let mut trailers = HeaderMap::new();
    while let Some(frame) = frames.try_next().await.map_err(WriteError::Body)? {
        match frame.into_data() {
            Ok(piece) => bytes.extend_from_slice(&piece),
            Err(frame) => trailers = frame.into_trailers().unwrap_or_default(),
        }
    }
    let bytes = Bytes::from(bytes);
    let body = || -> Frames {
        stream::iter([
            Ok(Frame::data(bytes.clone())),
            Ok(Frame::trailers(trailers.clone())),
        ])
        .boxed()
    };
    let response = send(body()).await?;
    // Without a document, the error may be a load balancer's, and the request may still arrive.
    if response.status() != 500
        || xml::text(&String::from_utf8_lossy(response.body()), "Code").is_none()
    {
        return Ok(response);
    }
    RETRY.after(0).sleep().await;
    send(body()).await
}

/// Repeats `request` after a server error. `SlowDown` is left to the client, which may have waited long.
pub(crate) async fn with_retries<T, F: Future<Output = Result<T>>>(
    request: impl Fn() -> F,
) -> Result<T> {
    let mut backoff = RETRY;
    for _ in 0..MAX_RETRIES {
        match request().await {
            Err(error)
                if matches!(error.status().as_u16(), 500 | 502..=504)
                    && error.code != S3Error::SLOW_DOWN.code => {}
            result => return result,
        }
        backoff.sleep().await;
    }
    request().await
}

/// Repeats `request` while the origin of `key` throttles it. This is for a request whose failure would make the
/// client repeat much more, and whose response keeps the client waiting.
pub(crate) async fn despite_throttling<T, F: Future<Output = Result<T>>>(
    key: &OriginKey,
    request: impl Fn() -> F,
) -> Result<T> {
    let deadline = clock::now() + MAX_THROTTLED;
    // A copy can report `SlowDown` with the status 200, which does not slow down the origin's client.
    let is_throttled = |error: &S3Error| {
        error.code == S3Error::SLOW_DOWN.code
            || matches!(error.status().as_u16(), 429 | 503) && key.origin.is_throttling()
    };
    let mut backoff = THROTTLED_RETRY;
    loop {
        match request().await {
            Err(error) if is_throttled(&error) && clock::now() < deadline => {}
            result => return result,
        }
        backoff.sleep().await;
    }
}
