//! Tests `FLUSHALL ASYNC` and `FLUSHDB ASYNC`.

use redis::aio::MultiplexedConnection;

use crate::{
    cluster::{Cluster, Node, dbsize, until},
    resp::query,
    scratch::Scratch,
};

async fn fill(redis: &mut MultiplexedConnection, count: usize) {
    for first in (0..count).step_by(500) {
        let pairs: Vec<_> = (first..count.min(first + 500))
            .map(|key| (key, "v"))
            .collect();
        let () = query(redis, "MSET", pairs).await;
    }
}

async fn proxy_metric(cluster: &Cluster, name: &str) -> f64 {
    cluster
        .metrics()
        .await
        .total(&format!("infinicache_proxy_{name}"))
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn async_flush_returns_early_and_survives_a_restart() {
    let cluster = Cluster::start(|up| up.nodes(4).code(2, 1)).await;
    let mut redis = cluster.redis().await;
    fill(&mut redis, 10_000).await;
    let mut watcher = cluster.raw().await;
    watcher.prepare("WATCH 7").await;
    // In a transaction, so that the background deletes have no time to finish.
    let mut flush = redis::pipe();
    flush.atomic().cmd("FLUSHALL").arg("ASYNC").ignore();
    flush.cmd("INFO").cmd("DBSIZE").get(7);
    flush.set(8, "new").ignore().keys("*");
    let (info, size, old, keys): (redis::InfoDict, u64, Option<String>, Vec<String>) =
        flush.query_async(&mut redis).await.unwrap();
    assert_eq!((size, old, keys), (0, None, vec!["8".into()]));
    assert!(!info.contains_key(&"db0"));
    assert!(
        info.get::<u64>("used_memory").unwrap() > 10_000,
        "the reply waited for the deletes"
    );
    watcher.prepare("MULTI").await;
    assert_eq!(watcher.ask("EXEC").await, "*-1");

    cluster.restart_proxy().await;
    let mut redis = cluster.redis().await;
    assert_eq!(query::<Vec<String>>(&mut redis, "KEYS", "*").await, ["8"]);
    assert_eq!(query::<String>(&mut redis, "GET", 8).await, "new");
    until("the nodes hold only the new value", async || {
        let chunks = cluster.total_of_nodes("chunks").await;
        (chunks == 2.0).then_some(())
    })
    .await;
    assert_eq!(dbsize(&mut redis).await, 1);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn async_flush_affects_only_its_database_and_tenant() {
    let cluster = Cluster::start(|up| up.nodes(4).code(2, 1)).await;
    let (mut admin, mut tenant) = (cluster.redis().await, cluster.redis().await);
    let rules = ["on", ">secret", "~*", "+@all", "prefix=acme:"];
    let () = query(&mut admin, "ACL", ("SETUSER", "acme", &rules)).await;
    let () = query(&mut tenant, "AUTH", ("acme", "secret")).await;
    for database in [1, 0] {
        for redis in [&mut admin, &mut tenant] {
            let () = query(redis, "SELECT", database).await;
            fill(redis, 100).await;
        }
    }
    let () = query(&mut tenant, "FLUSHDB", "ASYNC").await;
    assert_eq!(
        (dbsize(&mut admin).await, dbsize(&mut tenant).await),
        (100, 0)
    );
    for redis in [&mut admin, &mut tenant] {
        let () = query(redis, "SELECT", 1).await;
    }
    assert_eq!(
        (dbsize(&mut admin).await, dbsize(&mut tenant).await),
        (200, 100)
    );
    let () = query(&mut admin, "FLUSHDB", "ASYNC").await;
    assert_eq!(
        (dbsize(&mut admin).await, dbsize(&mut tenant).await),
        (0, 0)
    );
    let () = query(&mut admin, "SELECT", 0).await;
    assert_eq!(
        query::<Vec<String>>(&mut admin, "KEYS", "*").await.len(),
        100
    );
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn flushed_values_do_not_return_from_the_store() {
    let store = Scratch::new("flush");
    let cluster = Cluster::start(|up| {
        let up = up
            .nodes(4)
            .code(2, 1)
            .env("INFINICACHE_STORE", store.0.display());
        up.env("INFINICACHE_BACKUP_AFTER", "0s")
    })
    .await;
    let mut redis = cluster.redis().await;
    fill(&mut redis, 100).await;
    until("all are backed up", async || {
        (proxy_metric(&cluster, "objects_backed_up").await == 100.0).then_some(())
    })
    .await;
    let nodes = cluster.awake().await;
    let () = query(&mut redis, "FLUSHALL", "ASYNC").await;
    nodes.iter().for_each(Node::kill);
    cluster.restart_proxy().await;
    assert_eq!(dbsize(&mut cluster.redis().await).await, 0);
}
