//! Tests values that exceed the size limit or the capacity of the pool.

use redis::{AsyncCommands, aio::MultiplexedConnection};

use crate::{cluster::Cluster, values::Value};

const MIB: u64 = 1 << 20;

async fn refusal(redis: &mut MultiplexedConnection, value: &Value) -> (String, String) {
    let refused = redis
        .set::<_, _, ()>("key", value.bytes())
        .await
        .unwrap_err();
    (refused.code().unwrap().to_owned(), refused.to_string())
}

#[tokio::test]
async fn oversized_value_is_rejected() {
    let cluster = Cluster::start(|up| {
        up.nodes(4)
            .code(2, 1)
            .memory("16MiB")
            .max_object_bytes("1MiB")
    })
    .await;
    let mut redis = cluster.redis().await;
    let old = Value::new(1, MIB);
    let () = redis.set("key", old.bytes()).await.unwrap();
    for size in [MIB + 1, 5 * MIB, 30 * MIB] {
        let (code, text) = refusal(&mut redis, &Value::new(2, size)).await;
        assert_eq!(code, "ERR");
        assert!(text.contains("exceeds maximum allowed size"), "{text}");
        old.assert_is(&redis.get::<_, Vec<u8>>("key").await.unwrap());
    }
    let client = cluster.client().await;
    assert!(
        client
            .put("key", Value::new(3, MIB + 1).bytes())
            .await
            .is_err()
    );
    old.assert_is(&client.get("key").await.unwrap());
}

#[tokio::test]
async fn value_larger_than_the_pool_returns_oom() {
    let cluster = Cluster::start(|up| up.nodes(4).code(2, 1).memory("4MiB")).await;
    let mut redis = cluster.redis().await;
    let old = Value::new(1, 100_000);
    let () = redis.set("key", old.bytes()).await.unwrap();
    for size in [12 * MIB, 40 * MIB] {
        let (code, text) = refusal(&mut redis, &Value::new(2, size)).await;
        assert_eq!(code, "OOM", "{text}");
        old.assert_is(&redis.get::<_, Vec<u8>>("key").await.unwrap());
    }
    let other = Value::new(3, MIB);
    let () = redis.set("other", other.bytes()).await.unwrap();
    other.assert_is(&redis.get::<_, Vec<u8>>("other").await.unwrap());
}

#[tokio::test]
async fn full_pool_evicts_old_values() {
    const COUNT: u32 = 60;
    let cluster = Cluster::start(|up| up.nodes(6).code(4, 2).memory("8MiB")).await;
    let mut redis = cluster.redis().await;
    // 60 MiB of values take 90 MiB with parity, and the nodes have 48 MiB.
    let value = |number: u32| Value::new(number, MIB);
    for number in 0..COUNT {
        let () = redis.set(number, value(number).bytes()).await.unwrap();
        value(number).assert_is(&redis.get::<_, Vec<u8>>(number).await.unwrap());
    }
    let mut remaining = 0;
    for number in 0..COUNT {
        if let Some(bytes) = redis.get::<_, Option<Vec<u8>>>(number).await.unwrap() {
            value(number).assert_is(&bytes);
            remaining += 1;
        }
    }
    let metrics = cluster.metrics().await;
    let removed = |reason| metrics.of("infinicache_proxy_objects_removed_total", "reason", reason);
    assert_eq!(removed("evicted") as u32, COUNT - remaining);
    assert_eq!(removed("lost"), 0.0);
    // About 30 values fit, so no more were evicted than necessary.
    assert!(
        (24..=32).contains(&remaining),
        "{remaining} values are left"
    );
}

#[tokio::test]
async fn recently_read_value_is_not_evicted() {
    let cluster = Cluster::start(|up| up.nodes(6).code(4, 2).memory("8MiB")).await;
    let mut redis = cluster.redis().await;
    let used = Value::new(1000, MIB);
    let () = redis.set("used", used.bytes()).await.unwrap();
    for number in 0..60 {
        let () = redis
            .set(number, Value::new(number, MIB).bytes())
            .await
            .unwrap();
        used.assert_is(&redis.get::<_, Vec<u8>>("used").await.unwrap());
    }
    assert_eq!(redis.get::<_, Option<Vec<u8>>>(0).await.unwrap(), None);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn mset_with_repeated_key_stores_last_value() {
    let cluster = Cluster::start(|up| up.nodes(3)).await;
    let mut redis = cluster.redis().await;
    let pairs: Vec<_> = (0..20_000).map(|value| ("k", value)).collect();
    let () = crate::resp::query(&mut redis, "MSET", pairs).await;
    assert_eq!(
        crate::resp::query::<u64>(&mut redis, "GET", "k").await,
        19_999
    );
    assert_eq!(
        cluster
            .metrics()
            .await
            .total("infinicache_proxy_objects_removed_total"),
        0.0
    );
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
// Celery stores and publishes a task's result this way.
async fn transaction_can_set_and_publish_90_mb() {
    let cluster = Cluster::start(|up| up).await;
    let (mut redis, result) = (cluster.redis().await, vec![b'x'; 90_000_000]);
    let mut store = redis::pipe();
    store
        .atomic()
        .set_ex("k", &result, 60)
        .publish("k", &result);
    store.exec_async(&mut redis).await.unwrap();
    assert_eq!(
        crate::resp::query::<usize>(&mut redis, "STRLEN", "k").await,
        result.len()
    );
}
