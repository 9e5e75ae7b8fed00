//! Tests that the real garbage collector leaves a cache's objects alone until its writes are flushed.

use infinicache_operator::{Context, kinds::Kind, proxies::ClusterProxies, reconcile};
use kube::api::DeleteParams;
use serde_json::json;

use super::{
    installed::{cache, get, until},
    server::{Server, make, namespace},
};
use crate::world::{CACHE, World};

#[tokio::test]
#[ignore = "needs kube-apiserver, kube-controller-manager and etcd"]
async fn foreground_deletion_waits_for_the_finalizer() {
    let mut server = Server::start().await;
    let [admin, operator] = server.install().await;
    make(&admin, namespace("acme")).await;
    let spec = json!({
        "capacity": "2Gi",
        "code": { "survive": "Host" },
        "nodes": { "runtime": "Pods" },
        "buckets": [{ "name": "ckpt", "origin": "s3://mine", "writeBack": {} }],
    });
    make(&admin, cache("media", &spec)).await;
    // No proxy has an address, so none is queried.
    let context = Context::new(
        operator,
        ClusterProxies::default(),
        World::new().context.settings,
    );
    let node = async || get(&admin, Kind::DEPLOYMENT, "acme", "media-node-0").await;
    until("the cache has nodes", async || {
        reconcile(&context, "acme", "media").await.ok()?;
        node().await
    })
    .await;
    let collector = Kind::DEPLOYMENT.api(&server.client("controllers").await, "acme");
    let dry_run = DeleteParams::default().dry_run();
    until("the policy is active", async || {
        collector.delete("media-node-0", &dry_run).await.err()
    })
    .await;

    // This object keeps the deletion in the foreground until the collector has acted.
    let owners = node().await.unwrap()["metadata"]["ownerReferences"].take();
    let metadata = json!({ "name": "other", "namespace": "acme", "ownerReferences": owners });
    let mut other = json!({ "apiVersion": "v1", "kind": "ConfigMap", "metadata": metadata });
    other["metadata"]["ownerReferences"][0]["blockOwnerDeletion"] = json!(true);
    make(&admin, other).await;
    reconcile(&context, "acme", "media").await.unwrap();
    CACHE
        .api(&admin, "acme")
        .delete("media", &DeleteParams::foreground())
        .await
        .unwrap();
    until("only our finalizer is left", async || {
        let cache = get(&admin, CACHE, "acme", "media").await?;
        (cache["metadata"]["finalizers"].as_array()?.len() == 1).then_some(())
    })
    .await;
    for (kind, name) in [
        (Kind::DEPLOYMENT, "media-node-0"),
        (Kind::DEPLOYMENT, "media-proxy"),
        (Kind::LEASE, "media-proxy"),
        (Kind::SECRET, "media-pool"),
    ] {
        let object = get(&admin, kind, "acme", name).await.expect(name);
        assert!(object["metadata"]["deletionTimestamp"].is_null(), "{name}");
    }
    // No node runs, so the operator lets go.
    until("the nodes are deleted", async || {
        reconcile(&context, "acme", "media").await.ok()?;
        node().await.is_none().then_some(())
    })
    .await;
}
