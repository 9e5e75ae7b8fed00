//! Reads an object or its metadata.

use std::ops::Range;

use bytes::Bytes;
use http::{HeaderValue, Method, StatusCode, header};
use infinicache_engine::ReadRetry;
use infinicache_host::clock;
use infinicache_http::{
    Body, ByteRange, Conditions, Object, Precondition, ReadFailure, Response, content_range,
    etag_matches, http_date,
};
use infinicache_wire::{listing::ListRequest, s3_direct::WILL_READ};

use super::origin_checksum;
use crate::{
    auth::identity::Identity,
    buckets::{Bucket, WriteMode},
    call::{Call, Services},
    direct,
    error::{Result, S3Error},
    etag,
    metadata::{self, CONTENT_HEADERS},
    multipart::{layout::Layout, upload::part_number},
    payload::checksum::{self, Checksum},
    response,
    writes::write_back,
};

/// The element of an `InvalidRange` error that has the object's size.
pub(crate) const ACTUAL_SIZE: &str = "ActualObjectSize";

/// Answers GetObject or HeadObject.
pub(crate) fn object(call: Call) -> impl Future<Output = Result<Response>> {
    object_if(call, u64::MAX, &|_| true)
}

/// Like [`object`], but fails with 501 before it reads a body whose length `admits` refuses. Without a
/// range, it expects to read up to `expected_bytes`.
pub(crate) async fn object_if(
    call: Call,
    expected_bytes: u64,
    admits: &(dyn Fn(u64) -> bool + Sync),
) -> Result<Response> {
    let conditions = Conditions::of(&call.request.headers, "");
    let (range, is_head) = (
        ByteRange::of(&call.request.headers),
        call.request.method == Method::HEAD,
    );
    let expected = match range {
        _ if is_head || call.target.query.has("partNumber") => 0..0,
        Some(range) => range.expected(),
        None => 0..expected_bytes,
    };
    let mut retry = ReadRetry::default();
    loop {
        let (bucket, key) = (&call.bucket, &call.target.key);
        let object = find(&call.services, bucket, key, expected.clone(), &conditions).await?;
        let object = if call.wants_checksum() {
            Box::pin(origin_checksum::add(&call, object)).await
        } else {
            object
        };
        let (mut response, range) = head(&call, &object, &conditions, range)?;
        if is_head && call.header(WILL_READ).is_some() {
            Box::pin(direct::announce(&call, &object, &mut response)).await?;
        }
        if is_head {
            direct::count_reported(&call, &object, &mut response);
        }
        if is_head || range.is_empty() {
            return Ok(response);
        }
        if !admits(range.end - range.start) {
            return Err(S3Error::NOT_IMPLEMENTED.because("The object needs its own request"));
        }
        if let Some((bytes, provenance)) = object.cached(range.clone()) {
            provenance.add_to(response.headers_mut());
            *response.body_mut() = bytes.into();
            return Ok(response);
        }
        if direct::is_requested(&call)
            && Box::pin(direct::locate(&call, &object, range.clone(), &mut response)).await
        {
            return Ok(response);
        }
        // The rare futures are boxed, because every request would copy them.
        match Box::pin(object.read_with_provenance(range.clone())).await {
            Ok((bytes, provenance)) => {
                provenance.add_to(response.headers_mut());
                *response.body_mut() = Body::stream(bytes, Some(range.end - range.start));
                return Ok(response);
            }
            Err(ReadFailure::Replaced(_) | ReadFailure::Removed)
                if retry.may_restart(clock::now()) => {}
            Err(failure) => return Err(failure.into()),
        }
    }
}

/// Returns an object that must exist. If the client names another version than the cache has of an
/// origin's object, the client may know better, so the origin is asked.
pub(crate) async fn find(
    services: &Services,
    bucket: &Bucket,
    key: &str,
    expected: Range<u64>,
    conditions: &Conditions<'_>,
) -> Result<Object> {
    let missing = || S3Error::NO_SUCH_KEY.with_detail("Key", key);
    let object = services.find(bucket, key, expected.clone()).await?;
    let object = object.ok_or_else(missing)?;
    let Some(wanted) = conditions.if_match.filter(|_| is_external(&object)) else {
        return Ok(object);
    };
    let has_wanted_etag = |object: &Object| {
        let etag = metadata::etag(object.attributes(), object.version());
        etag_matches(wanted, &etag)
    };
    if has_wanted_etag(&object) {
        return Ok(object);
    }
    // No client knows the ETag of the next download, which would only make the other clients' ETag stale.
    if etag::is_of_one_download(object.attributes(), object.version()) {
        return Ok(object);
    }
    let untagged = metadata::etag_of_untagged(object.attributes(), object.located().size);
    if let Some(listed) = untagged.filter(|listed| etag_matches(wanted, listed)) {
        return Ok(with_listed_etag(object, &listed));
    }
    let permit = bucket.permit().await?;
    let stored_key = bucket.stored_key(key);
    Box::pin(services.objects.leader().revalidate(&stored_key)).await?;
    drop(permit);
    let object = services.find(bucket, key, expected).await?;
    let object = object.ok_or_else(missing)?;
    if has_wanted_etag(&object) {
        return Ok(object);
    }
    Ok(
        match Box::pin(listed_etag(services, bucket, stored_key, &object)).await {
            Some(listed) => with_listed_etag(object, &listed),
            None => object,
        },
    )
}

/// Returns whether an origin may have a later version of `object`.
fn is_external(object: &Object) -> bool {
    match &object.located().record {
        Some(record) => record.source().is_external(),
        // An object of one cached page is located like a plain value.
        None => object.located().has_origin && !write_back::is_unflushed(object),
    }
}

/// Returns the ETag that a store's listings give `object`. With some stores it is not the object's own.
async fn listed_etag(
    services: &Services,
    bucket: &Bucket,
    stored_key: Bytes,
    object: &Object,
) -> Option<String> {
    if !services.buckets.origin(&stored_key)?.origin.is_store() {
        return None;
    }
    let request = ListRequest {
        prefix: stored_key,
        limit: 1,
        ..ListRequest::default()
    };
    // The credentials need not allow listings.
    let entry = services.list(bucket, &request).await.ok()?.entries.pop()?;
    let listed = entry.attributes.as_ref();
    let times = metadata::origin_time(listed).zip(metadata::origin_time(object.attributes()));
    let is_same = entry.key == request.prefix
        && entry.size == object.located().size
        && times.is_none_or(|(listed, own)| listed == own);
    is_same.then(|| metadata::etag(listed, entry.version))
}

fn with_listed_etag(object: Object, listed: &str) -> Object {
    let attributes = metadata::with_first(&[(etag::LISTED, listed)], object.attributes());
    object.with_attributes(attributes)
}

/// Returns the response without its body, and the bytes that the body has.
fn head(
    call: &Call,
    object: &Object,
    conditions: &Conditions<'_>,
    range: Option<ByteRange>,
) -> Result<(Response, Range<u64>)> {
    let located = object.located();
    let (attributes, size) = (located.attributes.as_ref(), located.size);
    let etag = metadata::etag(attributes, located.version);
    let modified = metadata::modified(attributes, located.version);
    let mut response = response::empty(StatusCode::OK);
    response.headers_mut().reserve(14);
    response::set(&mut response, header::ETAG, &etag);
    let headers = response.headers_mut();
    headers.insert(header::LAST_MODIFIED, http_date(modified));
    let compared = conditions
        .if_match
        .or(conditions.if_none_match)
        .map(|_| metadata::compared_etag(attributes, located.version, conditions));
    match conditions.evaluate(compared.as_ref().unwrap_or(&etag), modified) {
        Precondition::Met => {}
        Precondition::NotModified => {
            *response.status_mut() = StatusCode::NOT_MODIFIED;
            return Ok((response, 0..0));
        }
        Precondition::Failed if conditions.if_match.is_some() => {
            return Err(S3Error::condition("If-Match"));
        }
        Precondition::Failed => return Err(S3Error::condition("If-Unmodified-Since")),
    }
    let range = range.filter(|_| conditions.allows_range(&etag, modified));
    let part = match (part_number(&call.target.query)?, range) {
        (Some(_), Some(_)) => {
            let message = "A request cannot have both Range and partNumber";
            return Err(S3Error::INVALID_REQUEST.because(message));
        }
        (Some(number), None) => {
            // Clients would compare a part with the MD5 of the whole.
            let layout = Layout::stored(attributes).filter(|_| etag::to_md5(&etag).is_none());
            if let Some(layout) = &layout {
                headers.insert("x-amz-mp-parts-count", layout.count().into());
            }
            let part = layout.map_or((number == 1).then_some(0..size), |it| it.part(number));
            let missing = S3Error::INVALID_PART.because("The object has no such part");
            Some(part.filter(|it| it.end <= size).ok_or(missing)?)
        }
        (None, None | Some(ByteRange::Suffix(1..))) if size == 0 => None,
        (None, None) => None,
        (None, Some(range)) => {
            let unsatisfiable = || S3Error::INVALID_RANGE.with_detail(ACTUAL_SIZE, size);
            Some(range.within(size).ok_or_else(unsatisfiable)?)
        }
    };
    if let Some(part) = part.as_ref().filter(|it| !it.is_empty()) {
        headers.insert(header::CONTENT_RANGE, content_range(part, size));
        *response.status_mut() = StatusCode::PARTIAL_CONTENT;
    }
    let headers = response.headers_mut();
    let range = part.unwrap_or(0..size);
    headers.insert(header::CONTENT_LENGTH, (range.end - range.start).into());
    headers.insert(
        header::ACCEPT_RANGES,
        const { HeaderValue::from_static("bytes") },
    );
    headers.insert(
        header::CONTENT_TYPE,
        const { HeaderValue::from_static("binary/octet-stream") },
    );
    for (name, value) in metadata::sent_headers(attributes) {
        response::set(&mut response, name, value);
    }
    if call.bucket.mode == WriteMode::Back {
        let (flushed, status) = if write_back::is_unflushed(object) {
            ("false", "PENDING")
        } else {
            ("true", "COMPLETED")
        };
        response::set(&mut response, "x-infinicache-flushed", flushed);
        response::set(&mut response, "x-amz-replication-status", status);
    }
    // Clients compare the checksum with the bytes that they get.
    if range == (0..size)
        && call.wants_checksum()
        && let Some(checksum) = Checksum::stored(attributes)
    {
        response::set(&mut response, checksum.algorithm.header(), &checksum.value);
        response::set(&mut response, checksum::TYPE, checksum.kind());
    }
    override_headers(call, &mut response)?;
    Ok((response, range))
}

/// Applies parameters such as `response-content-type`.
fn override_headers(call: &Call, response: &mut Response) -> Result<()> {
    for (name, value) in call.target.query.iter() {
        let name = name.strip_prefix("response-");
        let Some(name) = CONTENT_HEADERS.into_iter().find(|it| Some(*it) == name) else {
            continue;
        };
        if matches!(call.identity, Identity::Anonymous) {
            let message = "Only signed requests can override response headers";
            return Err(S3Error::INVALID_REQUEST.because(message));
        }
        let invalid =
            |_| S3Error::INVALID_ARGUMENT.because(format!("response-{name} is not a valid header"));
        let value = HeaderValue::from_bytes(value.as_bytes()).map_err(invalid)?;
        response.headers_mut().insert(name, value);
    }
    Ok(())
}
