//! Tests wakes that are held open. A node keeps its chunks when its session ends.

use std::time::{Duration, Instant};

use tokio::time;

use crate::{
    cluster::{Cluster, Node, until},
    stored::holders,
    values::Value,
};

/// How long to read values while sessions end and restart.
const READING: Duration = Duration::from_secs(8);

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn session_renewal_is_invisible_to_clients() {
    let cluster = Cluster::start(|up| {
        up.env("INFINICACHE_HOLD_WAKES", true)
            .env("INFINICACHE_BILLING_CYCLE", "200ms")
            .env("INFINICACHE_SESSION_GUARD", "20ms")
            .env("INFINICACHE_SESSION_EXTENSION", "300ms")
            .env("INFINICACHE_SESSION_MAXIMUM", "1s")
            // Shorter than `READING`, so nodes that no read reaches must be kept awake.
            .idle_window("6s")
    })
    .await;
    let client = cluster.client().await;
    let values = [1, 5_000, 3_000_000].map(|size| Value::new(size, size.into()));
    for (number, value) in values.iter().enumerate() {
        let key = format!("key-{number}");
        client.put(&key, value.bytes()).await.unwrap();
    }
    // A slow wake can leave an extra node awake, which holds nothing and is stopped.
    let before = holders(&cluster, "key-2").await;

    let began = Instant::now();
    while began.elapsed() < READING {
        for (number, value) in values.iter().enumerate() {
            value.assert_is(&client.get(&format!("key-{number}")).await.unwrap());
        }
        // Long enough for every session to end.
        time::sleep(Duration::from_millis(400)).await;
    }

    let metrics = cluster.metrics().await;
    let ended = metrics.of(
        "infinicache_proxy_node_byes_total",
        "reason",
        "session_over",
    );
    assert!(ended >= before.len() as f64, "{ended} sessions ended");
    assert_eq!(metrics.total("infinicache_proxy_objects_lost_total"), 0.0);
    // The nodes were never restarted, so they still hold their chunks.
    for node in before {
        assert_eq!(cluster.node(&node.name).await.pids, node.pids);
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn held_wake_keeps_the_node_running() {
    let cluster = Cluster::start(|up| {
        up.env("INFINICACHE_HOLD_WAKES", true)
            .env("INFINICACHE_BILLING_CYCLE", "3s")
            .env("INFINICACHE_SESSION_MAXIMUM", "3s")
            .idle_window("300ms")
    })
    .await;
    let client = cluster.client().await;
    let began = Instant::now();
    client
        .put("key", Value::new(1, 5_000).bytes())
        .await
        .unwrap();
    let awake = cluster.awake().await;
    assert!(client.delete("key").await.unwrap());

    // The sessions began after `began` and last 3 s, which is ten idle windows.
    until("the first node is stopped", async || {
        let nodes = cluster.nodes().await;
        let is_running = |before: &Node| nodes.iter().any(|now| now.pids == before.pids);
        (!awake.iter().all(is_running)).then_some(())
    })
    .await;
    let elapsed = began.elapsed();
    assert!(
        elapsed >= Duration::from_secs(2),
        "stopped after {elapsed:?}"
    );
    until("all nodes stop after their sessions end", async || {
        let nodes = cluster.nodes().await;
        nodes.iter().all(|node| node.pids.is_empty()).then_some(())
    })
    .await;
}
