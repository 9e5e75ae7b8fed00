//! Tests that values in a backing store survive the loss of the pool.

use std::fs;

use futures_util::future::join_all;
use infinicache_wire::pages::PAGE_BYTES;
use redis::AsyncCommands;
use rustix::process::Signal;

use crate::{
    cluster::{Cluster, Node, Options, until},
    minio::Minio,
    processes::kill,
    resp::Raw,
    scratch::Scratch,
    stored::{SIZES, Stored},
    values::Value,
};

/// Configures a small pool that backs up each value to `store` immediately.
pub(crate) fn backing_up(up: Options, store: impl ToString) -> Options {
    let up = up
        .nodes(4)
        .code(2, 1)
        .env("INFINICACHE_CHECKPOINT_EVERY", 3);
    up.env("INFINICACHE_STORE", store)
        .env("INFINICACHE_BACKUP_AFTER", "0s")
}

/// Configures a small pool that backs up immediately and parks values after one idle second.
fn parking(up: Options, store: impl ToString) -> Options {
    backing_up(up, store).env("INFINICACHE_PARK_AFTER", "1s")
}

/// Returns the value of the metric `infinicache_proxy_{name}`.
pub(crate) async fn proxy_metric(cluster: &Cluster, name: &str) -> usize {
    cluster
        .metrics()
        .await
        .total(&format!("infinicache_proxy_{name}")) as usize
}

/// Waits until the metric `infinicache_proxy_{name}` equals `expected`.
pub(crate) async fn until_proxy_metric(cluster: &Cluster, name: &str, expected: usize) {
    until(name, async || {
        (proxy_metric(cluster, name).await == expected).then_some(())
    })
    .await;
}

/// Repeats `command` until the first line of its reply is `expected`.
async fn until_reply(raw: &mut Raw, command: &str, expected: &str) {
    until(command, async || {
        (raw.ask(command).await == expected).then_some(())
    })
    .await;
}

pub(crate) async fn value_of(cluster: &Cluster, key: &str) -> Option<Value> {
    let bytes: Option<Vec<u8>> = cluster.redis().await.get(key).await.unwrap();
    bytes.map(|it| Value::of(&it))
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn fully_parked_cache_hibernates_and_restores_values() {
    let store = Scratch::new("parked");
    let cluster = Cluster::start(|up| {
        parking(up, store.0.display())
            .idle_window("1s")
            .hibernate_after("3s")
    })
    .await;
    let mut stored = Stored::new(&cluster, 2).await;
    let () = cluster.redis().await.set("empty", "").await.unwrap();
    until("the nodes and the proxy exit", async || {
        (cluster.awake().await.is_empty() && cluster.replicas().await.is_empty()).then_some(())
    })
    .await;
    assert_eq!(
        cluster.redis().await.get("empty").await,
        Ok(Some(String::new()))
    );
    stored.reconnect(&cluster).await;
    stored.assert_all().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn backed_up_values_survive_the_loss_of_all_nodes() {
    let store = Scratch::new("outlives");
    let cluster = Cluster::start(|up| backing_up(up, store.0.display())).await;
    let mut stored = Stored::new(&cluster, 1).await;
    until_proxy_metric(&cluster, "objects_backed_up", SIZES.len()).await;
    let nodes = cluster.awake().await;
    nodes.iter().for_each(Node::freeze);
    nodes.iter().for_each(Node::kill);
    until_proxy_metric(&cluster, "objects_parked", SIZES.len()).await;
    until("the cache is ready", async || cluster.is_ready().await).await;
    stored.assert_all().await;
    assert_eq!(proxy_metric(&cluster, "objects_lost_total").await, 0);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn new_cache_sees_parked_values_and_changes_in_s3() {
    let s3 = Minio::start().await;
    let start = || Cluster::start(|up| parking(s3.configure(up), "s3://bucket/cache"));
    let (cluster, large) = (start().await, Value::new(1, (17 << 20) + 5));
    let mut raw = cluster.raw().await;
    raw.set("large", &large).await;
    raw.ask("MSET deleted 1 overwritten 1 dated 1 moved 1")
        .await;
    until_proxy_metric(&cluster, "objects_parked", 5).await;
    for change in [
        "DEL deleted",
        "SETBIT overwritten 2 0",
        "EXPIREAT dated 9000000000",
        "MOVE moved 3",
    ] {
        assert_eq!(raw.ask(change).await, ":1", "{change}");
    }
    drop((raw, cluster));

    let cluster = start().await;
    let mut raw = cluster.raw().await;
    assert_eq!(raw.ask("EXISTS deleted moved").await, ":0");
    assert_eq!(raw.ask("GETBIT overwritten 2").await, ":0");
    assert_eq!(raw.ask("EXPIRETIME dated").await, ":9000000000");
    let part: Vec<u8> = cluster
        .redis()
        .await
        .getrange("large", 1_048_570, 1_048_589)
        .await
        .unwrap();
    assert_eq!(part, large.part(1_048_570, 1_048_590));
    assert_eq!(value_of(&cluster, "large").await, Some(large));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn frozen_store_fails_only_changes_to_backed_up_keys() {
    let s3 = Minio::start().await;
    let cluster = Cluster::start(|up| backing_up(s3.configure(up), "s3://bucket")).await;
    let mut raw = cluster.raw().await;
    raw.prepare("MSET first 1 second 1").await;
    until_proxy_metric(&cluster, "objects_backed_up", 2).await;
    s3.signal(Signal::STOP);
    for (command, expected) in [
        ("DEL first", "is unknown"),
        ("GET first", "is unknown"),
        ("SET second 22", "the key is unchanged"),
        ("RENAME second third", "the key is unchanged"),
        ("BITCOUNT second", ":3"),
        ("INCR third", ":1"),
        ("INCR third", ":2"),
    ] {
        let reply = raw.ask(command).await;
        assert!(reply.ends_with(expected), "{command}: {reply}");
    }
    until_proxy_metric(&cluster, "store_failing", 1).await;
    s3.signal(Signal::CONT);
    until_reply(&mut raw, "GET first", "$-1").await;
    assert_eq!(raw.ask("SET second 22").await, "+OK");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn readers_share_one_fetch_and_restore_keeps_watch() {
    let s3 = Minio::start().await;
    let relay = s3.pausing_relay(3 << 20).await;
    let cluster = Cluster::start(|up| {
        parking(s3.configure(up), "s3://bucket")
            .env("AWS_ENDPOINT", relay.url())
            .env("INFINICACHE_CHECKPOINT_EVERY", 99)
    })
    .await;
    let (mut raw, value) = (cluster.raw().await, Value::new(1, PAGE_BYTES));
    raw.set("key", &value).await;
    raw.prepare("WATCH key").await;
    until_proxy_metric(&cluster, "objects_parked", 1).await;
    let written = cluster.total_of_nodes("received_bytes_total").await;
    // Only readers that overlap share a fetch. The page stays incomplete until all of them, and the
    // restore, have their first bytes. A client that does not read would not be enough for that,
    // because the proxy reads up to a page ahead of it.
    let mut readers = join_all([(); 8].map(|()| cluster.raw())).await;
    let lengths = join_all(readers.iter_mut().map(|reader| reader.begin_get("key"))).await;
    assert_eq!(lengths, [Some(value.size); 8]);
    until("the restore has begun", async || {
        (cluster.total_of_nodes("received_bytes_total").await > written).then_some(())
    })
    .await;
    relay.resume();
    let reads = readers
        .iter_mut()
        .map(|reader| reader.end_get(value.size, async || ()));
    assert_eq!(join_all(reads).await, [value; 8]);
    until_proxy_metric(&cluster, "restored_objects_total", 1).await;
    assert_eq!(
        proxy_metric(&cluster, "store_read_bytes_total").await >> 20,
        value.size as usize >> 20
    );
    raw.prepare("MULTI").await;
    assert_eq!(raw.ask("EXEC").await, "*0");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn full_pool_parks_and_full_store_evicts() {
    let store = Scratch::new("full");
    let small = |up| backing_up(up, store.0.display()).nodes(3).memory("4MiB");
    let cluster = Cluster::start(|up| small(up).env("INFINICACHE_STORE_MAX_OBJECTS", 5)).await;
    let (mut raw, value) = (cluster.raw().await, Value::new(1, 3 << 20));
    for count in 1..=5 {
        raw.set(&count.to_string(), &value).await;
        until_proxy_metric(&cluster, "objects_backed_up", count).await;
    }
    assert_eq!(raw.ask("DBSIZE").await, ":5");
    assert_eq!(proxy_metric(&cluster, "objects_parked").await, 3);
    raw.set("6", &value).await;
    until_reply(&mut raw, "DBSIZE", ":5").await;
    let left = join_all(["1", "2", "3", "4", "5"].map(|key| value_of(&cluster, key))).await;
    assert_eq!(Vec::from_iter(left.into_iter().flatten()), [value; 4]);

    assert_eq!(raw.ask("FLUSHALL").await, "+OK");
    let blobs = || fs::read_dir(store.0.join("blobs")).unwrap().count();
    until("all blobs are deleted", async || {
        (blobs() == 0).then_some(())
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn corrupt_blob_is_a_miss_and_absent_store_an_error() {
    let store = Scratch::new("damaged");
    let cluster = Cluster::start(|up| parking(up, store.0.display())).await;
    cluster.raw().await.set("key", &Value::new(1, 1_000)).await;
    until_proxy_metric(&cluster, "objects_parked", 1).await;
    let moved = store.0.with_extension("moved");
    fs::rename(&store.0, &moved).unwrap();
    assert!(
        cluster
            .raw()
            .await
            .ask("GET key")
            .await
            .starts_with("-TRYAGAIN")
    );
    fs::rename(&moved, &store.0).unwrap();
    assert_eq!(cluster.raw().await.ask("EXISTS key").await, ":1");
    fs::write(store.0.join("blobs/1-0"), [0; 1_008]).unwrap();
    until_reply(&mut cluster.raw().await, "GET key", "$-1").await;
    until_proxy_metric(&cluster, "objects_lost_total", 1).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn follower_serves_parked_values_across_a_takeover() {
    let store = Scratch::new("followers");
    let options = |up| {
        parking(up, store.0.display())
            .proxies(2)
            .long_failover_wait()
    };
    let cluster = Cluster::start(options).await;
    let mut replicas = cluster.replicas().await;
    if replicas[0].process != cluster.leader().await.process {
        replicas.reverse();
    }
    let (mut raw, value) = (
        Raw::connect(replicas[1].redis).await,
        Value::new(1, 3 << 20),
    );
    let proxies = cluster.proxies().await;
    for key in ["before", "after"] {
        raw.set(key, &value).await;
        until("the value is parked", async || {
            proxies
                .stat(key)
                .await
                .ok()
                .filter(|it| it.chunks.is_empty())
        })
        .await;
        if key == "after" {
            kill(replicas[0].process, Signal::KILL);
        }
        let length = raw.begin_get(key).await.unwrap();
        assert_eq!(raw.end_get(length, async || ()).await, value);
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn store_evicts_nothing_if_the_value_cannot_fit() {
    let store = Scratch::new("unfit");
    let policies = store.0.join("policies");
    fs::write(&policies, "cold* park-after=0s").unwrap();
    let small = |up| backing_up(up, store.0.display()).env("INFINICACHE_STORE_MAX_BYTES", 10);
    let cluster =
        Cluster::start(|up| small(up).env("INFINICACHE_POLICY_FILE", policies.display())).await;
    let mut raw = cluster.raw().await;
    raw.prepare("MSET cold 1 warm 123456789").await;
    until_proxy_metric(&cluster, "objects_backed_up", 2).await;
    raw.prepare("SET new 12").await;
    until("the backup is overdue", async || {
        (proxy_metric(&cluster, "backup_lag_seconds").await >= 3).then_some(())
    })
    .await;
    assert_eq!(raw.ask("DBSIZE").await, ":3");
}

/// Starts a cache whose `store` has a `limit`, and parks `value` there as `cold`. The origin of `files/` is `files`.
async fn with_parked_value(
    store: &Scratch,
    files: &Scratch,
    (variable, limit): (&'static str, u64),
    value: &Value,
) -> Cluster {
    let policies = files.0.join("policies");
    let origin = format!("files/* origin=file://{}/{{key}}", files.0.display());
    fs::write(&policies, format!("{origin}\ncold* park-after=0s")).unwrap();
    let cluster = Cluster::start(|up| {
        let up = backing_up(up, store.0.display()).env(variable, limit);
        up.env("INFINICACHE_POLICY_FILE", policies.display())
    })
    .await;
    cluster.raw().await.set("cold", value).await;
    until_proxy_metric(&cluster, "objects_parked", 1).await;
    cluster
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn store_at_its_limit_prefers_values_to_pages() {
    let [store, files] = ["ranks", "ranks-origin"].map(Scratch::new);
    let limit = ("INFINICACHE_STORE_MAX_BYTES", 250_000);
    let value = Value::new(1, 100_000);
    let cluster = with_parked_value(&store, &files, limit, &value).await;
    let mut raw = cluster.raw().await;
    for name in ["a", "b"] {
        fs::write(files.0.join(name), value.bytes()).unwrap();
        assert_eq!(
            value_of(&cluster, &format!("files/{name}")).await,
            Some(value)
        );
    }
    until("the second page's backup is overdue", async || {
        (proxy_metric(&cluster, "backup_lag_seconds").await >= 2).then_some(())
    })
    .await;
    assert_eq!(raw.ask("EXISTS cold").await, ":1");

    // Only the place of the first page's backup gives it this total.
    raw.set("new", &Value::new(2, 120_000)).await;
    until_proxy_metric(&cluster, "objects_backed_up_bytes", 220_000).await;
    assert_eq!(raw.ask("EXISTS cold").await, ":1");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn store_at_its_limit_prefers_values_to_pages_that_are_being_read() {
    let [store, files] = ["read-ranks", "read-ranks-origin"].map(Scratch::new);
    let limit = ("INFINICACHE_STORE_MAX_OBJECTS", 5);
    let value = Value::new(1, 100_000);
    let cluster = with_parked_value(&store, &files, limit, &value).await;
    let mut raw = cluster.raw().await;
    let read_pages = async || {
        for name in 0..4 {
            value_of(&cluster, &format!("files/{name}")).await.unwrap();
        }
    };
    for name in 0..4 {
        fs::write(files.0.join(name.to_string()), value.bytes()).unwrap();
    }
    read_pages().await;
    until_proxy_metric(&cluster, "objects_backed_up_bytes", 500_000).await;
    for count in 1..=4 {
        raw.set(&format!("new-{count}"), &Value::new(2, 110_000))
            .await;
        until("the new value has a backup", async || {
            let bytes = proxy_metric(&cluster, "objects_backed_up_bytes").await;
            (bytes == 500_000 + count * 10_000).then_some(())
        })
        .await;
        assert_eq!(raw.ask("EXISTS cold").await, ":1");
        read_pages().await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn parking_is_preferred_to_evicting_without_a_backup() {
    let store = Scratch::new("waiting");
    let small = |up| backing_up(up, store.0.display()).nodes(3).memory("4MiB");
    let cluster = Cluster::start(|up| small(up).env("INFINICACHE_STORE_MAX_OBJECTS", 1)).await;
    let (mut raw, value) = (cluster.raw().await, Value::new(1, 3 << 20));
    raw.set("backed-up", &value).await;
    until_proxy_metric(&cluster, "objects_backed_up", 1).await;
    raw.prepare("TOUCH backed-up").await;
    raw.set("waiting", &value).await;
    raw.set("new", &value).await;
    assert_eq!(raw.ask("EXISTS waiting").await, ":1");
}
