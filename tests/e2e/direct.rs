//! Tests that the Rust client exchanges data directly with the nodes that it can reach.

use infinicache_client::{Client, ClientOptions};

use crate::{
    cluster::{Cluster, until},
    values::Value,
};

const MB: u64 = 1_000_000;

async fn relayed(cluster: &Cluster) -> f64 {
    let metrics = cluster.metrics().await;
    metrics.total("infinicache_proxy_relayed_bytes_total")
}

/// Writes and reads a value. Returns the number of bytes that the proxy relayed meanwhile.
async fn round(cluster: &Cluster, client: &Client, number: u32) -> f64 {
    let before = relayed(cluster).await;
    let value = Value::new(number, 3 * MB);
    client.put("key", value.bytes()).await.unwrap();
    value.assert_is(&client.get("key").await.unwrap());
    relayed(cluster).await - before
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn nothing_is_relayed_once_nodes_are_reached() {
    let cluster = Cluster::start(|up| up.nodes(12)).await;
    let client = cluster.client().await;
    let mut number = 0;
    until("no byte is relayed", async || {
        number += 1;
        (round(&cluster, &client, number).await == 0.0).then_some(())
    })
    .await;

    // The client also reaches a restarted node, and reconstructs the chunk that was lost.
    let victim = cluster.awake().await.remove(0);
    victim.kill();
    Value::new(number, 3 * MB).assert_is(&client.get("key").await.unwrap());
    until("no byte is relayed again", async || {
        number += 1;
        (round(&cluster, &client, number).await == 0.0).then_some(())
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn relay_is_used_when_direct_access_is_off() {
    let cluster = Cluster::start(|up| up.nodes(12)).await;
    let client = cluster
        .client_with(ClientOptions::default().direct(false))
        .await;
    for number in 1..4 {
        assert!(round(&cluster, &client, number).await >= 6.0 * MB as f64);
    }

    let cluster = Cluster::start(|up| up.nodes(12).env("INFINICACHE_DIRECT_PORT", "off")).await;
    let client = cluster.client().await;
    for number in 1..4 {
        assert!(round(&cluster, &client, number).await >= 6.0 * MB as f64);
    }
}
