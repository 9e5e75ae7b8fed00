//! Tests nodes that stay connected but do not respond.

use redis::AsyncCommands;

use crate::{
    cluster::{Cluster, Node, until},
    random::Random,
    stored::Stored,
    values::Value,
};

/// Freezes a node, reads and writes, and thaws it. With `until_lost`, the node stays frozen until
/// the proxy declares it lost.
async fn freeze(cluster: &Cluster, stored: &mut Stored, until_lost: bool) {
    let lost = async || {
        let metrics = cluster.metrics().await;
        metrics.total("infinicache_proxy_nodes_lost_total")
    };
    let before = lost().await;
    let node = Random::new("frozen")
        .choose(1, &cluster.active_nodes().await)
        .remove(0);
    node.freeze();
    stored.assert_all().await;
    for number in 0..3 {
        stored.add(Value::new(1000 + number, 1_500_000)).await;
        stored.add(Value::new(2000 + number, 5_000)).await;
    }
    if until_lost {
        until("the frozen node is declared lost", async || {
            (lost().await > before).then_some(())
        })
        .await;
    }
    stored.assert_all().await;
    node.thaw();
    stored.assert_all().await;
    cluster.until_fully_redundant(stored.keys()).await;
    stored.assert_all().await;
    let metrics = cluster.metrics().await;
    assert_eq!(metrics.total("infinicache_proxy_objects_lost_total"), 0.0);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn briefly_frozen_node_fails_no_request() {
    let cluster = Cluster::start(|up| up).await;
    let mut stored = Stored::new(&cluster, 2).await;
    freeze(&cluster, &mut stored, false).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn lost_node_rejoins_safely_after_a_freeze() {
    let cluster = Cluster::start(|up| up.lost_after("3s")).await;
    let mut stored = Stored::new(&cluster, 2).await;
    freeze(&cluster, &mut stored, true).await;
    // Its leftover chunks of deleted and overwritten values must not be trusted.
    until("all nodes are active again", async || {
        let metrics = cluster.metrics().await;
        let active = metrics.of("infinicache_proxy_nodes", "state", "active");
        (active == cluster.awake().await.len() as f64).then_some(())
    })
    .await;
    stored.assert_all().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn indispensable_frozen_nodes_are_not_declared_lost() {
    // The timeout lets the proxy see all frozen nodes as unresponsive before it drops any.
    // Slow wakes in a larger pool could leave a member with so little data that it is expendable.
    let cluster = Cluster::start(|up| up.nodes(12).lost_after("4s")).await;
    let mut stored = Stored::new(&cluster, 3).await;
    let awake = cluster.awake().await;
    for count in [5, awake.len()] {
        let suspected = async || {
            let metrics = cluster.metrics().await;
            metrics.total("infinicache_proxy_nodes_suspected_total")
        };
        let before = suspected().await;
        let frozen = Random::new("silent").choose(count, &awake);
        frozen.iter().for_each(Node::freeze);
        until("all frozen nodes were suspected twice", async || {
            (suspected().await >= before + 2.0 * count as f64).then_some(())
        })
        .await;
        frozen.iter().for_each(Node::thaw);
        cluster.until_fully_redundant(stored.keys()).await;
        stored.assert_all().await;
    }
    let metrics = cluster.metrics().await;
    assert_eq!(metrics.total("infinicache_proxy_objects_lost_total"), 0.0);
    assert_eq!(metrics.total("infinicache_proxy_nodes_lost_total"), 0.0);
    assert_eq!(metrics.total("infinicache_proxy_unsafe_view_changes"), 0.0);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn full_pool_accepts_writes_with_lost_nodes_frozen() {
    let cluster = Cluster::start(|up| up.memory("2MiB").lost_after("3s")).await;
    let mut redis = cluster.redis().await;
    let mut fill = async |keys: std::ops::Range<u32>| {
        for key in keys {
            let value = Value::new(key, 3_000_000);
            let () = redis.set(key, value.bytes()).await.unwrap();
            value.assert_is(&redis.get::<_, Vec<u8>>(key).await.unwrap());
        }
    };
    // More than the pool holds, so every later write must evict.
    fill(0..12).await;
    let nodes = Random::new("full").choose(2, &cluster.active_nodes().await);
    nodes.iter().for_each(Node::freeze);
    until("frozen nodes are declared lost", async || {
        let metrics = cluster.metrics().await;
        let lost = metrics.total("infinicache_proxy_nodes_lost_total");
        (lost >= 2.0).then_some(())
    })
    .await;
    // The proxy now considers these nodes empty, so placement would prefer them to the full ones.
    fill(12..24).await;
}
