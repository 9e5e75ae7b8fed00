//! Reads from local servers and directories that misbehave.

mod connections;
mod listing;
mod writes;

use std::{
    fs,
    io::Write,
    ops::Range,
    sync::{
        Arc,
        atomic::{AtomicUsize, Ordering::SeqCst},
    },
    time::Duration,
};

use async_trait::async_trait;
use bytes::Bytes;
use futures_util::{StreamExt, TryStreamExt, future::join_all, stream};
use infinicache_origin::{
    Download, ObjectInfo, Origin, OriginError, OriginMetrics, OriginOptions, Origins, ReadRequest,
    Revalidation, StatusCode,
    source::{Request, Response, Source, empty_response},
};
use tokio::{
    io::{AsyncBufReadExt, AsyncWriteExt, BufReader},
    net::TcpListener,
    time::{Instant, sleep},
};

const DATA: &[u8] = b"0123456789";
const ETAG: &str = "etag: \"1\"\r\n";

/// Starts a server that answers the nth request, given in lower case, and then disconnects.
async fn serve(answer: impl Fn(usize, &str) -> Vec<u8> + Send + 'static) -> String {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = listener.local_addr().unwrap().to_string();
    tokio::spawn(async move {
        for number in 0..usize::MAX {
            let mut socket = BufReader::new(listener.accept().await.unwrap().0);
            let mut request = String::new();
            while socket.read_line(&mut request).await.unwrap_or(0) > 2 {}
            let response = answer(number, &request.to_lowercase());
            let _ = socket.write_all(&response).await;
        }
    });
    address
}

fn reply(status: u16, headers: &str, body: &[u8]) -> Vec<u8> {
    let length = body.len();
    let head = format!(
        "HTTP/1.1 {status} X\r\nconnection: close\r\n{headers}content-length: {length}\r\n\r\n"
    );
    [head.as_bytes(), body].concat()
}

/// Returns the part of `DATA` that `request` asks for.
fn ranged(request: &str, headers: &str) -> Vec<u8> {
    let Some(span) = request
        .lines()
        .find_map(|it| it.strip_prefix("range: bytes="))
    else {
        return reply(200, headers, DATA);
    };
    let (first, last) = span.split_once('-').unwrap();
    let (first, last) = (first.parse().unwrap(), last.parse().unwrap_or(9).min(9));
    let headers = format!("{headers}content-range: bytes {first}-{last}/10\r\n");
    reply(206, &headers, &DATA[first..=last])
}

fn cut(mut response: Vec<u8>, bytes: usize) -> Vec<u8> {
    response.truncate(response.len() - bytes);
    response
}

fn open_with(config: &str, origin_source: Option<Arc<dyn Source>>) -> Arc<Origin> {
    let options = OriginOptions {
        origin_proxy: "none".parse().ok(),
        origin_source,
        ..OriginOptions::default()
    };
    let origins = Origins::new(options, OriginMetrics::default());
    origins.open(&config.parse().unwrap()).unwrap()
}

fn open(config: &str) -> Arc<Origin> {
    open_with(config, None)
}

async fn read(
    origin: &Origin,
    range: Range<u64>,
    etag: Option<&str>,
) -> Result<Vec<u8>, OriginError> {
    let expected = etag.map(|it| ObjectInfo {
        etag: Some(it.into()),
        ..ObjectInfo::default()
    });
    let request = ReadRequest {
        range: range.clone(),
        expected,
        ..ReadRequest::default()
    };
    match origin.read(b"a", request).await? {
        Download::Range(_, body) => Ok(body.try_collect::<Vec<_>>().await?.concat()),
        Download::Whole(_, mut body) => {
            let mut bytes = Vec::new();
            while (bytes.len() as u64) < range.end
                && let Some(piece) = body.try_next().await?
            {
                bytes.extend_from_slice(&piece);
            }
            bytes.truncate(range.end as usize);
            let start = bytes.len().min(range.start as usize);
            Ok(bytes.split_off(start))
        }
    }
}

type Answer = fn(usize, &str) -> Vec<u8>;

#[tokio::test]
async fn misbehaving_servers_give_the_right_bytes() {
    let cases: [(&str, Answer); 10] = [
        ("ignores ranges", |_, _| reply(200, ETAG, DATA)),
        ("two servers", |n, it| {
            ranged(it, &format!("etag: \"{}\"\r\n", n % 2))
        }),
        ("refuses If-Match", |_, it| {
            if it.contains("if-match") {
                reply(412, "", b"")
            } else {
                ranged(it, ETAG)
            }
        }),
        ("206 without ETag", |_, it| {
            ranged(it, if it.contains("range:") { "" } else { ETAG })
        }),
        ("other range", |_, it| {
            ranged(&it.replace("bytes=2-", "bytes=4-"), ETAG)
        }),
        ("short range", |_, it| {
            ranged(&it.replace("bytes=2-7", "bytes=1-3"), ETAG)
        }),
        ("drops connections", |_, it| {
            cut(
                ranged(it, ETAG),
                if it.contains("bytes=2-") { 3 } else { 0 },
            )
        }),
        ("fails at first", |n, it| match n {
            0 => Vec::new(),
            1 => reply(502, "", b""),
            _ => ranged(it, ETAG),
        }),
        ("chunked 206", |_, _| {
            format!(
                "HTTP/1.1 206 X\r\n{ETAG}connection: close\r\ncontent-range: bytes 2-7/10\r\n\
                     transfer-encoding: chunked\r\n\r\n6\r\n234567\r\n0\r\n\r\n"
            )
            .into()
        }),
        ("compresses", |_, _| {
            let mut gzip = flate2::write::GzEncoder::new(Vec::new(), flate2::Compression::fast());
            gzip.write_all(DATA).unwrap();
            reply(
                200,
                &format!("{ETAG}content-encoding: gzip\r\n"),
                &gzip.finish().unwrap(),
            )
        }),
    ];
    for (name, answer) in cases {
        for etag in [None, Some("\"1\"")] {
            let origin = open(&format!("http://{}/{{key}}", serve(answer).await));
            assert_eq!(
                read(&origin, 2..8, etag).await,
                Ok(b"234567".into()),
                "{name}"
            );
        }
    }
}

#[tokio::test]
async fn only_the_same_version_is_resumed_and_errors_differ() {
    let cases: [(Answer, _); 5] = [
        (
            |n, _| cut(reply(200, "", DATA), if n == 0 { 5 } else { 0 }),
            Ok(DATA.into()),
        ),
        (
            |n, _| {
                if n == 0 {
                    cut(reply(200, "", DATA), 5)
                } else {
                    reply(200, "", b"abcdefghij")
                }
            },
            Err(OriginError::Changed),
        ),
        (
            |n, it| {
                if n == 0 {
                    cut(ranged(it, ETAG), 5)
                } else {
                    ranged(it, "etag: \"2\"\r\n")
                }
            },
            Err(OriginError::Changed),
        ),
        (|_, _| reply(404, "", b""), Err(OriginError::NotFound)),
        (
            |_, _| reply(403, "", b""),
            Err(OriginError::Denied(StatusCode::FORBIDDEN)),
        ),
    ];
    for (answer, expected) in cases {
        let origin = open(&format!("http://{}/{{key}}", serve(answer).await));
        assert_eq!(read(&origin, 0..u64::MAX, None).await, expected);
    }
}

#[tokio::test]
async fn stat_and_revalidation_work_without_head() {
    let server = serve(|n, it| match n {
        0 if it.starts_with("head") => reply(405, "", b""),
        2 if it.starts_with("head") => reply(500, "", b""),
        1 | 3 if it.contains("bytes=0-0") => ranged(it, ETAG),
        _ => reply(400, "", b""),
    });
    let origin = open(&format!("http://{}/{{key}}", server.await));
    let info = origin.stat(b"a").await.unwrap();
    assert_eq!(info.size, Some(10));
    assert_eq!(
        origin.revalidate(b"a", &info).await,
        Ok(Revalidation::Unchanged)
    );
}

#[tokio::test]
async fn web_server_cannot_hide_a_change_behind_its_etag() {
    const BEFORE: &str = "last-modified: Mon, 06 Jan 2020 00:00:00 GMT\r\n";
    const AFTER: &str = "last-modified: Sun, 05 Jan 2020 00:00:00 GMT\r\n";
    for etag in [ETAG, "etag: W/\"1\"\r\n", ""] {
        let time = Arc::new(std::sync::Mutex::new(BEFORE));
        let current = time.clone();
        let server = serve(move |_, request| {
            if request.contains("if-none-match") || request.contains("if-modified-since") {
                return reply(304, "", b"");
            }
            ranged(request, &format!("{etag}{}", current.lock().unwrap()))
        });
        let origin = open(&format!("http://{}/{{key}}", server.await));
        let known = origin.stat(b"a").await.unwrap();
        assert_eq!(
            origin.revalidate(b"a", &known).await,
            Ok(Revalidation::Unchanged)
        );
        *time.lock().unwrap() = AFTER;
        let result = origin.revalidate(b"a", &known).await;
        assert!(
            matches!(result, Ok(Revalidation::Changed(_))),
            "{etag}: {result:?}"
        );
        let request = ReadRequest {
            range: 2..4,
            expected: Some(known),
            ..ReadRequest::default()
        };
        assert_eq!(
            origin.read(b"a", request).await.err(),
            Some(OriginError::Changed)
        );
    }
}

#[tokio::test]
async fn page_outlasts_more_slow_downs_than_there_are_retries() {
    let endpoint = serve(|number, request| match number {
        0..7 => reply(503, "", b"<Error><Code>SlowDown</Code></Error>"),
        _ => ranged(request, ETAG),
    })
    .await;
    let settings =
        format!("origin-endpoint=http://{endpoint} origin-region=a origin-anonymous=true");
    let origin = open(&format!("s3://bucket/{{key}} {settings}"));
    assert_eq!(read(&origin, 2..4, Some("\"1\"")).await.unwrap(), b"23");
}

#[tokio::test]
async fn token_is_reloaded_and_not_sent_to_a_redirect_host() {
    let cdn = serve(|_, it| {
        if it.contains("bearer") {
            reply(400, "", b"")
        } else {
            ranged(it, ETAG)
        }
    })
    .await;
    let location = format!("location: http://{cdn}/signed\r\n");
    let hub = serve(move |_, it| {
        reply(
            if it.contains("bearer new") { 302 } else { 401 },
            &location,
            b"",
        )
    })
    .await;
    let token = tempfile::NamedTempFile::new().unwrap();
    fs::write(&token, "old").unwrap();
    let config = format!(
        "http://{hub}/{{key}} origin-token-file={}",
        token.path().display()
    );
    let origin = open(&format!("{config} origin-redirect-host={cdn}"));
    assert_eq!(
        read(&origin, 0..10, None).await,
        Err(OriginError::Denied(StatusCode::UNAUTHORIZED))
    );
    fs::write(&token, "\u{FEFF}new\r\n").unwrap();
    assert_eq!(read(&origin, 0..10, None).await.unwrap(), DATA);
    assert!(matches!(
        read(&open(&config), 0..10, None).await,
        Err(OriginError::InvalidConfig(_))
    ));
}

#[tokio::test]
async fn store_uses_its_own_endpoint_credentials_and_proxy() {
    let endpoint = serve(|_, _| reply(400, "", b"")).await;
    let line = format!("get http://{endpoint}/bucket/p/a ");
    let proxy = serve(move |_, it| {
        if it.starts_with(&line) && it.contains("credential=mine/") && it.contains("/eu-9/s3/") {
            return ranged(it, ETAG);
        }
        reply(404, "", b"<Error><Code>NoSuchBucket</Code></Error>")
    })
    .await;
    let file = tempfile::NamedTempFile::new().unwrap();
    fs::write(
        &file,
        "[default]\naws_access_key_id = mine\nAWS_SECRET_ACCESS_KEY=s",
    )
    .unwrap();
    let settings = format!(
        "origin-endpoint=http://{endpoint} origin-proxy=http://{proxy} origin-region=eu-9 origin-credentials-file={}",
        file.path().display()
    );
    let origin = open(&format!("s3://bucket/p/{{key}} {settings}"));
    assert_eq!(read(&origin, 2..4, None).await.unwrap(), b"23");
    let missing = open(&format!("s3://pail/{{key}} {settings}"))
        .stat(b"a")
        .await;
    assert!(
        matches!(missing, Err(OriginError::InvalidConfig(_))),
        "{missing:?}"
    );
}

#[tokio::test]
async fn rewritten_file_and_vanished_directory_are_errors() {
    let directory = tempfile::tempdir().unwrap();
    let path = directory.path().join("a");
    fs::write(&path, vec![1; 1 << 20]).unwrap();
    let origin = open(&format!("file://{}/{{key}}", directory.path().display()));
    let Ok(Download::Range(info, mut body)) = origin.read(b"a", ReadRequest::default()).await
    else {
        panic!("files support ranges");
    };
    body.try_next().await.unwrap();
    fs::write(&path, vec![2; 1 << 20]).unwrap();
    assert_eq!(body.try_next().await, Err(OriginError::Changed));
    assert_eq!(
        read(&origin, 0..1, info.strong_etag()).await,
        Err(OriginError::Changed)
    );
    assert_eq!(read(&origin, 1 << 20..u64::MAX, None).await, Ok(Vec::new()));
    assert_eq!(origin.stat(b"a/b").await, Err(OriginError::NotFound));
    drop(directory);
    assert!(matches!(
        origin.stat(b"a").await,
        Err(OriginError::Unavailable(_))
    ));
}

/// Asks for a pause of 20 s until `ready`, then sends a byte every 5 s.
#[derive(Debug)]
struct Slow {
    ready: Instant,
    requests: AtomicUsize,
}

#[async_trait]
impl Source for Slow {
    async fn send(&self, request: &Request) -> Result<Response, OriginError> {
        self.requests.fetch_add(1, SeqCst);
        if Instant::now() < self.ready {
            let mut response = empty_response(StatusCode::TOO_MANY_REQUESTS);
            response.headers_mut().insert("retry-after", 20.into());
            return Ok(response);
        }
        let byte = |at: u64| async move {
            sleep(Duration::from_secs(5)).await;
            Ok(Bytes::from_static(&DATA[at as usize..][..1]))
        };
        Ok(request.respond("\"1\"", 10, |range| stream::iter(range).then(byte).boxed()))
    }
}

#[tokio::test(start_paused = true)]
async fn requests_share_a_pause_and_a_limit_and_fail_only_on_silence() {
    let ready = Instant::now() + Duration::from_secs(20);
    let slow = Arc::new(Slow {
        ready,
        requests: 0.into(),
    });
    let origin = open_with(
        "http://simulated/{key} origin-concurrency=2",
        Some(slow.clone()),
    );
    for result in join_all([(); 6].map(|()| read(&origin, 0..10, None))).await {
        assert_eq!(result.unwrap(), DATA);
    }
    assert_eq!(
        (slow.requests.load(SeqCst), ready.elapsed().as_secs()),
        (7, 150)
    );
    let impatient = open_with("http://simulated/{key} origin-timeout=1s", Some(slow));
    assert!(matches!(
        read(&impatient, 0..10, None).await,
        Err(OriginError::Unavailable(_))
    ));
}

#[tokio::test]
async fn signed_link_is_reused_until_it_expires() {
    let server = serve(|n, it| match (n, it.split(' ').nth(1).unwrap()) {
        (0, "/a") => reply(302, "location: /old\r\n", b""),
        (1 | 2, "/old") | (5, "/new") => ranged(it, ETAG),
        (4, "/a") => reply(302, "location: /new\r\n", b""),
        _ => reply(403, "", b""),
    });
    let origin = open(&format!("http://{}/{{key}}", server.await));
    for _ in 0..3 {
        assert_eq!(read(&origin, 0..10, Some("\"1\"")).await.unwrap(), DATA);
    }
}

#[tokio::test]
async fn credentials_file_is_read_however_it_was_saved() {
    let endpoint = serve(|_, it| {
        if it.contains("credential=mine/") && it.contains("/eu-9/") {
            ranged(it, ETAG)
        } else {
            reply(403, "", b"")
        }
    })
    .await;
    let config = format!(
        "; ours\n[default]\noutput = json\naws_access_key_id = mine # read only\n\
         aws_secret_access_key = s\nregion = eu-9\ns3 =\n  endpoint_url = http://{endpoint}/\n\n"
    );
    let variables = format!(
        "export AWS_ACCESS_KEY_ID=\"mine\"\nAWS_SECRET_ACCESS_KEY='s'\nAWS_SESSION_TOKEN=\n\
         AWS_CREDENTIAL_EXPIRATION=2099-01-01T00:00:00Z\nAWS_DEFAULT_REGION=eu-9\n\
         AWS_ENDPOINT_URL=http://{endpoint}"
    );
    for text in [config, variables] {
        let windows = format!("\u{feff}{}", text.replace('\n', "\r\n"));
        let utf16 = Vec::from_iter(windows.encode_utf16().flat_map(u16::to_le_bytes));
        for bytes in [
            text.to_uppercase().into(),
            text.into(),
            windows.into(),
            utf16,
        ] {
            let file = tempfile::NamedTempFile::new().unwrap();
            fs::write(&file, bytes).unwrap();
            let path = file.path().display();
            let origin = open(&format!("S3://b/{{key}} origin-credentials-file={path}"));
            assert_eq!(read(&origin, 2..4, None).await.unwrap(), b"23");
        }
    }
}

#[test]
fn credentials_file_never_falls_back_on_another_identity() {
    let file = tempfile::NamedTempFile::new().unwrap();
    let path = file.path().display();
    for (scheme, text, expected) in [
        ("s3", "region=a\ncredential_process=b", "line 2: unknown"),
        ("s3", "role_arn=a\nsource_profile=b", "line 2: a role"),
        ("s3", "[a]\n[b]\naws_access_key_id=a", "no profile"),
        ("gs", "GOOGLE_SERVICE_ACCOUNT_KYE=a", "line 1: unknown"),
        (
            "az",
            "AZURE_STORAGE_ACCOUNT_NAME=a\nKEY=b",
            "line 2: unknown",
        ),
    ] {
        fs::write(&file, text).unwrap();
        let config = format!(
            "{scheme}://b/{{key}} origin-endpoint=http://127.0.0.1:1 origin-credentials-file={path}"
        );
        let opened = Origins::default().open(&config.parse().unwrap());
        let error = opened.expect_err(text).to_string();
        assert!(error.contains(expected), "{text}: {error}");
    }
}

#[test]
fn credentials_file_cannot_name_another_file() {
    let keys = "AWS_ACCESS_KEY_ID=a\nAWS_SECRET_ACCESS_KEY=b";
    let file = tempfile::NamedTempFile::new().unwrap();
    let path = file.path().display();
    for (scheme, first, name) in [
        ("s3", keys, "AWS_WEB_IDENTITY_TOKEN_FILE"),
        ("s3", keys, "AWS_CONTAINER_AUTHORIZATION_TOKEN_FILE"),
        ("s3", keys, "AWS_ENDPOINT_URL_STS"),
        ("gs", "\n", "GOOGLE_SERVICE_ACCOUNT_PATH"),
        ("gs", "\n", "GOOGLE_APPLICATION_CREDENTIALS"),
        ("az", "\n", "AZURE_FEDERATED_TOKEN_FILE"),
    ] {
        fs::write(&file, format!("{first}\n{name}={path}")).unwrap();
        let config = format!(
            "{scheme}://b/{{key}} origin-endpoint=http://127.0.0.1:1 origin-credentials-file={path}"
        );
        let opened = Origins::default().open(&config.parse().unwrap());
        let error = opened.expect_err(name).to_string();
        assert!(error.contains("line 3: set this"), "{name}: {error}");
    }
}
