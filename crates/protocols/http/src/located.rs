//! The response that has the [extents of a range](infinicache_wire::s3_direct) instead of its bytes.

use std::ops::Range;

use http::{HeaderMap, HeaderValue, StatusCode, header};
use infinicache_wire::{
    control::StoredExtent,
    read_sources::{DIRECT_READ_HEADER, DirectRead, ReadSource, SourceBytes, WILL_REPORT_HEADER},
    s3_direct::{self, LOCATE_UNTIL, LOCATED, MAX_INLINE_BYTES, MAX_LOCATED_BYTES},
};

use crate::body::Body;

/// Returns how far to locate for a request with `headers`, which reads `range` of `size` bytes. Returns `None`
/// if sending the range is cheaper.
pub fn locate_until(headers: &HeaderMap, range: &Range<u64>, size: u64) -> Option<u64> {
    let wanted = headers
        .get(LOCATE_UNTIL)
        .and_then(|offset| offset.to_str().ok()?.parse().ok());
    let until = size
        .min(range.start + MAX_LOCATED_BYTES)
        .min(wanted.unwrap_or(0));
    (range.end - range.start > MAX_INLINE_BYTES).then_some(until.max(range.end))
}

/// Returns the bytes of `extents` within `range`, which count as read now. They are none if the request with
/// `headers` says that its client reports what it reads.
pub fn located_bytes(
    headers: &HeaderMap,
    extents: &[StoredExtent],
    range: &Range<u64>,
) -> SourceBytes {
    let mut bytes = SourceBytes::default();
    if headers.contains_key(WILL_REPORT_HEADER) {
        return bytes;
    }
    for extent in extents {
        let start = extent.range.start.max(range.start);
        let end = extent.range.end.min(range.end);
        bytes[ReadSource::of_level(extent.located.level)] += end.saturating_sub(start);
    }
    bytes
}

/// Returns the bytes that a client reports in the `headers` of a `HEAD` request. Adds its times to `response`, where
/// the server's metrics find them.
pub fn direct_read(
    headers: &HeaderMap,
    response: &mut http::Response<Body>,
) -> Option<SourceBytes> {
    let read = DirectRead::from_header(headers.get(DIRECT_READ_HEADER)?.as_bytes())?;
    response.extensions_mut().insert(read);
    Some(read.bytes)
}

/// Makes `extents` the body of a response about an object of `size` bytes.
pub fn set_extents(response: &mut http::Response<Body>, size: u64, extents: &[StoredExtent]) {
    let headers = response.headers_mut();
    for name in [
        header::CONTENT_ENCODING,
        header::CONTENT_LENGTH,
        header::CONTENT_RANGE,
    ] {
        headers.remove(name);
    }
    headers.insert(LOCATED, size.into());
    headers.insert(header::CACHE_CONTROL, HeaderValue::from_static("no-store"));
    *response.status_mut() = StatusCode::OK;
    *response.body_mut() = s3_direct::encode(&extents).into();
}
