//! Writes evict as many values as they need, and none if they cannot succeed.

use redis::{AsyncCommands, aio::MultiplexedConnection};

use crate::{
    cluster::{Cluster, until},
    values::Value,
};

const MIB: u64 = 1 << 20;

async fn removed(cluster: &Cluster, reason: &str) -> u32 {
    let metrics = cluster.metrics().await;
    metrics.of("infinicache_proxy_objects_removed_total", "reason", reason) as u32
}

/// Stores a value. Returns `false` on `OOM`, and panics on any other error.
async fn try_set(redis: &mut MultiplexedConnection, key: &str, value: &Value) -> bool {
    match redis.set::<_, _, ()>(key, value.bytes()).await {
        Ok(()) => true,
        Err(error) => {
            assert_eq!(error.code(), Some("OOM"), "{error}");
            false
        }
    }
}

/// Stores `values` values of 1 MiB.
async fn fill(redis: &mut MultiplexedConnection, values: u32) {
    for number in 0..values {
        let value = Value::new(number, MIB);
        assert!(try_set(redis, &number.to_string(), &value).await);
    }
}

#[tokio::test]
async fn value_being_scrubbed_can_be_evicted() {
    let cluster = Cluster::start(|up| up.memory("8MiB")).await;
    let mut redis = cluster.redis().await;
    let size = 40 * MIB;
    let () = redis.set("a", Value::new(1, size).bytes()).await.unwrap();
    until("the value is being scrubbed", async || {
        let metrics = cluster.metrics().await;
        let scrubbed = metrics.total("infinicache_proxy_scrubbed_bytes_total");
        (scrubbed > 0.0).then_some(())
    })
    .await;
    let other = Value::new(2, size);
    assert!(try_set(&mut redis, "b", &other).await);
    other.assert_is(&redis.get::<_, Vec<u8>>("b").await.unwrap());
    assert_eq!(redis.get::<_, Option<Vec<u8>>>("a").await.unwrap(), None);
    assert_eq!(removed(&cluster, "evicted").await, 1);
}

#[tokio::test]
async fn stalled_reader_causes_no_needless_eviction() {
    const OTHERS: u32 = 10;
    let cluster =
        Cluster::start(|up| up.nodes(6).code(4, 2).memory("8MiB").stall_timeout("10m")).await;
    let mut redis = cluster.redis().await;
    let pinned = Value::new(100, 8 * MIB);
    let () = redis.set("pinned", pinned.bytes()).await.unwrap();
    let mut reader = cluster.raw().await;
    assert_eq!(reader.begin_get("pinned").await, Some(pinned.size));
    let () = redis.del("pinned").await.unwrap();
    for number in 0..OTHERS {
        let value = Value::new(number, MIB);
        let () = redis.set(number, value.bytes()).await.unwrap();
    }

    // Each node can hold 7.7 MiB, of which the reader pins 2 MiB.
    assert!(!try_set(&mut redis, "large", &Value::new(200, 24 * MIB)).await);
    assert_eq!(
        removed(&cluster, "evicted").await,
        0,
        "the value could never fit"
    );
    // The other values take 0.25 MiB each per node, so some of them must be evicted for this one.
    assert!(try_set(&mut redis, "large", &Value::new(201, 16 * MIB)).await);
    let evicted = removed(&cluster, "evicted").await;
    assert!((1..=4).contains(&evicted), "{evicted} values were evicted");
    // The reader can still finish.
    let read = reader.end_get(pinned.size, async || {}).await;
    assert_eq!(read, pinned);
}

#[tokio::test]
async fn large_overwrite_evicts_old_value_unless_needed() {
    let cluster = Cluster::start(|up| up.nodes(6).code(4, 2).memory("8MiB")).await;
    let mut redis = cluster.redis().await;
    let mut value = Value::new(1, 20 * MIB);
    assert!(try_set(&mut redis, "key", &value).await);
    for times in 1..=2 {
        value = value.next(value.size);
        assert!(try_set(&mut redis, "key", &value).await);
        value.assert_is(&redis.get::<_, Vec<u8>>("key").await.unwrap());
        assert_eq!(removed(&cluster, "evicted").await, times);
    }
    for option in ["XX", "NX", "GET", "KEEPTTL"] {
        let mut set = redis::cmd("SET");
        set.arg("key")
            .arg(value.next(value.size).bytes())
            .arg(option);
        let refused = set.query_async::<()>(&mut redis).await.unwrap_err();
        assert_eq!(refused.code(), Some("OOM"), "{option}: {refused}");
        value.assert_is(&redis.get::<_, Vec<u8>>("key").await.unwrap());
    }

    let client = cluster.client().await;
    value = value.next(value.size);
    client.put("key", value.bytes()).await.unwrap();
    value.assert_is(&client.get("key").await.unwrap());
    assert_eq!(removed(&cluster, "lost").await, 0);
}

#[tokio::test]
async fn stalled_writes_do_not_evict_for_unsent_bytes() {
    const VALUES: u32 = 28;
    let cluster = Cluster::start(|up| up.nodes(6).code(4, 2).memory("8MiB")).await;
    let mut redis = cluster.redis().await;
    // With parity, this fills 42 of the 46 MiB.
    fill(&mut redis, VALUES).await;
    // Each write declares a large size but sends less than a stripe.
    let mut stalled = Vec::new();
    for number in 0..20 {
        let mut raw = cluster.raw().await;
        let value = Value::new(100 + number, 24 * MIB);
        raw.begin_set(&format!("stalled-{number}"), value.size)
            .await;
        raw.send_part(&value, 0, MIB / 2).await;
        stalled.push(raw);
    }
    // A complete write still succeeds.
    let value = Value::new(200, MIB);
    assert!(try_set(&mut redis, "whole", &value).await);
    value.assert_is(&redis.get::<_, Vec<u8>>("whole").await.unwrap());
    let evicted = removed(&cluster, "evicted").await;
    // Only the complete write may have evicted values.
    assert!(evicted <= 2, "{evicted} of {VALUES} values were evicted");
}

#[tokio::test]
async fn unfinished_writes_evict_at_most_half_the_pool() {
    const VALUES: u32 = 28;
    let cluster =
        Cluster::start(|up| up.nodes(6).code(4, 2).memory("8MiB").stall_timeout("10m")).await;
    let mut redis = cluster.redis().await;
    fill(&mut redis, VALUES).await;
    // Together they send more than the pool holds, and none completes its value.
    let mut stalled = Vec::new();
    for number in 0..16 {
        let (mut raw, value) = (cluster.raw().await, Value::new(100 + number, 3 * MIB));
        raw.begin_set(&format!("stalled-{number}"), value.size)
            .await;
        raw.send_part(&value, 0, 2 * MIB).await;
        stalled.push(raw);
    }
    until("a write is aborted", async || {
        let metrics = cluster.metrics().await;
        (metrics.total("infinicache_proxy_writes_aborted_total") > 0.0).then_some(())
    })
    .await;
    let evicted = removed(&cluster, "evicted").await;
    assert!(evicted <= 20, "{evicted} of {VALUES} values were evicted");
    assert!(try_set(&mut redis, "whole", &Value::new(200, MIB)).await);
}
