//! Tests that writes are passed on to MinIO with their semantics.

use std::sync::Arc;

use bytes::Bytes;
use futures_util::stream;
use http::{HeaderMap, HeaderName, Response};
use hyper::body::Frame;
use infinicache_origin::{ForwardRequest, ListQuery, Origin, Origins, WriteError, xml};

use crate::minio::Minio;

const KEY: &str = "d/a +%?#é";
const ENCODED: &str = "r/d/a%20%2B%25%3F%23%C3%A9";
const CRC32: &str = "x-amz-checksum-crc32";

/// The number of letters in a large body, and their checksum.
const LARGE: usize = (5 << 20) + 3;
const LARGE_CRC32: &str = "eTt1uA==";

type Frames = Vec<Result<Frame<Bytes>, &'static str>>;

fn header_map(pairs: &[(&'static str, &str)]) -> HeaderMap {
    let pair = |it: &(_, &str)| (HeaderName::from_static(it.0), it.1.parse().unwrap());
    pairs.iter().map(pair).collect()
}

fn request(
    method: &str,
    query: &[(&str, &str)],
    headers: &[(&'static str, &str)],
) -> ForwardRequest {
    ForwardRequest {
        method: method.parse().unwrap(),
        query: query.iter().map(|it| (it.0.into(), it.1.into())).collect(),
        headers: header_map(headers),
        ..ForwardRequest::default()
    }
}

fn frames(text: &str, checksum: Option<&str>) -> Frames {
    let pieces = text.as_bytes().chunks(100_000).map(Bytes::copy_from_slice);
    let trailer = checksum.map(|it| Frame::trailers(header_map(&[(CRC32, it)])));
    pieces.map(Frame::data).chain(trailer).map(Ok).collect()
}

async fn try_send(
    origin: &Arc<Origin>,
    key: &'static str,
    mut request: ForwardRequest,
    frames: Frames,
) -> Result<Response<Bytes>, WriteError<&'static str>> {
    let pieces = frames.iter().flatten().filter_map(Frame::data_ref);
    request.length = pieces.map(|it| it.len() as u64).sum();
    let (origin, body) = (origin.clone(), stream::iter(frames));
    let sending = async move { origin.forward(key.as_bytes(), &request, body).await };
    tokio::spawn(sending).await.unwrap()
}

/// Returns the status, and the body or else the ETag.
async fn send(
    origin: &Arc<Origin>,
    key: &'static str,
    request: ForwardRequest,
    frames: Frames,
) -> (u16, String) {
    let (head, body) = try_send(origin, key, request, frames)
        .await
        .unwrap()
        .into_parts();
    let etag = head.headers.get("etag").filter(|_| body.is_empty());
    let text = etag.map_or(&body[..], |it| it.as_bytes());
    (
        head.status.as_u16(),
        String::from_utf8(text.into()).unwrap(),
    )
}

async fn start() -> (Minio, Arc<Origin>) {
    let s3 = Minio::start().await;
    let config = format!("s3://bucket/r/{{key}} {}", s3.origin_settings(None));
    (
        s3,
        Origins::default().open(&config.parse().unwrap()).unwrap(),
    )
}

#[tokio::test]
async fn objects_are_put_copied_and_deleted() {
    let (s3, origin) = start().await;
    let headers = [
        ("if-none-match", "*"),
        ("x-amz-meta-a", "b  c"),
        ("content-type", "a/b"),
    ];
    for status in [200, 412] {
        let put = request("PUT", &[], &headers);
        assert_eq!(send(&origin, KEY, put, frames("abc", None)).await.0, status);
    }
    let stored = s3.curl(ENCODED, &["--include"]).await.to_lowercase();
    assert!(
        stored.contains("x-amz-meta-a: b  c") && stored.contains("type: a/b"),
        "{stored}"
    );

    // A checksum fails after the last byte, whatever the length.
    let large = "x".repeat(LARGE);
    for text in ["", "new", &large] {
        let mut frames = frames(text, None);
        frames.push(Err("checksum"));
        let sent = try_send(&origin, KEY, request("PUT", &[], &[]), frames).await;
        assert_eq!(sent.err(), Some(WriteError::Body("checksum")));
    }
    let with_trailer = || request("PUT", &[], &[("x-amz-trailer", CRC32)]);
    let wrong = frames("new", Some(LARGE_CRC32));
    assert_eq!(send(&origin, KEY, with_trailer(), wrong).await.0, 400);
    let sent = try_send(&origin, KEY, with_trailer(), frames(&large, None)).await;
    assert_eq!(sent.err(), Some(WriteError::IncompleteBody));
    assert_eq!(s3.curl(ENCODED, &[]).await, "abc");

    // The origin refuses this before it has read the body.
    let refused = send(
        &origin,
        KEY,
        request("PUT", &[], &headers),
        frames(&large, None),
    );
    assert_eq!(refused.await.0, 412);

    let marker = send(&origin, "m/", with_trailer(), frames("", Some("AAAAAA=="))).await;
    assert_eq!(marker.0, 200, "{marker:?}");
    assert_eq!(origin.stat(b"m/").await.unwrap().etag, Some(marker.1));
    let copy = ForwardRequest {
        copy_source: Some(KEY.into()),
        ..request("PUT", &[], &[])
    };
    assert_eq!(send(&origin, "copy", copy, Vec::new()).await.0, 200);
    assert_eq!(s3.curl("r/copy", &[]).await, "abc");
    let delete = request("DELETE", &[], &[]);
    assert_eq!(send(&origin, KEY, delete, Vec::new()).await.0, 204);
    assert!(s3.curl(ENCODED, &[]).await.contains("NoSuchKey"));
}

#[tokio::test]
async fn multipart_upload_keeps_its_id_and_checksums() {
    let (s3, origin) = start().await;
    let create = request(
        "POST",
        &[("uploads", "")],
        &[("x-amz-checksum-algorithm", "CRC32")],
    );
    let id = xml::text(&send(&origin, KEY, create, Vec::new()).await.1, "UploadId").unwrap();
    let query = ListQuery {
        prefix: KEY.into(),
        limit: 10,
        ..ListQuery::default()
    };
    let uploads = origin
        .list_uploads(&query, "")
        .await
        .unwrap()
        .unwrap()
        .uploads;
    assert_eq!(
        Vec::from_iter(uploads.iter().map(|it| (&*it.key, &it.upload_id))),
        [(KEY, &id)]
    );

    let (large, mut parts) = ("x".repeat(LARGE), String::new());
    for (number, text, checksum) in [("1", &*large, LARGE_CRC32), ("2", "abc", "NSRBwg==")] {
        let query = [("uploadId", &*id), ("partNumber", number)];
        let part = request("PUT", &query, &[("x-amz-trailer", CRC32)]);
        let (status, etag) = send(&origin, KEY, part, frames(text, Some(checksum))).await;
        assert_eq!(status, 200, "{etag}");
        parts += &format!(
            "<Part><PartNumber>{number}</PartNumber><ETag>{etag}</ETag>\
             <ChecksumCRC32>{checksum}</ChecksumCRC32></Part>"
        );
    }
    let of_upload = |method| request(method, &[("uploadId", &id)], &[]);
    let listed = send(&origin, KEY, of_upload("GET"), Vec::new()).await.1;
    assert_eq!(xml::Document::parse(&listed).elements("Part").count(), 2);
    let parts = format!("<CompleteMultipartUpload>{parts}</CompleteMultipartUpload>");
    let completed = send(&origin, KEY, of_upload("POST"), frames(&parts, None))
        .await
        .1;
    let info = origin.stat(KEY.as_bytes()).await.unwrap();
    assert_eq!(
        (info.etag, info.content_encoding),
        (xml::text(&completed, "ETag"), None)
    );
    assert!(s3.curl(ENCODED, &[]).await == large + "abc");
}
