//! Builds the responses that both mirrors share.

use std::{ops::Range, sync::Arc, time::Instant};

use http::{
    HeaderName, HeaderValue, Method, StatusCode,
    header::{ACCEPT_RANGES, CONTENT_LENGTH, CONTENT_RANGE, RANGE},
    request::Parts,
};
use infinicache_host::random;
use infinicache_http::{
    Conditions, Precondition, Response, content_range, direct_read, locate_until, located_bytes,
    set_extents,
};
use infinicache_wire::{
    control::StoredExtent,
    pins::{FilePages, PAGES_HEADER},
    s3_direct::{MAX_LOCATED_BYTES, PARAMETER},
};
use serde_json::json;

use crate::{
    content::Content,
    error::MirrorError,
    file::File,
    response::MetadataResponse,
    selection::{self, MAX_RANGES, Part, Selection},
    storage::Need,
};

/// Returns a response without headers or a body.
pub(crate) fn empty(status: StatusCode) -> Response {
    let mut response = Response::default();
    *response.status_mut() = status;
    response
}

/// Sets a header, unless `value` is not valid in one.
pub(crate) fn set(response: &mut Response, name: &str, value: &str) {
    if let (Ok(name), Ok(value)) = (
        HeaderName::try_from(name),
        HeaderValue::from_bytes(value.as_bytes()),
    ) {
        response.headers_mut().insert(name, value);
    }
}

pub(crate) fn json(status: StatusCode, document: &serde_json::Value) -> Response {
    let mut response = empty(status).map(|_| document.to_string().into());
    set(&mut response, "content-type", "application/json");
    response
}

/// Returns the status, the headers and the body of a response.
pub(crate) fn of_metadata(metadata: &MetadataResponse) -> Response {
    let mut response = empty(metadata.status()).map(|_| metadata.body.clone().into());
    for (name, value) in &metadata.headers {
        set(&mut response, name, value);
    }
    response
}

/// Answers a `GET` or `HEAD` of `file`, which `metadata` describes. It arrived at `began`.
pub(crate) async fn of_file(
    request: &Parts,
    metadata: &MetadataResponse,
    file: Arc<File>,
    began: Instant,
) -> Result<Response, MirrorError> {
    let (mut response, size) = (of_metadata(metadata), file.size);
    let (conditions, etag) = (
        Conditions::of(&request.headers, ""),
        metadata.header("etag").unwrap_or_default(),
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
        if let Some(bytes) = direct_read(&request.headers, &mut response) {
            file.count_delivered(bytes);
        }
        if request.headers.contains_key(PAGES_HEADER) {
            return Ok(Box::pin(with_pages(response, &file)).await);
        }
        return Ok(response);
    }
    let header = request.headers.get(RANGE);
    let header = header.filter(|_| conditions.allows_range(etag, u64::MAX));
    let selection = Selection::of(header, size);
    if let Selection::One(range) = &selection
        && let Some(extents) = Box::pin(locate(request, &file, range)).await
    {
        set_extents(&mut response, size, &extents);
        return Ok(response);
    }
    let mut single = |range| {
        headers.insert(CONTENT_RANGE, content_range(&range, size));
        vec![Part::bare(range)]
    };
    let parts = match &selection {
        Selection::All => vec![Part::bare(0..size)],
        Selection::One(range) => single(range.clone()),
        Selection::Rest(start) => single(*start..size),
        Selection::Several(ranges) => {
            let boundary = format!("infinicache{:016x}", random::u64().unwrap_or_default());
            let outer = format!("multipart/byteranges; boundary={boundary}");
            set(&mut response, "content-type", &outer);
            let inner = metadata.header("content-type");
            let inner = inner.unwrap_or("application/octet-stream");
            selection::multipart(ranges, size, inner, &boundary)
        }
        Selection::Unsatisfiable => {
            let mut response = empty(StatusCode::RANGE_NOT_SATISFIABLE);
            let headers = response.headers_mut();
            headers.insert(CONTENT_RANGE, content_range(&(0..0), size));
            return Ok(response);
        }
        // After this status, lazy pullers ask for fewer.
        Selection::TooMany => {
            let text = format!("a request may have at most {MAX_RANGES} ranges\n");
            return Ok(empty(StatusCode::BAD_REQUEST).map(|_| text.into()));
        }
    };
    if selection != Selection::All {
        *response.status_mut() = StatusCode::PARTIAL_CONTENT;
    } else if let Some(location) = blob_location(request) {
        set(&mut response, "location", &location);
    }

    let mut content = Content::new(file, parts, matches!(selection, Selection::Rest(_)));
    let is_hit = content.start(began).await?;
    set(
        &mut response,
        "x-cache",
        if is_hit { "HIT" } else { "MISS" },
    );
    let headers = response.headers_mut();
    headers.insert(CONTENT_LENGTH, content.length().into());
    content.provenance().add_to(headers);
    Ok(response.map(|_| content.into_body()))
}

/// Adds the [`FilePages`] of `file` to `response`. Returns a 503 instead if the cache fails.
async fn with_pages(mut response: Response, file: &File) -> Response {
    let Ok(cached) = file.find(Need::Required).await else {
        let mut failure = empty(StatusCode::SERVICE_UNAVAILABLE);
        set(&mut failure, "x-error-message", "the cache is failing");
        return failure;
    };
    let mut pages = FilePages {
        size: file.size,
        keys: vec![file.key.clone(), cached.key],
        is_pinned: cached.object.state().is_pinned,
    };
    pages.keys.dedup();
    set(&mut response, PAGES_HEADER, &json!(pages).to_string());
    response
}

/// Returns the extents from the start of `range`, if the client asks for them. Only sealed pages qualify, because
/// nothing checks the digest of what a client reads from the nodes.
async fn locate(request: &Parts, file: &File, range: &Range<u64>) -> Option<Vec<StoredExtent>> {
    if request.uri.query()?.split_once('=')?.0 != PARAMETER {
        return None;
    }
    let until =
        locate_until(&request.headers, range, file.size)?.min(range.start + MAX_LOCATED_BYTES);
    let (object, true) = file.find_recent(Need::Optional).await.ok()? else {
        return None;
    };
    let extents = object.delegate_stored(range.start..until).await;
    if extents.is_empty() {
        return None;
    }
    file.count_response(true);
    file.count_delivered(located_bytes(
        &request.headers,
        &extents,
        &(range.start..until),
    ));
    Some(extents)
}

/// Returns a reference to the requested URL, if that names a blob. Ollama downloads a blob only
/// from the `Location` of its response. A relative one is right behind any ingress.
fn blob_location(request: &Parts) -> Option<String> {
    let (directory, digest) = request.uri.path().rsplit_once('/')?;
    let query = request.uri.query().map(|it| format!("?{it}"));
    // Without the dot, `sha256:` would be a scheme.
    let location = format!("./{digest}{}", query.unwrap_or_default());
    directory.ends_with("/blobs").then_some(location)
}
