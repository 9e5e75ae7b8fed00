//! Checks the lifecycle of nodes that run without Knative.

use infinicache_operator::kinds::Kind;
use serde_json::{Value, json};

use crate::{growth::serving, world::World};

/// Returns the spec of a small cache with plain pods, merged with `more`.
pub(crate) fn plain(more: Value) -> Value {
    let nodes = json!({ "runtime": "Pods", "max": 6 });
    let mut spec = json!({ "code": { "data": 2, "parity": 1 }, "nodes": nodes });
    json_patch::merge(&mut spec, &more);
    spec
}

pub(crate) async fn apply(world: &World, more: Value) {
    world.write("media", plain(more));
    world.settle("media").await;
}

pub(crate) async fn idle_for(world: &World, seconds: u64) {
    world.pools().of("media").idle = seconds;
    world.settle("media").await;
}

pub(crate) async fn plain_pods_grow_update_shrink_and_stop(world: World) {
    for wanted in [2, 4] {
        world.report("media", json!({ "wanted_nodes": wanted, "epoch": 1 }));
        apply(&world, json!({})).await;
        assert_eq!(world.pods("node").len(), wanted);
    }
    assert_eq!(world.names(Kind::NODE), [""; 0]);
    world.fill("media", 100);
    apply(&world, json!({ "nodes": { "max": 3 } })).await;
    assert_eq!(world.nodes().len(), 3);
    assert_eq!(world.pools().of("media").held.values().sum::<u64>(), 400);
    let before = world.pods("node");
    apply(&world, json!({ "nodes": { "max": 3, "cpu": "1" } })).await;
    assert!(world.pods("node").iter().all(|it| !before.contains(it)));

    world.pools().of("media").held.remove("media-node-1");
    for (seconds, running) in [(659, 3), (660, 2)] {
        idle_for(&world, seconds).await;
        assert_eq!(world.pods("node").len(), running);
    }
    assert_eq!(world.nodes().len(), 3);
    for aspect in ["Reconciling", "Stalled"] {
        assert_eq!(world.condition("media", aspect), None);
    }
}

#[tokio::test(start_paused = true)]
async fn knative_missing_names_the_field_that_fixes_it() {
    let world = World::new();
    world
        .api
        .state()
        .store
        .missing
        .insert(Kind::NODE.group.into());
    apply(&world, json!({ "nodes": { "runtime": null } })).await;
    let [_, reason, message] = world.condition("media", "Stalled").unwrap();
    assert_eq!(reason, "KnativeMissing");
    assert!(message.contains("spec.nodes.runtime"), "{message}");
    // The old proxies would keep new ones from leading, so they must not wait for those.
    let old = world.pods("proxy");
    apply(&world, json!({ "images": { "proxy": "missing:1" } })).await;
    assert!(world.pods("proxy").iter().all(|it| !old.contains(it)));
    apply(&world, json!({})).await;
    assert_eq!(world.condition("media", "Stalled"), None);
    assert_eq!(world.condition("media", "Ready").unwrap()[1], "Serving");
}

#[tokio::test(start_paused = true)]
async fn nodes_keep_running_for_min_and_without_a_leader() {
    let world = serving(plain(json!({ "nodes": { "min": 1 } })), 3).await;
    for (is_loading, running) in [(true, 3), (false, 1)] {
        world.pools().of("media").is_loading = is_loading;
        idle_for(&world, 3600).await;
        assert_eq!(world.pods("node").len(), running);
    }
    apply(&world, json!({ "nodes": { "min": 2 } })).await;
    assert_eq!(world.pods("node").len(), 2);
}

#[tokio::test(start_paused = true)]
async fn waking_node_is_neither_an_update_nor_a_failure() {
    let world = serving(plain(json!({})), 3).await;
    idle_for(&world, 3600).await;
    world.fill("media", 1);
    for _ in 0..3 {
        assert_eq!(world.reconcile("media").await.unwrap().steps, 0);
        assert_eq!(world.condition("media", "Reconciling"), None);
        world.act();
    }
    assert_eq!(world.pods("node").len(), 3);
}

#[tokio::test(start_paused = true)]
async fn failed_update_stops_after_one_batch() {
    let world = serving(plain(json!({})), 4).await;
    world.fill("media", 1);
    let before = world.pods("node");
    apply(&world, json!({ "images": { "node": "missing:1" } })).await;
    assert_eq!(world.condition("media", "Stalled").unwrap()[1], "ImagePull");
    assert_eq!(world.pods("node").len(), 5);
    apply(&world, json!({})).await;
    assert_eq!(world.pods("node"), before);
}

#[tokio::test(start_paused = true)]
async fn old_cache_grows_with_pods_of_its_version() {
    let mut world = serving(plain(json!({})), 2).await;
    world.context.settings.version = "2.0".into();
    world.context.settings.node_image = "node:2.0".into();
    world.report("media", json!({ "wanted_nodes": 3 }));
    world.settle("media").await;
    let template = world.template(Kind::DEPLOYMENT, "media-node-2");
    assert_eq!(template["spec"]["containers"][0]["image"], "node:1.0");
    assert_eq!(
        template["metadata"]["labels"]["infinicache.io/node"],
        "media-node-2"
    );
}

#[tokio::test(start_paused = true)]
async fn proxies_may_scale_only_their_nodes() {
    let world = serving(plain(json!({ "nodes": { "max": 3 } })), 3).await;
    let rules = world.object(Kind::ROLE, "media-leader").unwrap()["rules"].take();
    assert_eq!(rules[3]["resources"], json!(["deployments/scale"]));
    assert_eq!(rules[3]["resourceNames"], json!(world.nodes()));
}
