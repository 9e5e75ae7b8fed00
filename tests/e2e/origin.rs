//! Tests that keys are filled from their origin on a miss.

mod buckets;
mod forward;
mod invalidation;
mod pages;
mod server;

use std::{
    fs,
    sync::{
        Arc,
        atomic::{AtomicU32, Ordering::SeqCst},
    },
};

use axum::{
    Router,
    body::Body,
    extract::{Path, State},
    http::{HeaderMap, Response},
    routing::get,
};
use futures_util::{future::join_all, stream};
use redis::{AsyncCommands, RedisResult};
use tokio::{net::TcpListener, sync::RwLock};

use crate::{
    cluster::{Cluster, until},
    last_good_files::replace_file,
    minio::Minio,
    scratch::Scratch,
    values::Value,
};

const SMALL: u64 = 100_000;
const LARGE: u64 = 10 << 20;

/// The state of a web server. It serves the values of `writer`, or 404 if `writer` is 0.
#[derive(Default)]
struct Site {
    writer: AtomicU32,
    requests: AtomicU32,
    /// Blocks all responses while a test holds the write lock.
    gate: RwLock<()>,
}

async fn respond(
    State(site): State<Arc<Site>>,
    Path(name): Path<String>,
    headers: HeaderMap,
) -> Response<Body> {
    let writer = site.writer.load(SeqCst);
    site.requests.fetch_add(1, SeqCst);
    let _open = site.gate.read().await;
    let (short, long) = (Value::new(writer, SMALL).bytes(), Value::new(writer, LARGE));
    let plain = Response::builder();
    let tagged = Response::builder()
        .header("etag", format!("\"{writer}\""))
        .header("accept-ranges", "bytes");
    let range = headers
        .get("range")
        .and_then(|it| it.to_str().ok()?.strip_prefix("bytes=")?.split_once('-'));
    let response = match (&*name, range) {
        _ if writer == 0 => plain.status(404).body(Body::empty()),
        ("short" | "a b?#%", _) => plain.body(short.into()),
        _ if name.starts_with("tiny") => plain.body("1".into()),
        ("chunked", _) => plain.body(Body::from_stream(stream::iter([Ok::<_, &str>(short)]))),
        ("cut", _) => plain.body(Body::from_stream(stream::iter([Ok(short), Err("cut")]))),
        ("moved", _) => plain
            .status(302)
            .header("location", "/short")
            .body(Body::empty()),
        ("away", _) => plain
            .status(302)
            .header("location", "http://127.0.0.2/")
            .body(Body::empty()),
        ("long", None) => tagged.body(long.bytes().into()),
        ("long", Some((first, last))) => {
            let last = last.parse().unwrap_or(LARGE).min(LARGE - 1);
            let part = long.part(first.parse().unwrap(), last + 1);
            tagged
                .status(206)
                .header("content-range", format!("bytes {first}-{last}/{LARGE}"))
                .body(part.into())
        }
        _ => plain.status(500).body(Body::empty()),
    };
    response.unwrap()
}

/// Starts a site and a cache that fills `web/*` from it. Also returns the directory of the
/// `policies` file.
async fn start_with_site() -> (Cluster, Arc<Site>, Scratch) {
    let site = Arc::new(Site {
        writer: 1.into(),
        ..Site::default()
    });
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = listener.local_addr().unwrap();
    let routes = Router::new()
        .route("/{name}", get(respond))
        .with_state(site.clone());
    tokio::spawn(axum::serve(listener, routes).into_future());
    let files = Scratch::new(&format!("site-{}", address.port()));
    let policies = files.0.join("policies");
    fs::write(
        &policies,
        format!("web/* origin=http://{address}/{{key}} ttl=1h"),
    )
    .unwrap();
    let cluster = Cluster::start(|up| {
        up.nodes(3)
            .code(2, 1)
            .env("INFINICACHE_POLICY_FILE", policies.display())
    })
    .await;
    (cluster, site, files)
}

/// Reads a key and returns the writer of its value.
async fn writer_of(cluster: &Cluster, key: &str) -> RedisResult<Option<u32>> {
    let bytes: Option<Vec<u8>> = cluster.redis().await.get(key).await?;
    Ok(bytes.map(|it| Value::of(&it).writer))
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn all_readers_share_one_fetch() {
    let (cluster, site, _files) = start_with_site().await;
    for (key, requests) in [
        ("web/short", 1),
        ("web/a b?#%", 1),
        ("web/chunked", 1),
        ("web/moved", 2),
        ("web/long", 2),
    ] {
        for writer in join_all([(); 8].map(|()| writer_of(&cluster, key))).await {
            assert_eq!(writer, Ok(Some(1)), "{key}");
        }
        cluster.client().await.get(key).await.unwrap();
        assert_eq!(site.requests.swap(0, SeqCst), requests, "{key}");
        let ttl: i64 = cluster.redis().await.ttl(key).await.unwrap();
        assert!((1..=3_600).contains(&ttl), "{key}: {ttl}");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn delete_invalidates_a_fill_in_progress() {
    let (cluster, site, _files) = start_with_site().await;
    let mut raw = cluster.raw().await;
    for (writer, delete) in [(2, "DEL web/short"), (3, "FLUSHDB")] {
        raw.prepare(delete).await;
        site.requests.store(0, SeqCst);
        let closed = site.gate.write().await;
        let changing = async {
            until("the origin gets a request", async || {
                (site.requests.load(SeqCst) > 0).then_some(())
            })
            .await;
            site.writer.store(writer, SeqCst);
            raw.prepare(delete).await;
            drop(closed);
        };
        tokio::join!(writer_of(&cluster, "web/short"), changing)
            .0
            .unwrap();
        assert_eq!(
            writer_of(&cluster, "web/short").await,
            Ok(Some(writer)),
            "{delete}"
        );
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn range_read_fetches_current_origin_version() {
    let (cluster, site, _files) = start_with_site().await;
    for (writer, start) in [(1, 3_000_000), (2, 9_000_000)] {
        site.writer.store(writer, SeqCst);
        let part: Vec<u8> = cluster
            .redis()
            .await
            .getrange("web/long", start as isize, start as isize + 99)
            .await
            .unwrap();
        assert_eq!(part, Value::new(writer, LARGE).part(start, start + 100));
    }
    assert_eq!(writer_of(&cluster, "web/long").await, Ok(Some(2)));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn origin_errors_are_not_misses_and_writes_fail() {
    let (cluster, site, _files) = start_with_site().await;
    let mut raw = cluster.raw().await;
    for (command, expected) in [
        ("GET web/broken", "-TRYAGAIN"),
        ("GET web/cut", "-TRYAGAIN"),
        ("GET web/away", "-ERR the origin redirects"),
        ("GET web/../short", "$-1"),
        (
            "MSET a 1 b 1 c 1 web/short 1",
            "-ERR the key belongs to an origin",
        ),
        ("DBSIZE", ":0"),
        ("SET web/short 1", "-ERR the key belongs to an origin"),
        ("APPEND web/short 1", "-ERR the key belongs to an origin"),
        ("COPY web/long mine", ":1"),
        ("RENAME mine web/long", "-ERR the key belongs to an origin"),
    ] {
        let reply = raw.ask(command).await;
        assert!(reply.starts_with(expected), "{command}: {reply}");
    }
    for (writer, found) in [(0, None), (2, Some(2))] {
        site.writer.store(writer, SeqCst);
        raw.prepare("DEL web/short").await;
        assert_eq!(writer_of(&cluster, "web/short").await, Ok(found));
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn policies_reload_unless_the_file_is_invalid() {
    let (cluster, _, files) = start_with_site().await;
    fs::write(files.0.join("long"), Value::new(7, LARGE).bytes()).unwrap();
    let policies = files.0.join("policies");
    replace_file(
        &policies,
        format!("disk/* origin=file://{}/{{key}}", files.0.display()),
    );
    assert_eq!(
        until("the policy applies", async || writer_of(
            &cluster,
            "disk/long"
        )
        .await
        .unwrap())
        .await,
        7
    );
    replace_file(&policies, "* park-after=1s");
    until("the file is rejected", async || {
        (cluster
            .metrics()
            .await
            .total("infinicache_proxy_policies_stale")
            == 1.0)
            .then_some(())
    })
    .await;
    let info: String = redis::cmd("INFO")
        .arg("tiers")
        .query_async(&mut cluster.redis().await)
        .await
        .unwrap();
    assert!(
        info.contains("policy0:keys=disk/*,origin=file://"),
        "{info}"
    );
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn s3_origin_serves_objects_and_reports_bad_bucket() {
    let s3 = Minio::start().await;
    let files = Scratch::new("s3-origin");
    let policies = files.0.join("policies");
    fs::write(
        &policies,
        "s3/* origin=s3://bucket/blobs/{key} backup-after=never\nwrong/* origin=s3://pail/{key}",
    )
    .unwrap();
    // The origin object is the cache's own backup blob, which starts with the value's first block.
    let cluster = Cluster::start(|up| {
        let up = s3
            .configure(up)
            .nodes(3)
            .code(2, 1)
            .env("INFINICACHE_POLICY_FILE", policies.display());
        up.env("INFINICACHE_STORE", "s3://bucket")
            .env("INFINICACHE_BACKUP_AFTER", "0s")
    })
    .await;
    let (mut redis, value) = (cluster.redis().await, Value::new(1, LARGE));
    cluster.raw().await.set("key", &value).await;
    let blob = until("the backup is in S3", async || {
        redis.get::<_, Option<Vec<u8>>>("s3/1-0").await.unwrap()
    })
    .await;
    assert_eq!(blob.len() as u64, LARGE + 80);
    value.assert_part(0, &blob[..1 << 20]);
    assert_eq!(pages::warm(&cluster, "s3/1-").await, "warmed 1 object\n");
    assert_eq!(writer_of(&cluster, "s3/none").await, Ok(None));
    assert!(writer_of(&cluster, "wrong/hidden").await.is_err());
    let logged = until("the error is logged", async || {
        Some(cluster.logged()).filter(|it| it.contains("404 Not Found"))
    })
    .await;
    assert!(!logged.contains("hidden"), "{logged}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn transaction_does_not_deadlock_with_fills() {
    let (cluster, site, _files) = start_with_site().await;
    let keys: Vec<String> = (0..100).map(|it| format!("web/tiny{it}")).collect();
    let closed = site.gate.write().await;
    let readers = join_all(
        keys.iter()
            .map(async |key| cluster.raw().await.begin_get(key).await),
    );
    let transaction = async {
        until("fills begin", async || {
            (site.requests.load(SeqCst) >= 64).then_some(())
        })
        .await;
        let (mut redis, mut pipe) = (cluster.redis().await, redis::pipe());
        let running = pipe
            .atomic()
            .mget(&keys)
            .query_async::<(Vec<u32>,)>(&mut redis);
        let opening = async {
            cluster.raw().await.ask("PING").await;
            drop(closed);
        };
        tokio::join!(running, opening).0.unwrap().0
    };
    assert_eq!(
        tokio::join!(readers, transaction),
        (vec![Some(1); 100], vec![1; 100])
    );
}
