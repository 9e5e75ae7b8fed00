//! Tests that objects of origins are cached in pages, which every kind of client shares.

use std::{
    fs,
    net::SocketAddr,
    sync::{Arc, atomic::Ordering::SeqCst},
};

use futures_util::future::join_all;
use redis::AsyncCommands;
use rustix::process::Signal;
use serde_json::{Value as Json, json};

use super::server::{GATED_FROM, Server};
use crate::{
    cluster::{Cluster, until},
    fronts::Front,
    processes::kill,
    replicas::roles,
    resp::Raw,
    scratch::Scratch,
    values::Value,
};

const MIB: u64 = 1 << 20;

/// Starts an origin for `o/*`, a directory for `f/*`, and a cache of 48 MiB with pages of 1 MiB.
pub(super) async fn start(
    proxies: usize,
    settings: &str,
    has_store: bool,
) -> (Cluster, Arc<Server>, Scratch) {
    let server = Server::start().await;
    let files = Scratch::new(&format!("pages-{}", server.url.rsplit(':').next().unwrap()));
    let (policies, directory) = (files.0.join("policies"), files.0.display());
    let text = format!(
        "o/* origin={}/{{key}} {settings}\nf/* origin=file://{directory}/{{key}}",
        server.url
    );
    fs::write(&policies, text).unwrap();
    let cluster = Cluster::start(|up| {
        let up = up.nodes(3).code(2, 1).memory("24MiB").proxies(proxies);
        let up = up.long_failover_wait().env("INFINICACHE_PAGE_BYTES", MIB);
        let up = up.env("INFINICACHE_POLICY_FILE", policies.display());
        if !has_store {
            return up;
        }
        up.env("INFINICACHE_STORE", files.0.join("store").display())
            .env("INFINICACHE_PARK_AFTER", "1s")
    });
    (cluster.await, server, files)
}

async fn get(address: SocketAddr, key: &str) -> Value {
    let mut raw = Raw::connect(address).await;
    let length = raw.begin_get(key).await.unwrap();
    raw.end_get(length, async || {}).await
}

async fn metric(cluster: &Cluster, name: &str) -> u64 {
    let metrics = match cluster.replicas().await.len() {
        1 => cluster.metrics().await,
        _ => roles(cluster).await.0.metrics().await,
    };
    metrics.total(&format!("infinicache_proxy_{name}")) as u64
}

pub(super) async fn until_metric(cluster: &Cluster, name: &str, expected: u64) {
    until(&format!("{name} is {expected}"), async || {
        (metric(cluster, name).await == expected).then_some(())
    })
    .await;
}

/// Runs `infinicache warm`, and returns its output.
pub(super) async fn warm(cluster: &Cluster, prefix: &str) -> String {
    let mut command = tokio::process::Command::new(crate::outside::infinicache());
    let command = command.args(["warm", prefix, "--server", &cluster.address().to_string()]);
    let output = command.output().await.unwrap();
    String::from_utf8([output.stdout, output.stderr].concat()).unwrap()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn ranges_of_an_object_larger_than_the_pool_are_cached() {
    let (cluster, server, _files) = start(1, "", false).await;
    let (mut redis, client, size) = (cluster.redis().await, cluster.client().await, 20 << 30);
    let (key, value) = (format!("o/table-{size}"), Value::new(0, size));
    assert_eq!(redis.strlen::<_, u64>(&key).await, Ok(size));
    server.traffic();
    for expected in [3 * MIB, 0] {
        for start in [size - 16, 5 * MIB + 700_000] {
            let part: Vec<u8> = redis
                .getrange(&key, start as isize, start as isize + 15)
                .await
                .unwrap();
            assert_eq!(part, value.part(start, start + 16));
        }
        assert_eq!(
            client.get_range(&key, 0..16).await.unwrap(),
            value.part(0, 16)
        );
        until_metric(&cluster, "objects_bytes", 3 * MIB).await;
        until_metric(&cluster, "read_through_fetched_bytes_total", 3 * MIB).await;
        assert_eq!(server.traffic().0 == 0, expected == 0);
    }
    let info: String = redis::cmd("INFO")
        .arg("everything")
        .query_async(&mut redis)
        .await
        .unwrap();
    for field in [
        "keyspace_misses:3",
        "origin_hits:3",
        "origin_miss_bytes:48",
        "db0:keys=1,",
    ] {
        assert!(info.contains(field), "{field}: {info}");
    }
    assert_eq!(redis.del::<_, u64>(&key).await, Ok(1));
    until_metric(&cluster, "objects_bytes", 0).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn each_byte_is_fetched_once_and_stays_cached_after_a_failover() {
    let (cluster, server, _files) = start(3, "", false).await;
    let (leader, others) = roles(&cluster).await;
    let (front, size) = (Front::start_at(others[0].redis, &[]).await, 12 * MIB + 5);
    let (key, value) = (format!("o/limited-{size}"), Value::new(0, size));
    assert_eq!(get(others[0].redis, &key).await, value);
    let fetched_by_leader = metric(&cluster, "origin_read_bytes_total").await;
    assert_eq!((server.traffic().1, fetched_by_leader), (size, MIB));
    let of_follower = others[0].metrics().await;
    let fetched_by_follower = of_follower.total("infinicache_proxy_origin_read_bytes_total");
    assert_eq!(fetched_by_follower as u64, size - MIB);
    // The secret that a follower proves does not extend to its clients.
    for address in [leader.redis, others[0].redis, front.address] {
        let mut raw = Raw::connect(address).await;
        let reply = raw.ask(&format!(r#"IC.FETCH {key} '{{"end":1}}'"#)).await;
        let is_redirected = address != leader.redis && reply.starts_with("-REDIRECT");
        assert!(is_redirected || reply.contains("pool secret"), "{reply}");
    }

    let key = format!("o/model-{size}");
    let addresses = [
        leader.redis,
        others[0].redis,
        others[1].redis,
        front.address,
    ];
    let readers = join_all(addresses.repeat(2).into_iter().map(|it| get(it, &key)));
    let client = leader.client().await;
    let (values, bytes) = tokio::join!(readers, client.get(&key));
    value.assert_is(&bytes.unwrap());
    assert_eq!((values, server.traffic().1), (vec![value; 8], size));
    until_metric(&cluster, "objects_bytes", 2 * size).await;
    kill(leader.process, Signal::KILL);
    assert_eq!(get(others[1].redis, &key).await, value);
    assert!(server.traffic().1 <= 1, "at most a revalidation");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn cold_and_parked_reads_survive_a_failover() {
    let (cluster, server, _files) = start(3, "park-after=never", true).await;
    let (leader, others) = roles(&cluster).await;
    let (front, parked) = (
        Front::start_at(others[0].redis, &[]).await,
        Value::new(7, 30 * MIB),
    );
    Raw::connect(leader.redis)
        .await
        .set("parked", &parked)
        .await;
    until_metric(&cluster, "objects_parked", 1).await;
    let part = leader
        .client()
        .await
        .get_range("parked", 9 * MIB..9 * MIB + 16)
        .await;
    parked.assert_part(9 * MIB, &part.unwrap());
    assert!(metric(&cluster, "store_read_bytes_total").await < 2 * MIB);

    let (cold, closed) = (Value::new(0, 3 * GATED_FROM), server.gate.write().await);
    let mut readers = Vec::new();
    for (address, key, value) in [
        (front.address, "parked".to_owned(), parked),
        (front.address, format!("o/a-{}", cold.size), cold),
        (others[1].redis, format!("o/b-{}", cold.size), cold),
    ] {
        let mut raw = Raw::connect(address).await;
        assert_eq!(raw.begin_get(&key).await, Some(value.size));
        readers.push((raw, value));
    }
    kill(leader.process, Signal::KILL);
    drop(closed);
    join_all(readers.iter_mut().map(async |(raw, value)| {
        assert_eq!(raw.end_get(value.size, async || {}).await, *value);
        assert_eq!(raw.ask("PING").await, "+PONG");
    }))
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn objects_that_do_not_fit_leave_the_hot_set_cached() {
    let (cluster, server, _files) = start(1, "", false).await;
    let (mut raw, hot) = (cluster.raw().await, Value::new(9, 10 * MIB));
    raw.set("hot", &hot).await;
    for kind in ["ranged", "chunked", "unranged"] {
        let key = format!("o/{kind}-{}", 56 * MIB);
        assert_eq!(get(cluster.address(), &key).await, Value::new(0, 56 * MIB));
        assert_eq!(raw.ask("EXISTS hot").await, ":1", "{kind}");
        raw.prepare(&format!("DEL {key}")).await;
        until_metric(&cluster, "objects_bytes", hot.size).await;
        assert!(kind != "ranged" || server.traffic().1 == 56 * MIB);
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn sequential_origins_are_fetched_once_and_count_toward_quotas() {
    let (cluster, server, _files) = start(1, "quota=8MiB", false).await;
    let size = 3 * MIB + 9;
    for (number, kind) in (1..).zip(["chunked", "untagged", "unranged"]) {
        let key = format!("o/{kind}-{size}");
        assert_eq!(get(cluster.address(), &key).await, Value::new(0, size));
        if number < 3 {
            until_metric(&cluster, "objects_bytes", number * size).await;
            assert_eq!(get(cluster.address(), &key).await, Value::new(0, size));
        }
        assert_eq!(server.traffic(), (1, size), "{kind}");
    }
    until("a page is evicted", async || {
        (metric(&cluster, "objects_removed_total").await > 0).then_some(())
    })
    .await;
    let reply = cluster.raw().await.ask("GET o/denied-1").await;
    assert!(
        reply.starts_with("-ERR") && reply.contains("403"),
        "{reply}"
    );
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn expired_objects_are_revalidated_or_served_stale() {
    let (cluster, server, _files) = start(1, "ttl=1h stale-if-error=1h", false).await;
    let (mut raw, size) = (cluster.raw().await, 2 * MIB);
    let key = format!("o/model-{size}");
    get(cluster.address(), &key).await;
    until_metric(&cluster, "objects_bytes", size).await;
    for is_down in [false, true] {
        assert_eq!(raw.ask(&format!("PEXPIRE {key} 50")).await, ":1");
        until("the key expires", async || {
            (raw.ask(&format!("EXISTS {key}")).await == ":0").then_some(())
        })
        .await;
        server.traffic();
        server.writer.store(is_down.into(), SeqCst);
        server.is_down.store(is_down, SeqCst);
        assert_eq!(get(cluster.address(), &key).await, Value::new(0, size));
        if !is_down {
            until_metric(&cluster, "objects", 1).await;
            assert_eq!(server.traffic(), (1, 0));
        }
    }
    server.is_down.store(false, SeqCst);
    until("the new version is served", async || {
        (get(cluster.address(), &key).await.writer == 1).then_some(())
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn warm_fetches_a_prefix_that_old_clients_can_read_too() {
    let (cluster, _server, files) = start(1, "", false).await;
    fs::create_dir_all(files.0.join("data/inner")).unwrap();
    let objects = [
        ("data/a", 3 * MIB),
        ("data/inner/b", 5_000),
        ("database", 100),
    ];
    for (name, size) in objects {
        fs::write(files.0.join(name), Value::new(3, size).bytes()).unwrap();
    }
    assert_eq!(warm(&cluster, "f/data/").await, "warmed 2 objects\n");
    until_metric(&cluster, "objects_bytes", 3 * MIB + 5_000).await;
    assert_eq!(warm(&cluster, "o/a-100").await, "warmed 1 object\n");
    assert!(warm(&cluster, "none/").await.contains("no policy"));
    fs::remove_dir_all(files.0.join("data")).unwrap();
    // Without `RANGE`, the leader has to locate one object on the nodes.
    let proxies = cluster.proxies().await;
    for (name, size) in objects {
        let key = format!("f/{name}");
        let found = proxies.all()[0]
            .locate(key.as_bytes())
            .await
            .unwrap()
            .unwrap();
        assert_eq!(
            (found.located().size, found.located().parked),
            (size, false)
        );
        assert_eq!(get(cluster.address(), &key).await, Value::new(3, size));
    }
    // The copy of a cold object races with the storing of its empty head.
    for size in 2 * MIB..2 * MIB + 8 {
        let key = format!("o/cold-{size}");
        proxies.all()[0].locate(key.as_bytes()).await.unwrap();
        assert_eq!(get(cluster.address(), &key).await, Value::new(0, size));
    }
    assert_eq!(cluster.count_logged("restore_failed"), 0);
}

/// Returns the JSON reply to `IC.LOCATE`, or null.
async fn locate(cluster: &Cluster, key: &str, options: &[&str]) -> Json {
    let mut command = redis::cmd("IC.LOCATE");
    let command = command.arg(key).arg(options);
    let reply: Option<String> = command
        .query_async(&mut cluster.redis().await)
        .await
        .unwrap();
    reply.map_or(Json::Null, |it| serde_json::from_str(&it).unwrap())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn record_with_the_id_of_another_key_does_not_share_its_fetch() {
    let (cluster, server, files) = start(1, "", false).await;
    let size = GATED_FROM + MIB;
    let (key, own, other) = (
        format!("o/other-{size}"),
        Value::new(3, size),
        Value::new(0, size),
    );
    fs::write(files.0.join("own"), own.bytes()).unwrap();
    let (closed, mut raw) = (server.gate.write().await, cluster.raw().await);
    assert_eq!(raw.begin_get(&key).await, Some(size));
    until("the last page is being fetched", async || {
        (server.requests.load(SeqCst) == 3).then_some(())
    })
    .await;
    let no_bytes = ["RANGE", "-1", "-2"];
    let mut located = locate(&cluster, "f/own", &no_bytes).await;
    located["record"]["id"] = locate(&cluster, &key, &no_bytes).await["record"]["id"].take();
    let request = json!({
        "record": located["record"],
        "write": located["write"],
        "range": {"start": GATED_FROM, "end": size},
        "length": size,
        "bypass": false,
    });
    let (mut command, mut redis) = (redis::cmd("IC.READ"), cluster.redis().await);
    let command = command.arg("f/own").arg(request.to_string());
    let part: Vec<u8> = command.query_async(&mut redis).await.unwrap();
    own.assert_part(GATED_FROM, &part);
    drop(closed);
    assert_eq!(raw.end_get(size, async || {}).await, other);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn unknown_lengths_displace_a_bounded_share_of_a_full_cache() {
    let (cluster, server, _files) = start(1, "quota=16MiB", false).await;
    let hot = Vec::from_iter((0..15).map(|it| format!("o/hot{it}-{MIB}")));
    for key in &hot {
        get(cluster.address(), key).await;
    }
    until_metric(&cluster, "objects_bytes", 15 * MIB).await;
    server.traffic();
    let size = 3 * MIB + 9;
    for expected in [(1, size), (0, 0)] {
        let value = get(cluster.address(), &format!("o/chunked-{size}")).await;
        assert_eq!((value, server.traffic()), (Value::new(0, size), expected));
    }
    let mut raw = cluster.raw().await;
    for size in 17 * MIB..17 * MIB + 4 {
        let length = raw.ask(&format!("STRLEN o/chunked-{size}")).await;
        assert_eq!(length, format!(":{size}"));
    }
    let mut cached = 0;
    for key in &hot {
        let located = locate(&cluster, key, &["PEEK"]).await;
        cached += u32::from(!located.is_null() && located["record"].is_null());
    }
    assert!(cached >= 6, "{cached} objects are left");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn key_follows_its_policy_to_another_origin() {
    let (cluster, _server, files) = start(1, "", false).await;
    let (key, size) = ("o/model-5000", 5_000);
    assert_eq!(get(cluster.address(), key).await, Value::new(0, size));
    until_metric(&cluster, "objects_bytes", size).await;
    fs::write(files.0.join("model-5000"), Value::new(4, size).bytes()).unwrap();
    let policy = format!("o/* origin=file://{}/{{key}}", files.0.display());
    fs::write(files.0.join("policies"), policy).unwrap();
    until("the other origin's object is served", async || {
        (get(cluster.address(), key).await == Value::new(4, size)).then_some(())
    })
    .await;
}
