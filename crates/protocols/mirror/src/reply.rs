//! Builds the responses that both mirrors share.

use std::{
    io,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering::Relaxed},
    },
    time::{Duration, Instant},
};

use futures_util::{StreamExt, stream};
use http::{
    HeaderName, HeaderValue, Method, StatusCode,
    header::{ACCEPT_RANGES, CONTENT_LENGTH, CONTENT_RANGE, HOST, RETRY_AFTER},
    request::Parts,
    uri::{Authority, Scheme},
};
use infinicache_host::clock;
use infinicache_http::{Body, ByteRange, Conditions, Precondition, Response, content_range};

use crate::{
    answer::Answer, error::MirrorError, file::File, held_back::HeldBack, verify::CheckedRead,
};

/// How long after a request its status is sent even if no byte has arrived.
const STATUS_WAIT: Duration = Duration::from_secs(8);

/// Returns a response without headers or a body.
pub(crate) fn empty(status: StatusCode) -> Response {
    let mut response = Response::default();
    *response.status_mut() = status;
    if status == StatusCode::TOO_MANY_REQUESTS {
        response.headers_mut().insert(RETRY_AFTER, 1.into());
    }
    response
}

/// Sets a header, unless `value` is not valid in one.
pub(crate) fn set(response: &mut Response, name: &str, value: &str) {
    if let (Ok(name), Ok(value)) = (HeaderName::try_from(name), HeaderValue::try_from(value)) {
        response.headers_mut().insert(name, value);
    }
}

pub(crate) fn json(status: StatusCode, document: &serde_json::Value) -> Response {
    let mut response = empty(status).map(|_| document.to_string().into());
    set(&mut response, "content-type", "application/json");
    response
}

/// Returns the status, the headers and the body of an answer.
pub(crate) fn of_answer(answer: &Answer) -> Response {
    let mut response = empty(answer.status()).map(|_| answer.body.clone().into());
    for (name, value) in &answer.headers {
        set(&mut response, name, value);
    }
    response
}

/// Returns the URL by which the client has reached the mirror, without a slash at the end.
pub(crate) fn own_url(request: &Parts) -> Option<String> {
    let host = request.headers.get(HOST)?.to_str().ok()?;
    let host = host
        .parse::<Authority>()
        .ok()
        .filter(|_| !host.contains('@'))?;
    let is_forwarded_tls = request
        .headers
        .get("x-forwarded-proto")
        .is_some_and(|it| it == "https");
    let is_tls = is_forwarded_tls || request.extensions.get() == Some(&Scheme::HTTPS);
    Some(format!(
        "{}://{host}",
        if is_tls { "https" } else { "http" }
    ))
}

/// Answers a `GET` or `HEAD` of `file`, which `answer` describes. The request arrived at `began`.
pub(crate) async fn of_file(
    request: &Parts,
    answer: &Answer,
    file: Arc<File>,
    began: Instant,
) -> Result<Response, MirrorError> {
    let (mut response, size) = (of_answer(answer), file.size);
    let (conditions, etag) = (
        Conditions::of(&request.headers, ""),
        answer.header("etag").unwrap_or_default(),
    );
    // There is no date of the last change, so every date is an older one.
    match conditions.evaluate(etag, u64::MAX) {
        Precondition::Met => {}
        Precondition::Failed => return Ok(empty(StatusCode::PRECONDITION_FAILED)),
        Precondition::NotModified => {
            *response.status_mut() = StatusCode::NOT_MODIFIED;
            return Ok(response);
        }
    }
    let headers = response.headers_mut();
    headers.insert(ACCEPT_RANGES, HeaderValue::from_static("bytes"));
    if request.method == Method::HEAD {
        headers.insert(CONTENT_LENGTH, size.into());
        return Ok(response);
    }
    let asked = ByteRange::of(&request.headers).filter(|_| conditions.allows_range(etag, u64::MAX));
    let Some(range) = asked.map_or(Some(0..size), |it| it.within(size)) else {
        let mut response = empty(StatusCode::RANGE_NOT_SATISFIABLE);
        response
            .headers_mut()
            .insert(CONTENT_RANGE, content_range(&(0..0), size));
        return Ok(response);
    };
    let length = range.end - range.start;
    headers.insert(CONTENT_LENGTH, length.into());
    if asked.is_some() {
        headers.insert(CONTENT_RANGE, content_range(&range, size));
        *response.status_mut() = StatusCode::PARTIAL_CONTENT;
    }

    let is_resumed = matches!(asked, Some(ByteRange::Span(_, u64::MAX)));
    let read = Box::new(CheckedRead::new(file.clone(), range, is_resumed));
    let is_hit = Arc::new(AtomicBool::new(false));
    let next = |(mut read, is_hit): (Box<CheckedRead>, Arc<AtomicBool>)| async move {
        let pieces = read.next().await?;
        is_hit.store(read.is_hit(), Relaxed);
        Ok(pieces.map(|it| (it, (read, is_hit))))
    };
    let mut body = HeldBack::new(
        stream::try_unfold((read, is_hit.clone()), next).boxed(),
        length,
    );
    let wait = (began + STATUS_WAIT).saturating_duration_since(clock::now());
    clock::within(wait, body.ready()).await.transpose()?;
    let is_hit = is_hit.load(Relaxed) || size == 0;
    file.files.metrics.record_read(is_hit);
    set(
        &mut response,
        "x-cache",
        if is_hit { "HIT" } else { "MISS" },
    );
    let next = |mut body: HeldBack| async move {
        let piece = body.next().await.map_err(io::Error::other)?;
        Ok(piece.map(|it| (it, body)))
    };
    *response.body_mut() = Body::stream(stream::try_unfold(body, next).boxed(), Some(length));
    Ok(response)
}
