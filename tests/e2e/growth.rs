//! Tests that a pool starts on few nodes, grows without evicting, and shrinks again.

use std::ops::Range;

use futures_util::future::join_all;
use infinicache_client::PutOptions;
use infinicache_wire::cache_report::CacheReport;
use redis::{AsyncCommands, aio::MultiplexedConnection};

use crate::{
    cluster::{Cluster, Options, dbsize, until},
    values::Value,
};

const MIB: u64 = 1 << 20;

/// The capacity of each node.
const NODE: u64 = 24 * MIB;

fn elastic(up: Options) -> Options {
    // A write must not start evicting just because the pool grows slowly.
    up.memory("24MiB")
        .min_nodes(0)
        .env("INFINICACHE_SCALE_UP_WAIT", "50s")
}

fn key(number: u32) -> String {
    format!("key-{number}")
}

async fn store(redis: &mut MultiplexedConnection, numbers: Range<u32>, size: u64) {
    for number in numbers {
        let value = Value::new(number, size).bytes();
        let () = redis.set(key(number), value).await.unwrap();
    }
}

async fn assert_stored(redis: &mut MultiplexedConnection, numbers: Range<u32>, size: u64) {
    for number in numbers {
        let found: Option<Vec<u8>> = redis.get(key(number)).await.unwrap();
        Value::new(number, size)
            .assert_is(&found.unwrap_or_else(|| panic!("key {number} is missing")));
    }
}

async fn report(cluster: &Cluster) -> CacheReport {
    serde_json::from_str(&cluster.page("/report").await.1).unwrap()
}

fn nodes_in_use(report: &CacheReport) -> usize {
    report.nodes.iter().filter(|node| node.used > 0).count()
}

async fn until_width(cluster: &Cluster, width: u32) {
    until(&format!("the code is {width} wide"), async || {
        let metrics = cluster.metrics().await;
        (metrics.total("infinicache_proxy_code_width") == f64::from(width)).then_some(())
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn pool_grows_without_evicting_and_shrinks_again() {
    let options = |up| elastic(up).env("INFINICACHE_CONSOLIDATE_AFTER", "3s");
    let cluster = Cluster::start(options).await;
    let mut redis = cluster.redis().await;
    store(&mut redis, 0..5, MIB).await;
    let small = report(&cluster).await;
    let copies = small.used_bytes / (5 * MIB);
    assert_eq!((copies, small.wanted_nodes), (3, Some(3)));

    let count = (14 * NODE * 85 / 100 * 10 / 12 / MIB) as u32;
    store(&mut redis, 5..count, MIB).await;
    let full = until("all values have the full code", async || {
        let report = report(&cluster).await;
        (report.used_bytes < u64::from(count) * MIB * 125 / 100).then_some(report)
    })
    .await;
    assert_eq!(full.last_eviction_seconds, None);
    until_width(&cluster, 12).await;
    assert_stored(&mut redis, 0..count, MIB).await;

    let kept = count / 10;
    let doomed: Vec<_> = (kept..count).map(key).collect();
    let () = redis.del(doomed).await.unwrap();
    until("at most half of the nodes are in use", async || {
        (nodes_in_use(&report(&cluster).await) <= 7).then_some(())
    })
    .await;
    assert_stored(&mut redis, 0..kept, MIB).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn small_pool_survives_losing_two_nodes_and_leader() {
    let cluster = Cluster::start(elastic).await;
    store(&mut cluster.redis().await, 0..5, MIB).await;
    let holders = report(&cluster).await.nodes;
    for holder in holders.iter().filter(|node| node.used > 0).take(2) {
        cluster.node(&holder.name).await.kill();
    }
    cluster.restart_proxy().await;
    assert_stored(&mut cluster.redis().await, 0..5, MIB).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn large_values_widen_the_code_across_a_restart() {
    let cluster = Cluster::start(elastic).await;
    let size = 2 * NODE;
    let write = async |number| store(&mut cluster.redis().await, number..number + 1, size).await;
    join_all((0..3).map(write)).await;
    until_width(&cluster, 12).await;

    cluster.restart_proxy().await;
    until_width(&cluster, 12).await;
    assert_stored(&mut cluster.redis().await, 0..3, size).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn concurrent_writes_succeed_while_the_pool_grows() {
    let cluster = Cluster::start(elastic).await;
    let size = NODE / 5;
    let write = async |number| store(&mut cluster.redis().await, number..number + 1, size).await;
    join_all((0..12).map(write)).await;
    assert_stored(&mut cluster.redis().await, 0..12, size).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn value_of_unknown_length_may_exceed_a_node() {
    let cluster = Cluster::start(elastic).await;
    let value = Value::new(0, 2 * NODE).bytes();
    let client = cluster.client().await;
    client
        .put_reader(key(0), &value[..], PutOptions::default())
        .await
        .unwrap();
    assert_stored(&mut cluster.redis().await, 0..1, 2 * NODE).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn full_width_pool_fills_all_nodes_before_evicting() {
    let cluster = Cluster::start(|up| up.memory("24MiB")).await;
    let mut redis = cluster.redis().await;
    let mut count = 0;
    while dbsize(&mut redis).await == u64::from(count) {
        store(&mut redis, count..count + 1, MIB).await;
        count += 1;
    }
    let report = report(&cluster).await;
    let filled = u64::from(count) * MIB * 12 / 10;
    assert!(filled > 14 * NODE * 92 / 100, "{count} values: {report:?}");
    assert!(report.last_eviction_seconds.is_some());
}
