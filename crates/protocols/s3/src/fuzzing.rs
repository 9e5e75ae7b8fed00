//! Runs every parser of the gateway on arbitrary bytes.

use bytes::Bytes;
use futures_util::{FutureExt, StreamExt, TryStreamExt, stream};
use infinicache_http::{ByteRange, Conditions};
use infinicache_wire::s3_batch::{Decoder, Record};

use crate::{
    auth::{self, identity::Identity},
    batch,
    document::Document,
    etag,
    keys::{self, KeyFile},
    metadata::Metadata,
    options::BucketSpec,
    payload::Payload,
    route::{COPY_SOURCE, Operation},
    target::Target,
};

/// Parses `bytes` as a request: `METHOD URI`, header lines, an empty line and the body.
///
/// # Panics
///
/// If a result is inconsistent.
#[cfg_attr(not(fuzzing), allow(unreachable_pub))]
pub fn check_request(bytes: &[u8]) {
    check_batch(bytes);
    let split = bytes.windows(2).position(|it| it == b"\n\n");
    let (head, body) = split.map_or((bytes, &[][..]), |at| (&bytes[..at], &bytes[at + 2..]));
    let head = String::from_utf8_lossy(head);
    let _ = (keys::parse(&head), head.parse::<BucketSpec>());
    assert!(etag::is_valid(&etag::shown(&head)));
    let mut lines = head.lines();
    let (method, uri) = lines
        .next()
        .and_then(|it| it.split_once(' '))
        .unwrap_or_default();
    let request = http::Request::builder().method(method).uri(uri);
    let headers = lines.filter_map(|it| it.split_once(": ")).take(256);
    let request = headers.fold(request, |it, (name, value)| it.header(name, value));
    let Ok((mut request, ())) = request.body(()).map(http::Request::into_parts) else {
        return;
    };
    let Ok(target) = Target::of(&request, &["localhost".into()]) else {
        return;
    };
    let keys = KeyFile::of_text("id unguessable *:write");
    let identity = auth::verify(&keys, &mut request, &target, 1_369_353_600);
    assert!(!matches!(
        identity,
        Ok(Identity::Key(..) | Identity::Unrestricted)
    ));

    let headers = &request.headers;
    let _ = (
        Operation::of(&request.method, &target, headers),
        Metadata::of(headers),
    );
    let _ = headers
        .get(COPY_SOURCE)
        .map(|it| Target::of_copy_source(it.as_bytes()));
    let _ = (
        ByteRange::of(headers),
        Conditions::of(headers, "").evaluate("\"a\"", 0),
    );
    let _ = Document::parse(body, "Delete", "Object", 1000);

    let decode = |step: usize| {
        let pieces: Vec<_> = body.chunks(step).map(Bytes::copy_from_slice).collect();
        let payload = Payload::new(
            headers,
            &Identity::Anonymous,
            stream::iter(pieces).map(Ok).boxed(),
        );
        let content = payload.ok()?.verified(64);
        let decoded = content
            .stream
            .map_ok(Vec::from)
            .try_concat()
            .now_or_never()?
            .ok()?;
        assert!(content.length.is_none_or(|it| it == decoded.len() as u64));
        Some((decoded, content.digests.get().unwrap().etag))
    };
    assert_eq!(decode(3), decode(usize::MAX));
}

/// Parses `bytes` as the body of a batch.
fn check_batch(bytes: &[u8]) {
    let decode = |step: usize| {
        let mut decoder = Decoder::default();
        bytes
            .chunks(step)
            .try_for_each(|piece| decoder.push(piece))
            .ok()?;
        decoder.finish().ok()
    };
    let entries = decode(3);
    assert_eq!(entries, decode(usize::MAX));
    let Some(entries) = entries else { return };
    for entry in &entries {
        if let Ok((target, request)) = batch::parse("b", &http::Method::PUT, entry) {
            assert!(!target.key.is_empty() && !request.headers.contains_key(COPY_SOURCE));
        }
    }
    let encoded = entries.into_iter().flat_map(Record::into_pieces).flatten();
    assert!(encoded.eq(bytes.iter().copied()));
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    proptest! {
        #[test]
        fn parsers_accept_any_request(request in concat!(
            "(GET|PUT|POST) /[a/%0F+]{0,6}(\\?(uploads|X-Amz-Algorithm=AWS4-HMAC-SHA256|AWSAccessKeyId=id|x-amz-a=%0A|&){1,3})?",
            "(\n(host: a\\.localhost|x-amz-date: 2013052[4é]T000000Z|x-amz-decoded-content-length: [0-3]",
            "|x-amz-content-sha256: STREAMING-UNSIGNED-PAYLOAD-TRAILER|x-amz-copy-source: [a/?%]{0,4}",
            "|authorization: AWS(4-HMAC-SHA256)? (id:|Credential=id/20130524/r/s3/aws4_request,SignedHeaders=host;x-amz-date,Signature=)))",
            "{0,5}\n\n([0-3]|\r\n|a|<Delete>|</?Object>|&#x[0-9];){0,12}",
        )) {
            super::check_request(request.as_bytes());
        }
    }
}
