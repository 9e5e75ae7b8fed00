//! Checks that no state stalls a cache permanently, and that a corrected spec takes effect.

use std::time::Duration;

use infinicache_operator::kinds::Kind;
use serde_json::{Value, json};
use tokio::time;

use crate::{
    api::{faults::Fault, request::Right},
    growth::{GIB, node_count, pod_of, serving},
    world::{World, key},
};

const LONG_AGO: &str = "2020-01-01T00:00:00Z";

fn nodes(min: i32, memory: &str) -> Value {
    json!({ "nodes": { "min": min, "memory": memory } })
}

/// Returns how many nodes have this memory in their template.
fn count_with(world: &World, memory: &str) -> usize {
    let has_it = |name: &String| {
        let node = world.object(Kind::NODE, name).unwrap();
        node["spec"]["template"]["spec"]["containers"][0]["resources"]["limits"]["memory"] == memory
    };
    world.names(Kind::NODE).into_iter().filter(has_it).count()
}

/// Returns a cluster with `memory` bytes, in which the cache `media` has unschedulable pods.
async fn cramped(memory: u64, spec: Value, is_loading: bool) -> World {
    let world = World::new();
    world.api.state().store.memory = Some(memory);
    world.report("media", json!({ "wanted_nodes": 3 }));
    world.pools().of("media").is_loading = is_loading;
    world.write("media", spec);
    world.run("media", 4, 1).await;
    let [_, reason, _] = world.condition("media", "Stalled").unwrap();
    assert_eq!(reason, "Unschedulable");
    world
}

async fn assert_recovers(world: &World) {
    world.settle("media").await;
    assert_eq!(world.condition("media", "Ready").unwrap()[1], "Serving");
    for aspect in ["Stalled", "Reconciling"] {
        assert_eq!(world.condition("media", aspect), None);
    }
}

#[tokio::test(start_paused = true)]
async fn unused_cache_follows_fixed_spec_in_full_cluster() {
    let fewer = json!({
        "code": { "data": 1, "parity": 2 },
        "nodes": { "max": 3, "memory": "4Gi" },
    });
    for (corrected, memory, count) in [
        (nodes(8, "256Mi"), "256Mi", 8),
        (nodes(0, "4Gi"), "4Gi", 3),
        (fewer, "4Gi", 3),
    ] {
        let world = cramped(18 * GIB, nodes(8, "4Gi"), true).await;
        world.write("media", corrected);
        world.run("media", 6, 1).await;
        assert_eq!(
            (count_with(&world, memory), node_count(&world)),
            (count, count)
        );
        world.pools().of("media").is_loading = false;
        assert_recovers(&world).await;
    }
}

#[tokio::test(start_paused = true)]
async fn nodes_shrink_while_the_new_proxy_is_unschedulable() {
    let world = cramped(18 * GIB + GIB / 2, nodes(6, "4Gi"), false).await;
    world.fill("media", 1);
    world.write("media", nodes(6, "128Mi"));
    world.run("media", 20, 1).await;
    assert_eq!(count_with(&world, "128Mi"), 6);
    assert_eq!(world.condition("media", "Stalled"), None);
    assert_eq!(world.pools().lost(&world.api.state().store), [""; 0]);
}

#[tokio::test(start_paused = true)]
async fn empty_nodes_make_way_for_smaller_replacements() {
    let world = cramped(18 * GIB, nodes(6, "4Gi"), false).await;
    world.write("media", nodes(6, "1Gi"));
    assert_recovers(&world).await;
    assert_eq!(count_with(&world, "1Gi"), node_count(&world));
}

#[tokio::test(start_paused = true)]
async fn oversized_spec_stops_at_first_batch_until_fixed() {
    let world = serving(nodes(6, "1Gi"), 6).await;
    world.api.state().store.memory = Some(12 * GIB);
    let pods: Vec<_> = (0..6)
        .map(|number| pod_of(&world, &format!("media-node-{number}")))
        .collect();
    world.write("media", nodes(6, "64Gi"));
    world.run("media", 12, 100).await;
    assert!(pods.iter().all(|it| world.object(Kind::POD, it).is_some()));
    assert_eq!(count_with(&world, "64Gi"), 2);
    // The stuck first batch does not block its own correction.
    world.pools().of("media").is_loading = true;
    world.write("media", nodes(6, "512Mi"));
    world.reconcile("media").await.unwrap();
    assert_eq!(count_with(&world, "512Mi"), 2);
    world.pools().of("media").is_loading = false;
    assert_recovers(&world).await;
    assert_eq!(count_with(&world, "512Mi"), node_count(&world));
}

#[tokio::test(start_paused = true)]
async fn node_updates_wait_for_a_leader_for_a_limited_time() {
    let world = serving(json!({}), 3).await;
    world.fill("media", 1);
    world.pools().of("media").is_loading = true;
    world.write("media", nodes(0, "2Gi"));
    world.run("media", 5, 1).await;
    assert_eq!(count_with(&world, "2Gi"), 0);
    world.edit_cache("media", |cache| {
        cache["status"]["conditions"][0]["lastTransitionTime"] = json!(LONG_AGO);
    });
    world.reconcile("media").await.unwrap();
    assert_eq!(count_with(&world, "2Gi"), 2);
}

#[tokio::test(start_paused = true)]
async fn ended_pods_do_not_stall_an_upgrade() {
    let world = serving(json!({}), 6).await;
    let mut ended = Vec::new();
    for (number, phase) in ["Failed", "Succeeded", "Running"].into_iter().enumerate() {
        let name = pod_of(&world, &format!("media-node-{number}"));
        let mut pod = world.object(Kind::POD, &name).unwrap();
        pod["status"]["phase"] = json!(phase);
        if phase == "Running" {
            // No kubelet confirms the deletion of a pod whose host is dead.
            pod["metadata"]["deletionTimestamp"] = json!(LONG_AGO);
        }
        ended.push((key(Kind::POD, &format!("ended-{number}")), pod));
    }
    world.write("media", nodes(0, "2Gi"));
    for _ in 0..20 {
        for (key, pod) in ended.clone() {
            world.api.state().store.add(key, pod);
        }
        world.run("media", 1, 1).await;
    }
    assert_eq!(count_with(&world, "2Gi"), 6);
    assert_eq!(world.condition("media", "Reconciling"), None);
    assert_eq!(world.names(Kind::REVISION).len(), 6);
}

#[tokio::test(start_paused = true)]
async fn nodes_past_progress_deadline_start_once_they_fit() {
    let world = cramped(3 * GIB, nodes(3, "1Gi"), true).await;
    world.run("media", 10, 200).await;
    world.pass(700);
    world.act();
    world.api.state().store.memory = None;
    world.pools().of("media").is_loading = false;
    assert_recovers(&world).await;
    assert_eq!(world.status("media")["nodes"]["awake"], node_count(&world));
}

#[tokio::test(start_paused = true)]
async fn failed_revision_is_retried_with_backoff() {
    let world = World::new();
    world.write("media", json!({ "images": { "node": "missing:1" } }));
    world.run("media", 25, 100).await;
    let writes = world.api.state().writes.clone();
    let retries = writes
        .iter()
        .filter(|it| it.starts_with("delete revisions media-node-0-"));
    let retries = retries.count();
    assert!((3..=8).contains(&retries), "{retries}");
}

#[tokio::test(start_paused = true)]
async fn hanging_request_times_out_the_reconcile() {
    let world = serving(json!({}), 3).await;
    world.api.state().faults.set([Fault::None, Fault::Hung]);
    let outcome = time::timeout(Duration::from_secs(60), world.reconcile("media")).await;
    assert!(
        outcome
            .expect("reconcile should time out by itself")
            .is_err()
    );
}

#[tokio::test(start_paused = true)]
async fn status_is_written_when_a_step_hangs() {
    let world = serving(json!({}), 3).await;
    world.api.state().hung.insert(Right {
        group: Kind::NODE.group.into(),
        resource: Kind::NODE.plural.into(),
        verb: "create".into(),
    });
    world.report("media", json!({ "wanted_nodes": 6, "objects": 7 }));
    let outcome = time::timeout(Duration::from_secs(60), world.reconcile("media")).await;
    outcome
        .expect("reconcile should time out by itself")
        .unwrap();
    assert_eq!(world.status("media")["objects"], 7);
}

#[tokio::test(start_paused = true)]
async fn image_pull_failure_clears_after_spec_is_fixed() {
    let world = cramped(18 * GIB, nodes(6, "4Gi"), false).await;
    let mut pods = world.names(Kind::POD);
    pods.retain(|it| world.object(Kind::POD, it).unwrap()["status"]["phase"] == "Pending");
    assert!(!pods.is_empty());
    for pod in &pods {
        world.edit(Kind::POD, pod, |pod| {
            let state =
                json!({ "waiting": { "reason": "ImagePullBackOff", "message": "no image" } });
            pod["status"] = json!({
                "phase": "Pending",
                "podIP": "10.0.0.1",
                "containerStatuses": [{ "state": state }],
            });
        });
    }
    world.api.state().store.memory = None;
    world.write("media", nodes(6, "1Gi"));
    world.run("media", 20, 1).await;
    assert_eq!(world.condition("media", "Stalled"), None);
}
