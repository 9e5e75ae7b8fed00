//! Tests writes to a full pool to which the operator may still add nodes.

use infinicache_wire::cache_report::MAX_NODES_ANNOTATION;
use redis::AsyncCommands;
use serde_json::json;
use tokio::task::JoinHandle;

use super::platform::Platform;
use crate::cluster::{dbsize, until};

/// The number of 1 MiB values to write: too many for three nodes, but not for five.
const VALUES: u64 = 80;

/// Starts three nodes out of a maximum of five, and a client that overfills them.
async fn overfill(scale_up_wait: &str) -> (Platform, JoinHandle<()>) {
    let entries = [
        ("INFINICACHE_MIN_NODES", "0"),
        ("INFINICACHE_SCALE_UP_WAIT", scale_up_wait),
    ];
    let mut platform = Platform::without_proxy(3).await;
    platform.configure(&entries);
    // Before the proxy starts, so that it knows the limit from its first write.
    platform
        .api
        .change(&platform.service("infinicache-node-0"), |service| {
            service["metadata"]["annotations"] = json!({ MAX_NODES_ANNOTATION: "5" });
        });
    platform.start_proxy().await;
    let mut redis = platform.redis().await;
    let writing = tokio::spawn(async move {
        let value = vec![7u8; 1 << 20];
        for key in 0..VALUES {
            let () = redis.set(key, &value).await.unwrap();
        }
    });
    until("a write waits", async || {
        let metrics = platform.metrics().await;
        (metrics.total("infinicache_proxy_scale_up_waits_total") > 0.0).then_some(())
    })
    .await;
    (platform, writing)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn write_waits_for_requested_nodes() {
    let (platform, writing) = overfill("50s").await;
    until("the proxy asks for five nodes", async || {
        (platform.report().await.wanted_nodes >= Some(5)).then_some(())
    })
    .await;
    for node in ["infinicache-node-3", "infinicache-node-4"] {
        platform.serve(platform.service(node)).await;
    }
    writing.await.unwrap();
    assert_eq!(dbsize(&mut platform.redis().await).await, VALUES);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn writes_evict_if_no_node_is_added() {
    let (platform, writing) = overfill("50ms").await;
    writing.await.unwrap();
    assert!(dbsize(&mut platform.redis().await).await < VALUES);
    assert!(platform.report().await.last_eviction_seconds.is_some());
}
