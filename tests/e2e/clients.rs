//! Tests that the Rust client and Redis clients interoperate.

use std::{io::Cursor, time::Duration};

use infinicache_client::{Client, ErrorKind, PutOptions};
use redis::{AsyncCommands, SetExpiry, SetOptions};
use tokio::task::JoinSet;

use crate::{
    cluster::{Cluster, dbsize, until},
    random::Random,
    values::{Check, Value},
};

const MIB: u64 = 1 << 20;

/// Reads a value as a stream and returns its identity.
async fn streamed(client: &Client, key: &str) -> Value {
    let mut download = client.open(key).await.unwrap();
    let mut check = Check::default();
    let size = download.metadata().size;
    while let Some(piece) = download.try_next().await.unwrap() {
        check.feed(&piece);
    }
    let value = check.finish();
    assert_eq!(value.size, size);
    value
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn clients_read_each_others_writes_concurrently() {
    let cluster = Cluster::start(|up| up).await;
    let client = cluster.client().await;
    let redis = cluster.redis().await;
    let mut tasks = JoinSet::new();
    for task in 0..16u32 {
        let (client, mut redis) = (client.clone(), redis.clone());
        let mut random = Random::new(&format!("clients-{task}"));
        tasks.spawn(async move {
            let key = format!("key-{task}");
            let mut value = Value::new(task, 0);
            for round in 0..4 {
                let sizes = [16, 5_000, 33_000, 400_000, MIB, 3 * MIB + 1];
                value = value.next(*random.pick(&sizes));
                match (round + task) % 3 {
                    0 => redis.set(&key, value.bytes()).await.unwrap(),
                    1 => drop(client.put(&key, value.bytes()).await.unwrap()),
                    _ => {
                        let no_size = PutOptions::default();
                        let options = *random.pick(&[no_size, no_size.size(value.size)]);
                        let reader = Cursor::new(value.bytes());
                        client.put_reader(&key, reader, options).await.unwrap();
                    }
                }
                assert_eq!(client.stat(&key).await.unwrap().size, value.size);
                value.assert_is(&redis.get::<_, Vec<u8>>(&key).await.unwrap());
                value.assert_is(&client.get(&key).await.unwrap());
                assert_eq!(streamed(&client, &key).await, value);
                let start = random.below(value.size);
                let end = start + 1 + random.below(value.size);
                let part = client.get_range(&key, start..end).await.unwrap();
                assert!(part == value.part(start, end));
            }
        });
    }
    while let Some(done) = tasks.join_next().await {
        done.unwrap();
    }
    assert_eq!(dbsize(&mut redis.clone()).await, 16);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn both_clients_agree_on_whether_a_key_exists() {
    let cluster = Cluster::start(|up| up.nodes(6).code(4, 2)).await;
    let (client, mut redis) = (cluster.client().await, cluster.redis().await);
    assert!(client.get("key").await.unwrap_err().is_miss());
    assert!(client.stat("key").await.unwrap_err().is_miss());
    assert!(!client.delete("key").await.unwrap());

    let value = Value::new(1, 300_000);
    let absent = PutOptions::default().if_absent();
    let put = client.put_with("key", value.bytes(), absent);
    put.await.unwrap();
    let put = client.put_with("key", vec![0; 300_000], absent);
    let refused = put.await.unwrap_err();
    assert_eq!(refused.kind(), ErrorKind::PreconditionFailed);
    value.assert_is(&redis.get::<_, Vec<u8>>("key").await.unwrap());
    assert!(client.delete("key").await.unwrap());
    assert_eq!(redis.get::<_, Option<Vec<u8>>>("key").await.unwrap(), None);

    let () = redis.set("key", "value").await.unwrap();
    assert!(client.exists("key").await.unwrap());
    assert_eq!(redis.del::<_, u64>("key").await.unwrap(), 1);
    assert!(client.get("key").await.unwrap_err().is_miss());
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn ttl_set_by_one_client_applies_to_the_other() {
    let cluster = Cluster::start(|up| up.nodes(4).code(2, 1)).await;
    let (client, mut redis) = (cluster.client().await, cluster.redis().await);
    // Values with a short TTL may expire before they can be inspected.
    let long = PutOptions::default().ttl(Duration::from_secs(3_600));
    client.put_with("long", "value", long).await.unwrap();
    let remaining_ms = redis.pttl::<_, i64>("long").await.unwrap();
    assert!((3_000_000..=3_600_000).contains(&remaining_ms));
    let options = SetOptions::default().with_expiration(SetExpiry::PX(3_600_000));
    let () = redis.set_options("other", "value", options).await.unwrap();
    assert!(client.stat("other").await.unwrap().expires_at.is_some());

    let short = PutOptions::default().ttl(Duration::from_millis(500));
    client.put_with("short", "value", short).await.unwrap();
    let options = SetOptions::default().with_expiration(SetExpiry::PX(500));
    let () = redis.set_options("other", "value", options).await.unwrap();
    until("both expire", async || {
        let short: Option<String> = redis.get("short").await.unwrap();
        let other = client.get("other").await;
        (short.is_none() && other.is_err_and(|error| error.is_miss())).then_some(())
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn delete_after_read_frees_space_immediately() {
    // A chunk takes more than half a node, so two values never fit together.
    let cluster = Cluster::start(|up| up.nodes(3).code(2, 1).memory("2MiB")).await;
    let client = cluster.client().await;
    let mut value = Value::new(1, 2_400_000);
    for _ in 0..8 {
        value = value.next(value.size);
        client.put("key", value.bytes()).await.unwrap();
        value.assert_is(&client.get("key").await.unwrap());
        assert_eq!(streamed(&client, "key").await, value);
        assert!(client.delete("key").await.unwrap());
    }
    let metrics = cluster.metrics().await;
    let evicted = metrics.of(
        "infinicache_proxy_objects_removed_total",
        "reason",
        "evicted",
    );
    assert_eq!(evicted, 0.0);
}
