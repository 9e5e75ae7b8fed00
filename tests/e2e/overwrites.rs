//! An overwrite reuses the nodes of the previous value and leaves none of its chunks behind.

use redis::AsyncCommands;

use crate::{
    cluster::{Cluster, until},
    values::Value,
};

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn overwrites_stay_in_place_and_leave_no_chunks() {
    let cluster = Cluster::start(|up| up.nodes(6).code(4, 2)).await;
    let (mut raw, proxies) = (cluster.raw().await, cluster.proxies().await);
    let sizes = [3_000_000, 100_000, 1_000];
    for size in sizes {
        let (key, mut places) = (size.to_string(), Vec::new());
        for writer in 1..=20 {
            // An overwrite avoids a node that was recently slow.
            until("no node is slow", async || {
                let pool = cluster.pool().await;
                pool.nodes.iter().all(|node| !node.slow).then_some(())
            })
            .await;
            raw.set(&key, &Value::new(writer, size)).await;
            let chunks = proxies.stat(&key).await.unwrap().chunks;
            places.push(chunks.into_iter().map(|it| it.node).collect::<Vec<_>>());
        }
        // A node can still become slow during a write, and some overwrites move on purpose.
        places.dedup();
        assert!(places.len() < 10, "{size} bytes: {places:?}");
    }
    cluster.restart_proxy().await;
    let (mut redis, proxies, mut listed) = (cluster.redis().await, cluster.proxies().await, 0);
    for size in sizes {
        let bytes: Vec<u8> = redis.get(size).await.unwrap();
        Value::new(20, size).assert_is(&bytes);
        listed += proxies.stat(&size.to_string()).await.unwrap().chunks.len();
    }
    until("nodes hold nothing else", async || {
        let metrics = cluster.metrics().await;
        let held =
            ["chunks", "dead_bytes"].map(|it| metrics.total(&format!("infinicache_node_{it}")));
        (held == [listed as f64, 0.0]).then_some(())
    })
    .await;
}
