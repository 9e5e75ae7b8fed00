//! Combines the gateway with other features of the cache, using unsigned requests.

use std::{
    fs,
    net::{Ipv4Addr, SocketAddr},
};

use futures_util::future::select_all;
use redis::AsyncCommands;
use tokio::{
    io::{AsyncBufReadExt, AsyncReadExt, AsyncWriteExt, BufReader},
    net::TcpStream,
    time,
};

use crate::{
    cluster::{Cluster, Options, WAIT_TIMEOUT, until},
    fronts::Front,
    processes::ports,
    scratch::Scratch,
};

const MIB: usize = 1 << 20;

/// An S3 endpoint.
#[derive(Clone, Copy)]
struct S3(SocketAddr);

impl S3 {
    fn new() -> Self {
        let [port] = ports();
        Self((Ipv4Addr::LOCALHOST, port).into())
    }

    async fn start(buckets: &str, change: impl FnOnce(Options) -> Options) -> (Cluster, Self) {
        let s3 = Self::new();
        let cluster = Cluster::start(|up| {
            let up = up.nodes(6).code(4, 2).env("INFINICACHE_BUCKETS", buckets);
            change(up.env("INFINICACHE_S3_PORT", s3.0.port()))
        });
        (cluster.await, s3)
    }

    /// Sends a request whose first line starts with `line`. Returns the status and the body.
    async fn send(self, line: &str, body: &[u8]) -> (u16, Vec<u8>) {
        let exchange = async {
            let mut stream = TcpStream::connect(self.0).await?;
            // With HTTP/1.0, a response is never chunked.
            let head = format!("{line} HTTP/1.0\r\ncontent-length: {}\r\n\r\n", body.len());
            stream.write_all(&[head.as_bytes(), body].concat()).await?;
            let mut response = Vec::new();
            stream.read_to_end(&mut response).await?;
            std::io::Result::Ok(response)
        };
        let response = time::timeout(WAIT_TIMEOUT, exchange).await.unwrap();
        let response = response.unwrap_or_default();
        let Some(end) = response.windows(4).position(|it| it == b"\r\n\r\n") else {
            return (0, Vec::new());
        };
        let status = str::from_utf8(&response[9..12]).unwrap().parse().unwrap();
        (status, response[end + 4..].to_vec())
    }

    /// Like [`Self::send`], but repeats a request that gets 503, as SDKs do.
    async fn call(self, line: &str, body: &[u8]) -> (u16, Vec<u8>) {
        let attempt =
            async || Some(self.send(line, body).await).filter(|it| !matches!(it.0, 0 | 503));
        until("the gateway answers", attempt).await
    }

    async fn status(self, line: &str) -> u16 {
        self.call(line, b"").await.0
    }

    /// Returns the text of the elements called `name` in a successful response.
    async fn texts(self, line: &str, body: &[u8], name: &str) -> Vec<String> {
        let (status, document) = self.call(line, body).await;
        let document = String::from_utf8(document).unwrap();
        assert!(status == 200 && !document.contains("<Error>"), "{document}");
        let start = format!("<{name}>");
        let text = |rest: &str| rest.split('<').next().unwrap().to_owned();
        document.split(&start).skip(1).map(text).collect()
    }

    /// Uploads `value` in parts of 5 MiB, and returns the upload's URL.
    async fn upload_parts(self, path: &str, value: &[u8]) -> String {
        let id = self
            .texts(&format!("POST {path}?uploads"), b"", "UploadId")
            .await;
        let upload = format!("{path}?uploadId={}", id[0]);
        for (number, part) in (1..).zip(value.chunks(5 * MIB)) {
            let line = format!("PUT {upload}&partNumber={number}");
            assert_eq!(self.call(&line, part).await.0, 200);
        }
        upload
    }

    async fn complete(self, upload: &str) {
        let etags = self.texts(&format!("GET {upload}"), b"", "ETag").await;
        let part = |(number, etag)| {
            format!("<Part><PartNumber>{number}</PartNumber><ETag>{etag}</ETag></Part>")
        };
        let parts: String = (1..).zip(etags).map(part).collect();
        let document = format!("<CompleteMultipartUpload>{parts}</CompleteMultipartUpload>");
        let etag = self
            .texts(&format!("POST {upload}"), document.as_bytes(), "ETag")
            .await;
        assert_eq!(etag.len(), 1);
    }

    async fn assert_has(self, path: &str, value: &[u8]) {
        let (status, body) = self.call(&format!("GET {path}"), b"").await;
        assert!(
            status == 200 && body == value,
            "{status}, {} bytes",
            body.len()
        );
    }
}

fn value(length: usize) -> Vec<u8> {
    // Without optimization, computing each byte would take 7 s for 200 MiB.
    let period = Vec::from_iter(0..251);
    let mut value = period.repeat(length.div_ceil(period.len()));
    value.truncate(length);
    value
}

#[tokio::test]
async fn password_that_is_set_at_run_time_closes_s3() {
    let (cluster, s3) = S3::start("closed\nopen,public=true", |up| up).await;
    for line in ["PUT /closed/k", "PUT /open/k"] {
        assert_eq!(s3.status(line).await, 200);
    }
    let mut redis = cluster.redis().await;
    let mut set = redis::cmd("ACL");
    set.arg(&["SETUSER", "default", ">secret"])
        .exec_async(&mut redis)
        .await
        .unwrap();
    let is_closed = async || (s3.status("GET /closed/k").await == 403).then_some(());
    until("S3 is closed", is_closed).await;
    for (line, status) in [("GET /", 403), ("PUT /open/k", 403), ("GET /open/k", 200)] {
        assert_eq!(s3.status(line).await, status, "{line}");
    }
}

#[tokio::test]
async fn front_and_redis_clients_see_the_same_objects() {
    let (cluster, s3) = S3::start("b", |up| up).await;
    let (front, value) = (S3::new(), value(6 * MIB));
    let port = front.0.port().to_string();
    let env = [("INFINICACHE_BUCKETS", "b"), ("INFINICACHE_S3_PORT", &port)];
    let _front = Front::start_with(&cluster, &env).await;
    front
        .complete(&front.upload_parts("/b/parts", &value).await)
        .await;
    s3.assert_has("/b/parts", &value).await;

    let mut redis = cluster.redis().await;
    assert!(redis.get::<_, Vec<u8>>("b/parts").await.unwrap() == value);
    for key in [&b"b/a"[..], b"b/b\xff", b"b/c\xff", b"b2/other"] {
        let () = redis.set(key, "redis").await.unwrap();
    }
    front.assert_has("/b/a", b"redis").await;
    assert_eq!(front.texts("GET /b", b"", "Key").await, ["a", "parts"]);
    assert_eq!(
        front.texts("GET /b?marker=a&max-keys=1", b"", "Key").await,
        ["parts"]
    );
    let before = s3.texts("GET /b?prefix=a", b"", "ETag").await;
    let () = redis.append("b/a", "!").await.unwrap();
    assert_ne!(s3.texts("GET /b?prefix=a", b"", "ETag").await, before);
}

#[tokio::test]
async fn hot_object_is_served_without_the_nodes() {
    let (cluster, s3) = S3::start("b", |up| up).await;
    let value = value(MIB);
    assert_eq!(s3.call("PUT /b/k", &value).await.0, 200);
    let gets = async || cluster.total_of_nodes("gets_total").await;
    until("twenty reads need no node", async || {
        let before = gets().await;
        for _ in 0..20 {
            s3.assert_has("/b/k", &value).await;
        }
        (before > 0.0 && gets().await == before).then_some(())
    })
    .await;
}

#[tokio::test]
async fn upload_may_fill_most_of_the_pool_and_a_larger_one_loses_nothing() {
    // The nodes hold 128 MiB of values.
    let (_cluster, s3) = S3::start("b", |up| up.memory("32MiB").max_object_bytes("150MiB")).await;
    let value = value(160 * MIB);
    s3.complete(&s3.upload_parts("/b/k", &value[..75 * MIB]).await)
        .await;
    for (length, expected) in [(160 * MIB, 400), (140 * MIB, 507)] {
        assert_eq!(s3.call("PUT /b/k", &value[..length]).await.0, expected);
    }
    s3.assert_has("/b/k", &value[..75 * MIB]).await;
}

#[tokio::test]
async fn upload_may_fill_most_of_a_quota() {
    let (_cluster, s3) = S3::start("b,quota=100MiB", |up| up).await;
    let value = value(70 * MIB);
    s3.complete(&s3.upload_parts("/b/k", &value).await).await;
    s3.assert_has("/b/k", &value).await;
}

#[tokio::test]
async fn created_bucket_and_its_upload_outlive_the_proxy() {
    let (cluster, s3) = S3::start("b", |up| up.env("INFINICACHE_S3_CREATE_BUCKETS", true)).await;
    assert_eq!(s3.status("PUT /made").await, 200);
    let value = value(6 * MIB);
    let upload = s3.upload_parts("/made/k", &value).await;
    cluster.restart_proxy().await;
    assert_eq!(s3.texts("GET /", b"", "Name").await, ["b", "made"]);
    assert_eq!(s3.texts("GET /made?uploads", b"", "Key").await, ["k"]);
    s3.complete(&upload).await;
    s3.assert_has("/made/k", &value).await;
    for (line, status) in [
        ("DELETE /made", 409),
        ("DELETE /made/k", 204),
        ("DELETE /made", 204),
        ("PUT /made/k", 404),
        ("DELETE /b", 403),
    ] {
        assert_eq!(s3.status(line).await, status, "{line}");
    }
}

#[tokio::test]
async fn directory_takes_writes_and_multipart_uploads() {
    let files = Scratch::new("s3-directory");
    let buckets = format!("b=file://{},write=through,ttl=1h", files.0.display());
    let (_cluster, s3) = S3::start(&buckets, |up| up).await;
    assert_eq!(s3.call("PUT /b/d/k", b"old").await.0, 200);
    s3.assert_has("/b/d/k", b"old").await;
    let value = value(6 * MIB);
    s3.complete(&s3.upload_parts("/b/d/k", &value).await).await;
    assert!(fs::read(files.0.join("d/k")).unwrap() == value);
    s3.assert_has("/b/d/k", &value).await;
    for (line, status) in [
        ("PUT /b/%2E%2E/k", 400),
        ("DELETE /b/d/k", 204),
        ("GET /b/d/k", 404),
    ] {
        assert_eq!(s3.status(line).await, status, "{line}");
    }
    assert!(!files.0.join("d").exists());
}

#[tokio::test]
async fn stalled_connections_are_limited_and_then_closed() {
    let limit = |up: Options| {
        up.env("INFINICACHE_MAX_CONNECTIONS", 20)
            .stall_timeout("5s")
    };
    let (_cluster, s3) = S3::start("b", limit).await;
    let mut stalled = Vec::new();
    until("a connection is rejected", async || {
        for _ in 0..20 {
            let mut stream = TcpStream::connect(s3.0).await.unwrap();
            let _ = stream
                .write_all(b"PUT /b/k HTTP/1.1\r\ncontent-length: 2\r\n\r\na")
                .await;
            stalled.push(stream);
        }
        let (status, body) = s3.send("GET /b", b"").await;
        (status == 503 && body.starts_with(b"too many connections")).then_some(())
    })
    .await;
    assert_eq!(s3.status("GET /b/k").await, 404);
}

/// Opens a connection and completes one request on it. Returns `None` if the port is full.
async fn idle_connection(s3: S3) -> Option<BufReader<TcpStream>> {
    let mut stream = BufReader::new(TcpStream::connect(s3.0).await.unwrap());
    stream.write_all(b"HEAD /b HTTP/1.1\r\n\r\n").await.unwrap();
    let mut response = String::new();
    stream.read_line(&mut response).await.unwrap();
    if response.starts_with("HTTP/1.1 200") {
        return Some(stream);
    }
    stream.read_to_string(&mut response).await.unwrap();
    assert!(response.ends_with("too many connections\n"), "{response}");
    None
}

#[tokio::test]
async fn idle_connections_make_room_on_a_full_port() {
    const LIMIT: usize = 20;
    let (_cluster, s3) = S3::start("b", |up| up.env("INFINICACHE_MAX_CONNECTIONS", LIMIT)).await;
    // On a busy machine, the first connections can be closed before the last ones are open.
    let mut idle = Vec::new();
    while let Some(stream) = idle_connection(s3).await {
        idle.push(stream);
        assert!(idle.len() < 10 * LIMIT, "the port did not become full");
    }
    // An idle connection otherwise stays for 100 s.
    let closing = idle
        .iter_mut()
        .map(|stream| Box::pin(async move { stream.read_to_end(&mut Vec::new()).await }));
    let closed = time::timeout(WAIT_TIMEOUT, select_all(closing)).await;
    closed.expect("an idle connection is closed").0.unwrap();
    assert_eq!(s3.status("GET /b/k").await, 404);
}

#[tokio::test]
async fn size_limit_refuses_the_first_part_beyond_it() {
    let (_cluster, s3) = S3::start("b", |up| up.max_object_bytes("12MiB")).await;
    let value = value(10 * MIB);
    let upload = s3.upload_parts("/b/k", &value).await;
    let (status, body) = s3
        .call(&format!("PUT {upload}&partNumber=3"), &value[..3 * MIB])
        .await;
    assert!(status == 400 && String::from_utf8_lossy(&body).contains("at most 12582912 bytes"));
    // A repeated part does not count twice.
    assert_eq!(
        s3.call(&format!("PUT {upload}&partNumber=2"), &value[5 * MIB..])
            .await
            .0,
        200
    );
    s3.complete(&upload).await;
    s3.assert_has("/b/k", &value).await;
}

#[tokio::test]
async fn multipart_object_may_exceed_the_limit_of_other_values() {
    let (cluster, s3) = S3::start("b", |up| up.memory("32GiB")).await;
    let client = crate::uploads::client::S3::new(s3.0);
    let value = value(40 * MIB);
    s3.complete(&s3.upload_parts("/b/0", &value).await).await;
    // Copies share their bytes.
    let mut size = value.len() as u64;
    for (source, key) in [("b/0", "b/1"), ("b/1", "b/2")] {
        let mut upload = client.create(key).await;
        for _ in 0..21 {
            upload.copy_part(source, 0..size).await;
        }
        upload.complete().await.unwrap();
        size *= 21;
    }
    assert!(size > 17 << 30);
    cluster.restart_proxy().await;
    assert_eq!(s3.status("HEAD /b/2").await, 200);
    assert!(client.get_range("b/2", size - MIB as u64..size).await == value[39 * MIB..]);
}

#[tokio::test]
async fn put_in_segments_evicts_and_is_refused_like_any_other() {
    let buckets = "b\nq,quota=60MiB\nkept,quota=50MiB,evict=never";
    let (cluster, s3) = S3::start(buckets, |up| up.nodes(10).memory("48MiB")).await;
    let value = value(200 * MIB);
    for (line, mib, status) in [
        ("q/1", 40, 200),
        ("q/2", 40, 200),
        ("q/3", 70, 507),
        ("kept/1", 34, 200),
        ("kept/2", 34, 507),
        ("b/huge", 200, 507),
    ] {
        assert_eq!(
            s3.call(&format!("PUT /{line}"), &value[..mib * MIB])
                .await
                .0,
            status,
            "{line}"
        );
    }
    assert_eq!(s3.texts("GET /q", b"", "Key").await, ["2"]);
    for key in 1..=4 {
        assert_eq!(
            s3.call(&format!("PUT /b/{key}"), &value[..100 * MIB])
                .await
                .0,
            200,
            "{key}"
        );
    }
    cluster.restart_proxy().await;
    s3.assert_has("/b/4", &value[..100 * MIB]).await;
    s3.assert_has("/kept/1", &value[..34 * MIB]).await;
}
