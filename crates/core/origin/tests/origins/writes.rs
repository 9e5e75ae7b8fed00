//! Writes to directories, and to stores that do not respond.

use std::{collections::BTreeSet, fs, os::unix::fs::symlink, sync::Arc};

use bytes::Bytes;
use futures_util::{Stream, stream};
use hyper::{Method, body::Frame};
use infinicache_origin::{
    ForwardRequest, Origin, OriginError,
    WriteCondition::{self, Always, IfAbsent, IfMatch},
    WriteError, may_still_arrive,
};
use tokio::{
    io::{AsyncReadExt, AsyncWriteExt},
    net::{TcpListener, TcpSocket, TcpStream},
    time,
};

use super::{open, reply};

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
    let written = origin.put(key.as_bytes(), condition, 3, body(&["a", "bc"]), || Some(7));
    Ok(written.await?.etag)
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
    origin
        .put(b"m/", Always, 0, body(&[]), || None)
        .await
        .unwrap();
    assert!(directory.path().join("m").is_dir());
    for key in ["d/e/f", "d/e/f", "m/"] {
        origin.delete(key.as_bytes(), Always).await.unwrap();
    }
    assert_eq!(fs::read_dir(directory.path()).unwrap().count(), 0);
}

/// Each file has one key without a link in its own volume. A delete may remove the file only by that key.
#[tokio::test]
async fn random_deletes_reach_no_other_key_through_links() {
    const DIRECTORIES: [&str; 6] = ["a", "a/b", "c", "volume", "volume/d", "volume/d/e"];
    for seed in 0..40 {
        let mut random = fastrand::Rng::with_seed(seed);
        let [directory, volume] = [(); 2].map(|()| tempfile::tempdir().unwrap());
        let root = directory.path();
        symlink(volume.path(), root.join("volume")).unwrap();
        let files = DIRECTORIES.map(|name| format!("{name}/f"));
        for file in &files {
            fs::create_dir_all(root.join(file).parent().unwrap()).unwrap();
            fs::write(root.join(file), "abc").unwrap();
        }
        let mut keys = Vec::from(files.clone());
        for number in 0..random.usize(1..4) {
            let target = random.choice(DIRECTORIES).unwrap();
            let link = format!("{}/link-{number}", random.choice(DIRECTORIES).unwrap());
            symlink(root.join(target), root.join(&link)).unwrap();
            let below = files.iter().filter_map(|file| file.strip_prefix(target));
            keys.extend(below.map(|rest| format!("{link}{rest}")));
        }
        random.shuffle(&mut keys);

        let origin = open(&format!("file://{}/{{key}}", root.display()));
        let mut left = BTreeSet::from_iter(&files);
        for key in &keys {
            let deleted = origin.delete(key.as_bytes(), Always).await;
            if left.remove(key) {
                assert_eq!(deleted, Ok(()), "seed {seed}: {key}");
            }
            let found = files.iter().filter(|file| root.join(file).exists());
            assert_eq!(BTreeSet::from_iter(found), left, "seed {seed}: {key}");
        }
    }
}

#[tokio::test]
async fn delete_does_not_reach_another_key_through_a_link() {
    let [directory, volume] = [(); 2].map(|()| tempfile::tempdir().unwrap());
    let origin = open(&format!("file://{}/{{key}}", directory.path().display()));
    put(&origin, "run/100/d/f", Always).await.unwrap();
    symlink("100", directory.path().join("run/latest")).unwrap();
    symlink("100/d/f", directory.path().join("run/file")).unwrap();
    symlink(volume.path(), directory.path().join("volume")).unwrap();
    put(&origin, "volume/f", Always).await.unwrap();

    let refused = origin.delete(b"run/latest/d/f", Always).await.unwrap_err();
    assert!(format!("{refused:?}").contains("run/latest"), "{refused:?}");
    put(&origin, "volume/1/f", Always).await.unwrap();
    symlink("1", volume.path().join("latest")).unwrap();
    origin.delete(b"volume/latest/f", Always).await.unwrap_err();
    let links = [
        ("relative", "volume/1".into()),
        ("absolute", volume.path().join("1")),
    ];
    for (link, target) in links {
        symlink(target, directory.path().join(link)).unwrap();
        let key = format!("{link}/f");
        origin.delete(key.as_bytes(), Always).await.unwrap_err();
    }
    symlink("volume", directory.path().join("alias")).unwrap();
    origin.delete(b"alias/f", Always).await.unwrap_err();
    for key in ["run/file", "volume/f", "volume/1/f"] {
        origin.delete(key.as_bytes(), Always).await.unwrap();
    }
    let listed = origin.list_objects(b"").await.unwrap().unwrap();
    let mut keys = Vec::from_iter(listed.into_iter().map(|object| object.key));
    keys.retain(|key| !key.ends_with('/'));
    assert_eq!(keys, ["run/100/d/f", "run/latest/d/f"]);
}

#[tokio::test]
async fn marker_is_an_object_until_it_is_deleted() {
    let directory = tempfile::tempdir().unwrap();
    let origin = open(&format!("file://{}/{{key}}", directory.path().display()));
    let keys = async || {
        let listed = origin.list_objects(b"").await.unwrap().unwrap();
        Vec::from_iter(listed.into_iter().map(|object| object.key))
    };
    let create = async || origin.put(b"a/m/", IfAbsent, 0, body(&[]), || None).await;
    let marker = create().await.unwrap();
    assert_eq!(create().await, Err(WriteError::ConditionFailed));
    assert_eq!(
        put(&origin, "a/m", Always).await,
        Err(WriteError::InvalidKey)
    );
    fs::create_dir(directory.path().join("empty")).unwrap();
    for key in ["a/m/d/f", "empty/f"] {
        put(&origin, key, Always).await.unwrap();
    }
    assert_eq!(keys().await, ["a/m/", "a/m/d/f", "empty/", "empty/f"]);
    assert_eq!(origin.stat(b"a/m/").await.unwrap().etag, Some(marker.etag));
    for key in ["a/", "a/m", "a/m//", "a/m/d/f/", "/"] {
        assert_eq!(
            origin.stat(key.as_bytes()).await,
            Err(OriginError::NotFound)
        );
    }
    for key in ["a/m/d/f", "empty/"] {
        origin.delete(key.as_bytes(), Always).await.unwrap();
    }
    assert_eq!(keys().await, ["a/m/", "empty/f"]);
    for key in ["a/m/", "empty/f"] {
        origin.delete(key.as_bytes(), Always).await.unwrap();
    }
    assert_eq!(fs::read_dir(directory.path()).unwrap().count(), 0);
}

#[tokio::test]
async fn recorded_md5_ends_with_any_change_of_its_file() {
    let directory = tempfile::tempdir().unwrap();
    let origin = open(&format!("file://{}/{{key}}", directory.path().display()));
    let md5 = async || {
        let mut files = origin.file_versions(&["f".into()]).await.unwrap();
        files.remove(0).unwrap().md5
    };
    put(&origin, "f", Always).await.unwrap();
    assert_eq!(md5().await, Some(7));
    // The record allows for the time that writing it takes, so the earliest changes can be missed.
    let path = directory.path().join("f");
    let modified = fs::metadata(&path).unwrap().modified().unwrap();
    for _ in 0..100 {
        fs::write(&path, "xyz").unwrap();
        let file = fs::File::open(&path).unwrap();
        file.set_modified(modified).unwrap();
        if md5().await.is_none() {
            return;
        }
        time::sleep(std::time::Duration::from_millis(20)).await;
    }
    panic!("a file with its old size and time keeps its MD5");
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
            origin.put(b"d/f", Always, 3, body(pieces), || None).await,
            Err(error)
        );
        assert_eq!(fs::read_dir(directory.path()).unwrap().count(), 0);
    }
}

async fn read_until(socket: &mut TcpStream, end: &str) -> String {
    let mut sent = String::new();
    while !sent.ends_with(end) {
        sent.push(socket.read_u8().await.unwrap().into());
    }
    sent
}

#[tokio::test]
async fn long_body_follows_100_continue() {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = listener.local_addr().unwrap();
    let origin = open(&format!(
        "s3://bucket/{{key}} origin-endpoint=http://{address} origin-anonymous=true"
    ));
    let text = format!("{}.", "x".repeat(100_000));
    let request = ForwardRequest {
        method: Method::PUT,
        length: text.len() as u64,
        ..ForwardRequest::default()
    };
    let receive = async {
        let mut socket = listener.accept().await.unwrap().0;
        let head = read_until(&mut socket, "\r\n\r\n").await;
        assert!(head.contains("expect: 100-continue"), "{head}");
        socket
            .write_all(b"HTTP/1.1 100 Continue\r\n\r\n")
            .await
            .unwrap();
        let mut received = vec![0; text.len()];
        socket.read_exact(&mut received).await.unwrap();
        socket.write_all(&reply(200, "", b"done")).await.unwrap();
        received
    };
    let frames = stream::iter([Ok::<_, ()>(Frame::data(text.clone().into()))]);
    let (written, received) = tokio::join!(origin.forward(b"a", &request, frames), receive);
    assert!(written.unwrap().body() == "done" && received == text.as_bytes());
}

#[tokio::test]
async fn write_without_a_connection_cannot_arrive() {
    // The socket does not listen.
    let socket = TcpSocket::new_v4().unwrap();
    socket.bind(([127, 0, 0, 1], 0).into()).unwrap();
    let origin = open(&format!(
        "s3://bucket/{{key}} origin-endpoint=http://{} origin-anonymous=true",
        socket.local_addr().unwrap()
    ));
    let request = ForwardRequest {
        method: Method::DELETE,
        ..ForwardRequest::default()
    };
    let written = origin.forward(b"a", &request, body(&[])).await;
    assert!(written.is_err() && !may_still_arrive(&written));
}

#[tokio::test]
async fn forwarded_write_has_no_other_rights_and_ends_on_silence() {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let origin = open(&format!(
        "s3://bucket/r/{{key}} origin-endpoint=http://{} origin-anonymous=true",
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
    let receive = async {
        let mut socket = listener.accept().await.unwrap().0;
        let sent = read_until(&mut socket, "\r\n\r\nabc").await;
        time::pause();
        (socket, sent)
    };
    let (written, (_socket, sent)) =
        tokio::join!(origin.forward(b"a", &request, body(&["abc"])), receive);
    assert!(matches!(written, Err(WriteError::Origin(error)) if error.is_transient()));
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
