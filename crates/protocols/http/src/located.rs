//! The response that has the [extents of a range](infinicache_wire::s3_direct) instead of its bytes.

use std::ops::Range;

use http::{HeaderMap, HeaderValue, StatusCode, header};
use infinicache_wire::{
    control::StoredExtent,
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
