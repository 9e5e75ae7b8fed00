//! Tests read-modify-write commands and commands with several keys.

use std::collections::BTreeSet;

use redis::{AsyncCommands, aio::MultiplexedConnection, cmd};

use crate::{
    cluster::{Cluster, until},
    values::Value,
};

const MIB: u64 = 1 << 20;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn concurrent_increments_survive_a_node_failure() {
    const CLIENTS: u64 = 16;
    const EACH: u64 = 200;
    let cluster = Cluster::start(|up| up.nodes(6).code(4, 2)).await;
    // Wakes the nodes that hold the counter, so that one of them can be killed.
    let () = cluster.redis().await.set("counter", 0).await.unwrap();
    let mut clients = Vec::new();
    for _ in 0..CLIENTS {
        let mut redis = cluster.redis().await;
        clients.push(tokio::spawn(async move {
            let (mut done, mut unknown) = (0, 0);
            for _ in 0..EACH {
                match redis.incr::<_, _, u64>("counter", 1).await {
                    Ok(_) => done += 1,
                    Err(_) => unknown += 1,
                }
            }
            (done, unknown)
        }));
    }
    cluster.awake().await[0].kill();
    let (mut done, mut unknown) = (0, 0);
    for client in clients {
        let (more, others) = client.await.unwrap();
        (done, unknown) = (done + more, unknown + others);
    }
    let counted: u64 = cluster.redis().await.get("counter").await.unwrap();
    assert!(
        (done..=done + unknown).contains(&counted),
        "{counted}, {done} acknowledged, {unknown} unknown"
    );
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn mset_is_atomic() {
    let cluster = Cluster::start(|up| up.nodes(4).code(2, 1)).await;
    let mut redis = cluster.redis().await;
    let () = redis.mset(&[("a", 0), ("b", 0)]).await.unwrap();
    let mut writer = cluster.redis().await;
    let writing = tokio::spawn(async move {
        for number in 1..=500 {
            let () = writer.mset(&[("a", number), ("b", number)]).await.unwrap();
        }
    });
    while !writing.is_finished() {
        let (a, b): (u64, u64) = redis.mget(&["a", "b"]).await.unwrap();
        assert_eq!(a, b);
        let a: u64 = redis.get("a").await.unwrap();
        let b: u64 = redis.get("b").await.unwrap();
        assert!(a <= b, "{a} was seen before {b}");
    }
    writing.await.unwrap();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn multi_key_and_modify_commands_on_large_values() {
    let cluster = Cluster::start(|up| up).await;
    let mut redis = cluster.redis().await;
    let values: Vec<Value> = [3 * MIB, 100, 5 * MIB, 0, 70_000]
        .iter()
        .zip(1..)
        .map(|(size, writer)| Value::new(writer, *size))
        .collect();
    let pairs: Vec<_> = values.iter().map(|it| (it.writer, it.bytes())).collect();
    let () = redis.mset(&pairs).await.unwrap();
    let keys: Vec<u32> = values.iter().map(|it| it.writer).collect();
    let got: Vec<Vec<u8>> = redis.mget(&keys).await.unwrap();
    for (value, got) in values.iter().zip(&got) {
        assert!(*got == value.bytes(), "{value:?}");
    }

    let large = &values[0];
    let length: u64 = redis.append(large.writer, "tail").await.unwrap();
    assert_eq!(length, large.size + 4);
    let length: u64 = redis
        .setrange(large.writer, 2 * MIB as isize, "middle")
        .await
        .unwrap();
    assert_eq!(length, large.size + 4);
    let mut expected = large.bytes();
    expected.extend_from_slice(b"tail");
    expected[2 * MIB as usize..][..6].copy_from_slice(b"middle");
    let () = redis.rename(large.writer, "renamed").await.unwrap();
    assert!(redis.get::<_, Vec<u8>>("renamed").await.unwrap() == expected);
    let bits: u64 = cmd("BITCOUNT")
        .arg("renamed")
        .query_async(&mut redis)
        .await
        .unwrap();
    let ones = |byte: &u8| u64::from(byte.count_ones());
    assert_eq!(bits, expected.iter().map(ones).sum::<u64>());
    let taken: Vec<u8> = redis.get_del("renamed").await.unwrap();
    assert!(taken == expected);
    assert!(!redis.exists::<_, bool>("renamed").await.unwrap());
}

async fn scanned(redis: &mut MultiplexedConnection) -> BTreeSet<String> {
    let (mut cursor, mut found) = (0, BTreeSet::new());
    loop {
        let mut scan = cmd("SCAN");
        scan.arg(cursor)
            .arg("MATCH")
            .arg("stays:*")
            .arg("COUNT")
            .arg(7);
        let (next, keys): (u64, Vec<String>) = scan.query_async(redis).await.unwrap();
        found.extend(keys);
        if next == 0 {
            return found;
        }
        cursor = next;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn scan_returns_every_stable_key() {
    let cluster = Cluster::start(|up| up.nodes(4).code(2, 1)).await;
    let mut redis = cluster.redis().await;
    let stay: BTreeSet<String> = (0..300).map(|number| format!("stays:{number}")).collect();
    for key in &stay {
        let () = redis.set(key, "value").await.unwrap();
    }
    let (mut writer, keys) = (cluster.redis().await, stay.clone());
    let changing = tokio::spawn(async move {
        for round in 0..5 {
            for (number, key) in keys.iter().enumerate() {
                let () = writer.set(format!("goes:{number}"), round).await.unwrap();
                let () = writer.set(key, round).await.unwrap();
                let () = writer.del(format!("goes:{}", number / 2)).await.unwrap();
            }
        }
    });
    while !changing.is_finished() {
        assert_eq!(scanned(&mut redis).await, stay);
    }
    changing.await.unwrap();
}

#[tokio::test]
async fn touch_protects_from_eviction_but_exists_does_not() {
    let cluster = Cluster::start(|up| up.nodes(4).code(2, 1)).await;
    let mut client = cluster.raw().await;
    for key in ["touched", "seen"] {
        client.set(key, &Value::new(1, 10_000)).await;
    }
    for (command, reply) in [
        ("TOUCH touched", ":1"),
        ("EXISTS seen", ":1"),
        ("TTL seen", ":-1"),
        ("TYPE seen", "+string"),
        ("CONFIG SET maxmemory 15000", "+OK"),
    ] {
        assert_eq!(client.ask(command).await, reply);
    }
    until("one key is evicted", async || {
        (client.ask("DBSIZE").await == ":1").then_some(())
    })
    .await;
    assert_eq!(client.ask("EXISTS touched").await, ":1");
}
