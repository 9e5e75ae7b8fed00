//! Writes to directories, and to stores that do not respond.

use std::{fs, sync::Arc};

use bytes::Bytes;
use futures_util::{Stream, stream};
use hyper::{Method, body::Frame};
use infinicache_origin::{
    ForwardRequest, Origin, OriginError,
    WriteCondition::{self, Always, IfAbsent, IfMatch},
    WriteError,
};
use tokio::{io::AsyncReadExt, net::TcpListener};

use super::open;

/// Returns a body in which the piece `!` is an error.
fn body(pieces: &[&'static str]) -> impl Stream<Item = Result<Frame<Bytes>, ()>> + use<> {
    let frame = |it: &&'static str| (*it != "!").then(|| Frame::data((*it).into())).ok_or(());
    stream::iter(Vec::from_iter(pieces.iter().map(frame)))
}

async fn put(
    origin: &Origin,
    key: &str,
    condition: WriteCondition,
) -> Result<String, WriteError<()>> {
    let written = origin.put(key.as_bytes(), condition, 3, body(&["a", "bc"]));
    Ok(written.await?.etag.unwrap())
}

#[tokio::test]
async fn directory_is_written_under_conditions() {
    let directory = tempfile::tempdir().unwrap();
    let origin = open(&format!("file://{}/{{key}}", directory.path().display()));
    assert!(origin.supports_writes() && !origin.supports_forwarding());
    let first = put(&origin, "d/e/f", IfAbsent).await.unwrap();
    assert_eq!(origin.stat(b"d/e/f").await.unwrap().etag.unwrap(), first);
    assert_eq!(fs::read(directory.path().join("d/e/f")).unwrap(), b"abc");
    put(&origin, "d/e/f", IfMatch(first.clone())).await.unwrap();
    for (key, condition, error) in [
        ("d/e/f", IfAbsent, WriteError::ConditionFailed),
        ("d/e/f", IfMatch(first.clone()), WriteError::ConditionFailed),
        ("none", IfMatch("*".into()), OriginError::NotFound.into()),
        ("d/e", Always, WriteError::InvalidKey),
        ("d/e/f/g", Always, WriteError::InvalidKey),
        ("d/", Always, WriteError::InvalidKey),
        ("../out", Always, WriteError::InvalidKey),
    ] {
        assert_eq!(put(&origin, key, condition).await, Err(error), "{key}");
    }
    let refused = origin.delete(b"d/e/f", IfMatch(first)).await;
    assert_eq!(refused, Err(WriteError::ConditionFailed));
    origin.put(b"m/", Always, 0, body(&[])).await.unwrap();
    assert!(directory.path().join("m").is_dir());
    for key in ["d/e/f", "d/e/f", "m/"] {
        origin.delete(key.as_bytes(), Always).await.unwrap();
    }
    assert_eq!(fs::read_dir(directory.path()).unwrap().count(), 0);
}

#[tokio::test]
async fn one_of_concurrent_creations_succeeds() {
    let directory = tempfile::tempdir().unwrap();
    let origin = open(&format!("file://{}/{{key}}", directory.path().display()));
    let create =
        |origin: Arc<Origin>| tokio::spawn(async move { put(&origin, "a/b", IfAbsent).await });
    let mut created = 0;
    for task in [(); 8].map(|()| create(origin.clone())) {
        match task.await.unwrap() {
            Ok(_) => created += 1,
            Err(error) => assert_eq!(error, WriteError::ConditionFailed),
        }
    }
    assert_eq!(created, 1);
}

#[tokio::test]
async fn failed_body_leaves_no_file() {
    let directory = tempfile::tempdir().unwrap();
    let origin = open(&format!("file://{}/{{key}}", directory.path().display()));
    for (pieces, error) in [
        (&["abc", "!"][..], WriteError::Body(())),
        (&["ab"], WriteError::IncompleteBody),
        (&["abc", "d"], WriteError::IncompleteBody),
    ] {
        assert_eq!(
            origin.put(b"d/f", Always, 3, body(pieces)).await,
            Err(error)
        );
        assert_eq!(fs::read_dir(directory.path()).unwrap().count(), 0);
    }
}

#[tokio::test]
async fn forwarded_write_has_no_other_rights_and_ends_on_silence() {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let origin = open(&format!(
        "s3://bucket/r/{{key}} origin-endpoint=http://{} origin-anonymous=true origin-timeout=100ms",
        listener.local_addr().unwrap()
    ));
    let headers = [
        ("authorization", "hidden"),
        ("x-amz-acl", "hidden"),
        ("x-amz-copy-source", "hidden/a"),
        ("content-encoding", "aws-chunked, gzip"),
        ("x-amz-meta-a", "kept"),
    ];
    let headers = headers.map(|it| (it.0.parse().unwrap(), it.1.parse().unwrap()));
    let mut request = ForwardRequest {
        method: Method::PUT,
        headers: hyper::HeaderMap::from_iter(headers),
        length: 3,
        ..ForwardRequest::default()
    };
    let written = origin.forward(b"a", &request, body(&["abc"])).await;
    assert!(matches!(written, Err(WriteError::Origin(error)) if error.is_transient()));
    let (mut socket, mut sent) = (listener.accept().await.unwrap().0, String::new());
    socket.read_to_string(&mut sent).await.unwrap();
    assert!(
        sent.starts_with("PUT /bucket/r/a ") && !sent.contains("hidden"),
        "{sent}"
    );
    assert!(
        sent.contains("x-amz-meta-a: kept\r") && sent.contains("encoding: gzip\r"),
        "{sent}"
    );

    request.query = vec![("acl".into(), String::new())];
    let written = origin.forward(b"a", &request, body(&["abc"])).await;
    assert_eq!(written.err(), Some(WriteError::Unsupported));
    request.copy_source = Some("../a".into());
    let written = origin.forward(b"a", &request, body(&["abc"])).await;
    assert_eq!(written.err(), Some(WriteError::InvalidKey));
    assert!(!open("http://127.0.0.1:1/{key}").supports_writes());
}
