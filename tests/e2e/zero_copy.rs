//! Tests that nodes and the hot cache send popular bytes by reference.

use crate::{cluster::Cluster, values::Value};

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn slow_reader_gets_its_version_while_that_memory_is_reused() {
    let cluster = Cluster::start(|up| up.nodes(3).code(2, 1)).await;
    let mut client = cluster.raw().await;
    let mut slow = cluster.raw().await;
    let value = Value::new(0, 500_000);
    client.set("key", &value).await;
    for _ in 0..8 {
        let length = client.begin_get("key").await.unwrap();
        assert_eq!(client.end_get(length, async || ()).await, value);
    }
    let length = slow.begin_get("key").await.unwrap();
    for number in 1..20 {
        let next = Value::new(number, 500_000);
        client.set("key", &next).await;
        for _ in 0..2 {
            let length = client.begin_get("key").await.unwrap();
            assert_eq!(client.end_get(length, async || ()).await, next);
        }
    }
    assert_eq!(slow.end_get(length, async || ()).await, value);
    let metrics = cluster.metrics().await;
    assert!(metrics.total("infinicache_zero_copy_bytes_total") > 1_000_000.0);
    assert!(
        cluster
            .sum_on_nodes("infinicache_zero_copy_bytes_total")
            .await
            > 5_000_000.0
    );
}
