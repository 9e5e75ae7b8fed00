//! When two caches use one backing store, the older one exits.

use crate::{
    cluster::{Cluster, Options, until},
    scratch::Scratch,
};

/// The exit status of `up` when another cache has taken over its store.
const STORE_TAKEN: i32 = 7;

fn on(store: &Scratch, up: Options) -> Options {
    let up = up.nodes(3).code(2, 1);
    up.env("INFINICACHE_STORE", store.0.display())
        .env("INFINICACHE_BACKUP_AFTER", "0s")
}

async fn assert_replaced(mut first: Cluster, store: &Scratch, proxies: usize) -> Cluster {
    let second = Cluster::start(|up| on(store, up).proxies(proxies)).await;
    assert_eq!(first.exit_status().await, Some(STORE_TAKEN));
    let message = first.logged().lines().last().unwrap().to_owned();
    assert!(message.contains(store.0.to_str().unwrap()), "{message}");
    assert_eq!(second.raw().await.ask("SET second 2").await, "+OK");
    second
}

#[tokio::test]
async fn running_cache_yields_its_store_and_values() {
    for proxies in [1, 3] {
        let store = Scratch::new(&format!("second-cache-{proxies}"));
        let first = Cluster::start(|up| on(&store, up).proxies(proxies)).await;
        assert_eq!(first.raw().await.ask("SET first 1").await, "+OK");
        until("the value is backed up", async || {
            let metrics = first.leader().await.metrics().await;
            (metrics.total("infinicache_proxy_objects_backed_up") == 1.0).then_some(())
        })
        .await;
        let second = assert_replaced(first, &store, proxies).await;
        assert_eq!(second.raw().await.ask("EXISTS first").await, ":1");
        assert_eq!(second.proxy_restarts().await, 0);
    }
}

#[tokio::test]
async fn hibernating_cache_exits_without_waking() {
    let store = Scratch::new("second-cache-asleep");
    let first = Cluster::start(|up| on(&store, up).hibernate_after("1s")).await;
    first.until_asleep().await;
    assert_replaced(first, &store, 1).await;
}
