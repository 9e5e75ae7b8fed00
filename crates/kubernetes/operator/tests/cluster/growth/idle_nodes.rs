//! Checks that the nodes of an empty cache do not wait for an outage.

use infinicache_operator::kinds::Kind;
use serde_json::{Value, json};

use crate::{
    growth::{pod_of, serving},
    plain_pods::{idle_for, plain},
    world::World,
};

const DEPLOYMENT: &str = "of-knative";

/// Adds the Deployment through which Knative runs the pod of a node, and returns the revision's name.
fn add_deployment(world: &World, node: &str) -> String {
    let template = json!({
        "metadata": { "labels": { "app": DEPLOYMENT } },
        "spec": { "containers": [{ "name": "node", "image": "node:1" }] },
    });
    let selector = json!({ "matchLabels": { "app": DEPLOYMENT } });
    let spec = json!({ "replicas": 1, "selector": selector, "template": template });
    let deployment = json!({ "metadata": {}, "spec": spec });
    world.add_in(Some("acme"), Kind::DEPLOYMENT, DEPLOYMENT, deployment);
    let pod = pod_of(world, node);
    world.edit(Kind::POD, &pod, |pod| {
        let name = format!("{DEPLOYMENT}-5d4f");
        let owner =
            json!({ "apiVersion": "apps/v1", "kind": "ReplicaSet", "name": name, "uid": "1" });
        let metadata = &mut pod["metadata"];
        metadata["labels"]["pod-template-hash"] = json!("5d4f");
        metadata["ownerReferences"]
            .as_array_mut()
            .unwrap()
            .push(owner);
    });
    // The model names each pod after its revision.
    pod
}

async fn replicas_after_reconcile(world: &World) -> Value {
    world.reconcile("media").await.unwrap();
    world.object(Kind::DEPLOYMENT, DEPLOYMENT).unwrap()["spec"]["replicas"].take()
}

#[tokio::test(start_paused = true)]
async fn knative_retains_pods_only_for_data() {
    let spec = json!({ "code": { "data": 2, "parity": 1 }, "nodes": { "max": 3 } });
    let world = serving(spec, 3).await;
    let revision = add_deployment(&world, "media-node-0");
    let set_active = |status: &str| {
        world.edit(Kind::REVISION, &revision, |revision| {
            revision["status"]["conditions"] = json!([{ "type": "Active", "status": status }]);
        });
    };
    set_active("True");
    assert_eq!(replicas_after_reconcile(&world).await, 1, "it was woken");

    set_active("False");
    world.pools().of("media").is_loading = true;
    assert_eq!(replicas_after_reconcile(&world).await, 1, "no leader");
    world.pools().of("media").is_loading = false;
    world.fill("media", 100);
    world.pools().of("media").held.remove("media-node-0");
    assert_eq!(
        replicas_after_reconcile(&world).await,
        1,
        "others hold data"
    );

    world.pools().of("media").held.clear();
    assert_eq!(replicas_after_reconcile(&world).await, 0);
}

#[tokio::test(start_paused = true)]
async fn plain_pods_of_an_empty_cache_stop_after_the_window() {
    let world = serving(plain(json!({})), 3).await;
    for (seconds, running) in [(59, 3), (60, 0)] {
        idle_for(&world, seconds).await;
        assert_eq!(world.pods("node").len(), running);
    }
}
