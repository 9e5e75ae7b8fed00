//! Checks that deprecated aliases behave like their replacements. The lists check only existence.
#![expect(deprecated, reason = "these are the items under test")]

use std::{
    collections::BTreeMap,
    fs,
    io::Cursor,
    time::{Duration, SystemTime, UNIX_EPOCH},
};

use bytes::Bytes;
use clap::Parser;
use infinicache_client::{Client, Condition, Download, Error, ErrorKind, Options, PutOptions};
use infinicache_proxy::replica::ReplicaOptions;
use redis::{AsyncCommands, aio::MultiplexedConnection};
use serde_json::Value;
use tempfile::TempDir;

use crate::harness::{self, Cache, PROGRAM, poll, request};

/// A value of several stripes of the code 2+1, so that locating it grants a lease.
const LARGE: usize = 3 << 20;

#[derive(Parser)]
struct ProxyLine {
    #[command(flatten)]
    options: ReplicaOptions,
}

#[test]
fn recode_after_is_fallback_for_reencode_after() {
    for (flags, seconds) in [
        ("", 60),
        ("--recode-after 5s", 5),
        ("--reencode-after 7s", 7),
        ("--recode-after 5s --reencode-after 60s", 60),
    ] {
        let words = ["proxy"].into_iter().chain(flags.split_whitespace());
        let mut config = ProxyLine::parse_from(words).options.proxy;
        drop(config.resolve().unwrap());
        assert_eq!(config.reencode_after.as_secs(), seconds, "{flags}");
    }
}

#[tokio::test]
async fn invalid_recode_after_is_a_usage_error() {
    let mut proxy = harness::command(PROGRAM);
    proxy.arg("proxy").env("INFINICACHE_RECODE_AFTER", "soon");
    let output = harness::run(&mut proxy).await;
    assert_eq!(output.status.code(), Some(2), "{output:?}");
}

/// Returns the proxy's samples, by name and labels.
async fn samples(cache: &Cache) -> BTreeMap<String, f64> {
    let (_, page) = request(cache.admin, "GET", "/metrics").await;
    let lines = page.lines().filter(|line| !line.starts_with('#'));
    let samples = lines.map(|line| line.rsplit_once(' ').unwrap());
    let samples = samples.map(|(series, value)| (series.to_owned(), value.parse().unwrap()));
    samples.collect()
}

/// Returns the sum of the series of the metric `name` that contain `label`.
fn sum(samples: &BTreeMap<String, f64>, name: &str, label: &str) -> f64 {
    let matches = |series: &str| series.split('{').next() == Some(name) && series.contains(label);
    let samples = samples.iter().filter(|(series, _)| matches(series));
    samples.map(|(_, value)| value).sum()
}

#[tokio::test]
async fn old_metrics_mirror_new_ones() {
    let cache = Cache::start(PROGRAM, |up| up).await;
    let mut redis = cache.connect(0).await;
    let () = redis.set("key", vec![0_u8; 100_000]).await.unwrap();
    for key in ["key", "key", "missing"] {
        let _: Option<Vec<u8>> = redis.get(key).await.unwrap();
    }
    let () = redis.del("key").await.unwrap();
    // A command is counted after its reply is sent, but before the next command runs.
    let () = redis.ping().await.unwrap();
    let samples = samples(&cache).await;
    cache.stop().await;
    for (name, label, expected) in [
        ("reads_total", "", 3.0),
        ("reads_total", r#"result="hit""#, 2.0),
        ("reads_total", r#"reason="hit""#, 2.0),
        ("commands_total", r#"command="get""#, 3.0),
        ("commands_total", r#""get",result="ok",outcome="ok""#, 3.0),
        ("command_duration_seconds_count", r#""get""#, 3.0),
        ("command_seconds_count", r#""get""#, 3.0),
        ("objects_removed_total", "", 1.0),
        ("removals_total", r#"reason="deleted""#, 1.0),
        ("in_charge", "", 1.0),
    ] {
        let found = sum(&samples, &format!("infinicache_proxy_{name}"), label);
        assert_eq!(found, expected, "{name} {label}");
    }
    assert_eq!(
        samples["infinicache_proxy_resident_bytes"],
        samples["process_resident_memory_bytes"]
    );
}

async fn locate(redis: &mut MultiplexedConnection, key: &str) -> Value {
    let mut command = redis::cmd("IC.LOCATE");
    let json: String = command.arg(key).query_async(redis).await.unwrap();
    serde_json::from_str(&json).unwrap()
}

#[tokio::test]
async fn locate_has_expires_at_and_release_takes_a_write() {
    let cache = Cache::start(PROGRAM, |up| up).await;
    let (mut redis, mut other) = tokio::join!(cache.connect(0), cache.connect(0));
    let () = redis.set("key", vec![0_u8; LARGE]).await.unwrap();
    let lasting = locate(&mut redis, "key").await;
    assert_eq!(lasting.get("expires_at"), None);
    let at = 4_000_000_000_000;
    let () = redis.pexpire_at("key", at).await.unwrap();
    let expiring = locate(&mut redis, "key").await;
    assert_eq!(expiring["expires_at"], at);
    assert!(expiring["ttl_ms"].is_u64() && expiring["lease"].is_u64());

    // The two leases keep the deleted value's chunks until both are released.
    let () = redis.del("key").await.unwrap();
    let placed = async || sum(&samples(&cache).await, "infinicache_node_placed_bytes", "");
    for connection in [&mut redis, &mut other] {
        assert!(placed().await > 0.0);
        let mut release = redis::cmd("IC.RELEASE");
        let release = release.arg(lasting["write"].as_str());
        let reply: String = release.query_async(connection).await.unwrap();
        assert_eq!(reply, "OK");
    }
    poll("the chunks to be freed", async || {
        (placed().await == 0.0).then_some(())
    })
    .await;
    cache.stop().await;
}

#[tokio::test]
async fn log_filter_selects_by_span_and_field() {
    let directory = TempDir::new().unwrap();
    let log = directory.path().join("log");
    let cache = Cache::start(PROGRAM, |up| {
        up.env("INFINICACHE_LOG", "off,[command{command=set}]=trace")
            .env("INFINICACHE_LOG_FORMAT", "json")
            .stderr(fs::File::create(&log).unwrap())
    })
    .await;
    let mut redis = cache.connect(0).await;
    let () = redis.set("key", vec![0_u8; 100_000]).await.unwrap();
    // This logs the same events as SET, in another command's span.
    let () = redis.set_ex("key", vec![0_u8; 100_000], 60).await.unwrap();
    cache.stop().await;
    let log = fs::read_to_string(log).unwrap();
    assert_ne!(log, "");
    for line in log.lines() {
        let event: Value = serde_json::from_str(line).unwrap();
        let mut spans = event["spans"].as_array().into_iter().flatten();
        let is_selected = spans.any(|span| span["name"] == "command" && span["command"] == "set");
        assert!(is_selected, "{line}");
    }
}

/// Reads the first piece as a program does that imports `StreamExt`.
async fn first_piece(mut download: Download) -> Option<Result<Bytes, Error>> {
    use futures_util::StreamExt;
    download.next().await
}

#[tokio::test]
async fn old_client_api_works() -> Result<(), Error> {
    let cache = Cache::start(PROGRAM, |up| up).await;
    let client: Client = Options::default()
        .connect([cache.redis.to_string()])
        .await?;
    let value: Vec<u8> = (0..LARGE).map(|at| (at % 251) as u8).collect();
    let options = PutOptions {
        ttl: Some(Duration::from_secs(3_600)),
        condition: Some(Condition::Absent),
        ..PutOptions::default()
    };
    let version = client.put_with("key", value.clone(), options).await?;
    let refused = client.put_with("key", "other", options).await.unwrap_err();
    assert_eq!(refused.kind(), ErrorKind::PreconditionFailed);
    let text = format!("{:x}-{:x}", version.epoch, version.counter);
    assert_eq!(serde_json::to_value(version).unwrap(), text);

    let (stat, pool) = (client.stat("key").await?, client.pool().await?);
    assert_eq!((&*stat.code.to_string(), stat.chunks_held()), ("2+1", 3));
    let mut holders: Vec<_> = stat.chunks.iter().flat_map(|it| &it.node).collect();
    holders.sort();
    assert_eq!(
        holders,
        Vec::from_iter(pool.nodes.iter().map(|it| &it.name))
    );
    assert_eq!(client.pools().await[0].0, cache.redis.to_string());

    let mut download = client.open_range("key", 10..20).await?;
    assert_eq!((download.size(), download.version()), (10, version));
    assert!(download.expires_at().unwrap_or(UNIX_EPOCH) > SystemTime::now());
    assert_eq!(download.next().await?.unwrap(), value[10..20]);
    assert_eq!(download.next().await?, None);
    let piece = first_piece(client.open_range("key", 10..20).await?).await;
    assert_eq!(piece.unwrap()?, value[10..20]);

    let mut copy = Vec::new();
    assert_eq!(client.get_into("key", &mut copy).await?, LARGE as u64);
    assert!(copy == value);
    let failed = client.get_into("key", Cursor::new(&mut copy[..8])).await;
    assert_eq!(failed.unwrap_err().kind(), ErrorKind::Io);

    assert!(matches!(client.get("missing").await, Err(Error::Miss)));
    assert!(matches!(client.stat("missing").await, Err(Error::Miss)));
    assert!(!matches!(refused, Error::Miss | Error::NoWrite));
    client.settled().await;
    cache.stop().await;
    Ok(())
}
