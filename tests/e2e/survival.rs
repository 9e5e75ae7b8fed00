//! Tests the cache while nodes are killed.

use crate::{
    cluster::{Cluster, Node, until},
    random::Random,
    stored::Stored,
    values::Value,
};

/// Waits until the proxy has counted `lost` lost nodes and all values are fully redundant.
async fn until_recovered(cluster: &Cluster, stored: &Stored, lost: f64) {
    until("the proxy counts the lost nodes", async || {
        let metrics = cluster.metrics().await;
        let seen = metrics.total("infinicache_proxy_nodes_lost_total");
        (seen >= lost).then_some(())
    })
    .await;
    cluster.until_fully_redundant(stored.keys()).await;
}

/// Kills `nodes` as if at the same instant: no repair or read can use one after another has died.
fn kill_together(nodes: &[Node]) {
    nodes.iter().for_each(Node::freeze);
    nodes.iter().for_each(Node::kill);
}

/// Asserts that `expected` objects are counted as lost. The counter lags behind their removal.
async fn assert_lost(cluster: &Cluster, expected: usize) {
    let lost = until("the lost objects are counted", async || {
        let metrics = cluster.metrics().await;
        let lost = metrics.total("infinicache_proxy_objects_lost_total") as usize;
        (lost >= expected).then_some(lost)
    })
    .await;
    assert_eq!(lost, expected);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn values_survive_two_node_failures_twice() {
    let cluster = Cluster::start(|up| up).await;
    let mut stored = Stored::new(&cluster, 3).await;
    let mut random = Random::new("survival");
    let first: Vec<Node> = random.choose(2, &cluster.awake().await);

    let reading = stored.keep_reading();
    first.iter().for_each(Node::kill);
    stored.assert_all().await;
    // Writes still succeed.
    for number in 0..4 {
        let value = Value::new(1000 + number, 1_500_000);
        stored.add(value).await;
    }
    cluster.until_woken_again(&first).await;
    until_recovered(&cluster, &stored, 2.0).await;
    reading.stop().await;
    stored.assert_all().await;

    let others = cluster.awake().await.into_iter();
    let is_other = |node: &Node| first.iter().all(|killed| killed.name != node.name);
    let others: Vec<Node> = others.filter(is_other).collect();
    let second = random.choose(2, &others);
    let reading = stored.keep_reading();
    second.iter().for_each(Node::kill);
    stored.assert_all().await;
    cluster.until_woken_again(&second).await;
    until_recovered(&cluster, &stored, 4.0).await;
    reading.stop().await;
    stored.assert_all().await;

    let metrics = cluster.metrics().await;
    assert_eq!(metrics.total("infinicache_proxy_objects_lost_total"), 0.0);
    assert!(metrics.total("infinicache_proxy_repaired_chunks_total") > 0.0);
    let aborted = metrics.of(
        "infinicache_proxy_connections_closed_total",
        "reason",
        "aborted_reply",
    );
    assert_eq!(aborted, 0.0);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn three_failures_lose_only_values_on_all_three() {
    let cluster = Cluster::start(|up| up).await;
    let mut stored = Stored::new(&cluster, 6).await;
    let proxies = cluster.proxies().await;
    let victims = Random::new("three").choose(3, &cluster.awake().await);
    let mut doomed = Vec::new();
    for key in stored.keys() {
        let stat = proxies.stat(key).await.unwrap();
        let held = |node: &Node| {
            stat.chunks
                .iter()
                .any(|chunk| chunk.node.as_ref() == Some(&node.name))
        };
        if victims.iter().all(held) {
            doomed.push(key.to_owned());
        }
    }

    kill_together(&victims);
    // Meanwhile every read must return the correct value or a miss.
    stored.missing().await;
    cluster.until_woken_again(&victims).await;
    until_recovered(&cluster, &stored, 3.0).await;
    assert_eq!(stored.missing().await, doomed);
    assert_lost(&cluster, doomed.len()).await;
    assert!(!doomed.is_empty() && doomed.len() < stored.keys().count());
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn cache_recovers_after_all_nodes_are_killed() {
    let cluster = Cluster::start(|up| up.nodes(6).code(4, 2)).await;
    let mut stored = Stored::new(&cluster, 1).await;
    let nodes = cluster.awake().await;
    kill_together(&nodes);
    cluster.until_woken_again(&nodes).await;
    until_recovered(&cluster, &stored, nodes.len() as f64).await;
    assert_eq!(stored.missing().await.len(), stored.keys().count());
    assert_lost(&cluster, stored.keys().count()).await;
    Stored::new(&cluster, 1).await.assert_all().await;
}
