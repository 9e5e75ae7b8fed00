//! Answers a [batch](infinicache_wire::s3_batch) of the library.
//!
//! The batch is authorized once. Each entry then becomes an ordinary call of one operation on that bucket,
//! without parameters. The calls run in one task, and share their round trips to the leader.
//!
//! A batch has a slot, which stands for its memory until the response has been sent. It holds nothing of
//! the buffer budget while it waits for its client or for its other entries.

use std::sync::atomic::{AtomicU64, Ordering::Relaxed};

use bytes::Bytes;
use futures_util::{FutureExt, StreamExt, TryStreamExt, stream};
use http::{HeaderName, HeaderValue, Method, StatusCode, header, request::Parts};
use infinicache_http::{BatchStatuses, Body, ByteStream, Heartbeat, Response, batch};
use infinicache_wire::{
    s3_batch::{self, DIGEST_PARAMETER, Decoder, MAX_BYTES, PARAMETER, Record},
    s3_direct::MAX_INLINE_BYTES,
};

use crate::{
    auth::identity::Identity,
    call::Call,
    error::{Result, S3Error},
    operations::{get, put},
    payload::{digest::KnownMd5, md5_lanes},
    route::Operation,
    target::{Target, check_key},
};

/// How many lookups at an origin one permit of the bucket allows. They share a connection to the leader.
const LOOKUPS_PER_PERMIT: usize = 4;

/// Runs the entries of a batch, which the route has found to be `operation`.
pub(crate) async fn answer(call: Call, operation: Operation, body: ByteStream) -> Result<Response> {
    // Signature version 2 does not cover the parameters.
    if matches!(call.identity, Identity::Key(_, None)) {
        return Err(S3Error::NOT_IMPLEMENTED.because("A batch requires signature version 4"));
    }
    let method = match operation {
        Operation::WriteBatch => Method::PUT,
        _ if call.target.query.get(PARAMETER) == Some(s3_batch::HEAD) => Method::HEAD,
        _ => Method::GET,
    };
    let slot = call.services.batch_slot().await?;
    let entries = receive(&call, body).await?;
    let room = AtomicU64::new(MAX_BYTES);
    let mut running = Vec::with_capacity(entries.len());
    let bodies = Vec::from_iter(entries.iter().map(|entry| &entry.body()[..]));
    for (entry, md5) in entries.iter().zip(md5_lanes::digests(&bodies)) {
        running.push(run(&call, &method, entry, md5, &room).boxed());
    }
    let running = batch(running).boxed();
    let results = if method == Method::PUT {
        running.await
    } else {
        // If some entries waited for permits, the others would delay their lookups for them.
        let permits = count_permits(&call, &entries);
        call.bucket.sharing_permits(permits, running).await?
    };

    let mut statuses = Vec::new();
    let mut pieces = Vec::new();
    for (status, record) in results {
        // The ordinary request that follows a 501 is counted instead.
        if status != StatusCode::NOT_IMPLEMENTED {
            statuses.push(status);
        }
        pieces.extend(record.into_pieces());
    }
    let length = pieces.iter().map(|piece| piece.len() as u64).sum();
    let pieces = stream::iter(pieces).map(move |piece| {
        let _held = &slot;
        Ok(piece)
    });
    let mut response = Response::new(Body::stream(pieces.boxed(), Some(length)));
    let statuses = BatchStatuses { method, statuses };
    response.extensions_mut().insert(statuses);
    Ok(response)
}

/// Reads all entries, so that none runs unless the whole request is valid.
async fn receive(call: &Call, body: ByteStream) -> Result<Vec<Record>> {
    let invalid = |reason: String| {
        S3Error::INVALID_REQUEST.because(format!("The batch is invalid: {reason}"))
    };
    let mut payload = call.payload(body)?;
    payload.expected.is_untagged = true;
    if payload.length.ok_or(S3Error::MISSING_LENGTH)? > MAX_BYTES {
        return Err(invalid(format!("it has more than {MAX_BYTES} bytes")));
    }
    let mut body = payload.verified(0).stream;
    let mut decoder = Decoder::default();
    while let Some(piece) = body.try_next().await? {
        let pushed = decoder.push(&piece);
        pushed.map_err(|error| invalid(error.to_string()))?;
    }
    let entries = decoder.finish();
    let entries = entries.map_err(|error| invalid(error.to_string()))?;
    if call.target.query.get(DIGEST_PARAMETER) != Some(&s3_batch::digest(&entries)) {
        return Err(invalid(format!("it does not match {DIGEST_PARAMETER}")));
    }
    Ok(entries)
}

fn count_permits(call: &Call, entries: &[Record]) -> u32 {
    let has_origin = |entry: &&Record| {
        let key = String::from_utf8_lossy(entry.subject());
        let key = call.bucket.stored_key(&key);
        call.services.buckets.origin(&key).is_some()
    };
    let lookups = entries.iter().filter(has_origin).count();
    lookups.div_ceil(LOOKUPS_PER_PERMIT).max(1) as u32
}

/// Returns the result of one entry, whose body has `md5`. `room` is the number of bytes that the response may still get.
async fn run(
    batch: &Call,
    method: &Method,
    entry: &Record,
    md5: [u8; 16],
    room: &AtomicU64,
) -> (StatusCode, Record) {
    let result = respond(batch, method, entry, md5, room).await;
    // From now on, the client waits longer for this entry than it would for an ordinary request.
    if let Some(heartbeat) = batch.request.extensions.get::<Heartbeat>() {
        heartbeat.start();
    }
    result.unwrap_or_else(|error| {
        let status = error.status();
        let record = |document: Bytes| Record::new(status.as_str(), [], document);
        let record = record(error.to_xml().finish().into()).or_else(|| record(Bytes::new()));
        (status, record.expect("a status alone is a valid record"))
    })
}

async fn respond(
    batch: &Call,
    method: &Method,
    entry: &Record,
    md5: [u8; 16],
    room: &AtomicU64,
) -> Result<(StatusCode, Record)> {
    let (target, mut request) = parse(&batch.bucket.name, method, entry)?;
    request.extensions = batch.request.extensions.clone();
    let mut call = Call {
        services: batch.services.clone(),
        identity: batch.identity.clone(),
        bucket: batch.bucket.clone(),
        target,
        request,
    };
    let response = if method == Method::PUT {
        let length = entry.body().len() as u64;
        call.request.extensions.insert(KnownMd5 { length, md5 });
        let body = stream::iter(Some(entry.body().clone()).filter(|body| !body.is_empty()));
        put::object(call, body.map(Ok).boxed()).boxed().await?
    } else {
        let reserve = |length: u64| {
            let take = |room: u64| room.checked_sub(length);
            length <= MAX_INLINE_BYTES && room.try_update(Relaxed, Relaxed, take).is_ok()
        };
        let reading = get::object_if(call, MAX_INLINE_BYTES, &reserve);
        reading.boxed().await?
    };
    let (head, body) = response.into_parts();
    let body = body.copy().await?;
    let headers = head.headers.iter();
    let headers = headers.map(|(name, value)| (name.as_str(), value.as_bytes()));
    match Record::new(head.status.as_str(), headers, body) {
        Some(record) => Ok((head.status, record)),
        // A 501 would claim that the write has had no effect.
        None if method == Method::PUT => Err(S3Error::INTERNAL),
        None => Err(S3Error::NOT_IMPLEMENTED.because("The object has too many headers")),
    }
}

/// Returns the request for which `entry` stands. Fails unless that is PutObject, GetObject or HeadObject.
pub(crate) fn parse(bucket: &str, method: &Method, entry: &Record) -> Result<(Target, Parts)> {
    let key = str::from_utf8(entry.subject());
    let key = key.map_err(|_| S3Error::INVALID_ARGUMENT.because("A key must be UTF-8"))?;
    let target = Target {
        bucket: bucket.to_owned(),
        key: check_key(key)?.to_owned(),
        ..Target::default()
    };
    let (mut request, ()) = http::Request::new(()).into_parts();
    request.method = method.clone();
    for (name, value) in entry.headers() {
        let name = HeaderName::from_bytes(name).ok();
        let header = name.zip(HeaderValue::from_bytes(value.trim_ascii()).ok());
        let invalid = S3Error::INVALID_ARGUMENT.because("A header is not valid in HTTP");
        let (name, value) = header.ok_or(invalid)?;
        request.headers.append(name, value);
    }
    let length = entry.body().len().into();
    request.headers.insert(header::CONTENT_LENGTH, length);
    match Operation::of(method, &target, &request.headers)? {
        Operation::PutObject | Operation::GetObject | Operation::HeadObject => {
            Ok((target, request))
        }
        _ => Err(S3Error::INVALID_REQUEST
            .because("An entry of a batch must have a key, and cannot be a copy")),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::route::COPY_SOURCE;

    fn parse_put(key: &str, name: &str, value: &str) -> Result<(Target, Parts)> {
        let entry = Record::new(key, [(name, value.as_bytes())], "abc".into()).unwrap();
        parse("b", &Method::PUT, &entry)
    }

    #[test]
    fn entry_cannot_be_another_operation() {
        for (key, name, value, status) in [
            ("k", COPY_SOURCE, "secret/k", 400),
            ("k", "X-Amz-Copy-Source", "secret/k", 400),
            ("", "a", "b", 400),
            (&"k".repeat(1025), "a", "b", 400),
            ("k", "a", "b\r\nc: d", 400),
            ("k", "x-amz-write-offset-bytes", "1", 501),
        ] {
            let error = parse_put(key, name, value).unwrap_err();
            assert_eq!(error.status(), status, "{name}");
        }
        let (target, request) = parse_put("../k?tagging", "content-length", "9").unwrap();
        assert_eq!((&*target.bucket, &*target.key), ("b", "../k?tagging"));
        assert_eq!(target.query.iter().count(), 0);
        assert_eq!(request.headers["content-length"], "3");
    }
}
