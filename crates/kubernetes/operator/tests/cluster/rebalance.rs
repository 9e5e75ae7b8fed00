//! Checks that drains are not blocked, and that the spread over hosts is restored after them.

use infinicache_operator::{kinds::Kind, names::SET_LABEL};
use serde_json::json;

use crate::{growth::serving, plain_pods::plain, world::World};

/// Returns a cache whose six nodes lie 3/3/0.
async fn after_upgrade() -> World {
    let world = serving(plain(json!({ "nodes": { "max": 6 } })), 6).await;
    world.fill("media", 100);
    for host in ["a", "b", "c"] {
        world.add_host(host, json!({})).await;
    }
    world
        .add_host("cordoned", json!({ "unschedulable": true }))
        .await;
    world
        .add_host(
            "tainted",
            json!({ "taints": [{ "key": "gpu", "effect": "NoSchedule" }] }),
        )
        .await;
    for (pod, host) in world.pods("node").iter().zip("aaabbb".chars()) {
        world.edit(Kind::POD, pod, |pod| pod["spec"]["nodeName"] = json!(host));
    }
    world
}

/// Runs for ten minutes, in which the scheduler puts new pods on `host`. Returns their number.
async fn moves(world: &World, host: &str) -> usize {
    let mut total = 0;
    for _ in 0..20 {
        world.run("media", 1, 30).await;
        let mut pods = world.pods("node");
        pods.retain(|pod| world.object(Kind::POD, pod).unwrap()["spec"]["nodeName"].is_null());
        assert!(pods.len() <= 1);
        for pod in pods {
            world.edit(Kind::POD, &pod, |pod| pod["spec"]["nodeName"] = json!(host));
            total += 1;
        }
    }
    total
}

#[tokio::test(start_paused = true)]
async fn nodes_move_one_at_a_time_and_only_with_full_parity() {
    let world = after_upgrade().await;
    for (degraded, survivable, expected) in [(1, 1, 0), (0, 0, 0), (0, 1, 2), (0, 1, 0)] {
        world.report(
            "media",
            json!({ "degraded_objects": degraded, "losses_survivable": survivable }),
        );
        assert_eq!(moves(&world, "c").await, expected);
    }
}

#[tokio::test(start_paused = true)]
async fn moved_node_is_of_a_set_that_the_emptiest_host_may_take() {
    let spec = json!({ "code": { "survive": "Host" }, "nodes": { "max": 9 } });
    let world = serving(plain(spec), 9).await;
    world.fill("media", 100);
    for host in ["a", "b", "c"] {
        world.add_host(host, json!({})).await;
    }
    // The last node on `a` has both others of its set on `c`.
    let pods = world.pods("node");
    for (pod, host) in pods.iter().zip("babbaaacc".chars()) {
        world.edit(Kind::POD, pod, |pod| pod["spec"]["nodeName"] = json!(host));
    }
    assert_eq!(moves(&world, "c").await, 1);
    assert_eq!(world.status("media")["lastMove"]["node"], "media-node-5");
}

#[tokio::test(start_paused = true)]
async fn futile_move_is_repeated_only_for_other_hosts() {
    for host in ["a", "b"] {
        let world = after_upgrade().await;
        assert_eq!(moves(&world, host).await, 1);
        world.edit_cache("media", |cache| {
            cache["status"]["lastMove"]["at"] = json!("2020-01-01T00:00:00Z");
        });
        assert_eq!(moves(&world, host).await, 0);
        for (added, expected) in [("d", 1), ("e", 0)] {
            world.add_host(added, json!({})).await;
            assert_eq!(moves(&world, host).await, expected);
        }
    }
}

#[tokio::test(start_paused = true)]
async fn pending_pod_blocks_a_drain_only_without_parity() {
    let world = serving(plain(json!({})), 3).await;
    world.edit(Kind::POD, &world.pods("node")[0], |pod| {
        pod["status"]["conditions"] =
            json!([{ "type": "PodScheduled", "status": "False", "reason": "Unschedulable" }]);
    });
    for (survivable, allowed) in [(1, 2), (0, 1)] {
        world.report("media", json!({ "losses_survivable": survivable }));
        world.reconcile("media").await.unwrap();
        assert_eq!(
            world.object(Kind::BUDGET, "media-node").unwrap()["spec"]["maxUnavailable"],
            allowed
        );
    }
}

#[tokio::test(start_paused = true)]
async fn surviving_a_host_requires_two_but_not_the_full_code() {
    let spec = json!({ "code": { "survive": "Host" }, "nodes": { "runtime": "Pods", "max": 9 } });
    let world = serving(spec, 4).await;
    for (node, set) in world.nodes().iter().zip(["0", "0", "0", "1"]) {
        let template = world.template(Kind::DEPLOYMENT, node);
        let required = &template["spec"]["topologySpreadConstraints"][1];
        assert_eq!(template["metadata"]["labels"][SET_LABEL], set);
        assert_eq!(required["whenUnsatisfiable"], "DoNotSchedule");
        assert_eq!([&required["maxSkew"], &required["minDomains"]], [2, 2]);
    }
}

#[tokio::test(start_paused = true)]
async fn write_back_requires_two_hosts_once_there_were_three() {
    let bucket = json!({ "name": "ckpt", "origin": "s3://mine", "writeBack": {} });
    let world = serving(plain(json!({ "buckets": [bucket] })), 3).await;
    let is_required = async || {
        world.run("media", 20, 30).await;
        let template = world.template(Kind::DEPLOYMENT, &world.nodes()[0]);
        template["spec"]["topologySpreadConstraints"][1]["whenUnsatisfiable"] == "DoNotSchedule"
    };
    world.add_host("a", json!({})).await;
    assert!(!is_required().await);
    for host in ["b", "c"] {
        world.add_host(host, json!({})).await;
    }
    assert!(is_required().await);
    world.edit_cache("media", |cache| {
        cache["spec"]["nodes"]["nodeSelector"] = json!({ "pool": "empty" });
    });
    assert!(is_required().await);
}
