//! Checks that the status is accurate and shows its age.

use infinicache_operator::kinds::Kind;
use serde_json::{Value, json};

use crate::{
    growth::{GIB, serving},
    world::World,
};

/// Reconciles with these fields in the report, and returns status and reason of a condition.
async fn condition_after(world: &World, report: Value, aspect: &str) -> [String; 2] {
    world.report("media", report);
    world.reconcile("media").await.unwrap();
    let [status, reason, _] = world.condition("media", aspect).unwrap();
    [status, reason]
}

#[tokio::test(start_paused = true)]
async fn full_names_the_field_that_sizes_the_cache() {
    let derived = json!({ "capacity": "1Gi", "nodes": { "max": null } });
    for (spec, advice) in [
        (json!({}), "raise spec.nodes.max"),
        (derived, "raise spec.capacity"),
    ] {
        let world = serving(spec, 14).await;
        world.report(
            "media",
            json!({ "last_eviction_seconds": 2, "wanted_nodes": 500 }),
        );
        world.reconcile("media").await.unwrap();
        let [_, _, message] = world.condition("media", "Full").unwrap();
        assert!(message.contains(advice), "{message}");
    }
}

#[tokio::test(start_paused = true)]
async fn full_follows_evictions_not_usage() {
    let world = serving(json!({}), 14).await;
    for (report, expected) in [
        (json!({ "used_bytes": 11 * GIB }), ["False", "Fits"]),
        (
            json!({ "used_bytes": GIB, "last_eviction_seconds": 2 }),
            ["True", "Evicting"],
        ),
        (
            json!({ "last_eviction_seconds": 200 }),
            ["True", "Evicting"],
        ),
        (json!({ "last_eviction_seconds": 3600 }), ["False", "Fits"]),
    ] {
        assert_eq!(condition_after(&world, report, "Full").await, expected);
    }
    assert_eq!(world.warnings(), ["Evicting"]);
    let old =
        json!({ "used_bytes": 11 * GIB, "wanted_nodes": null, "last_eviction_seconds": null });
    assert_eq!(condition_after(&world, old, "Full").await[0], "True");
}

#[tokio::test(start_paused = true)]
async fn missing_chunks_degrade_but_evacuation_does_not() {
    let world = serving(json!({}), 3).await;
    let planned = json!({
        "objects": 9, "degraded_objects": 5, "evacuating_objects": 5, "losses_survivable": 0,
    });
    assert_eq!(
        condition_after(&world, planned, "Degraded").await[0],
        "False"
    );
    assert_eq!(world.warnings(), [""; 0]);
    let damaged = json!({ "degraded_objects": 6, "losses_survivable": 1 });
    assert_eq!(
        condition_after(&world, damaged, "Degraded").await[1],
        "ObjectsDegraded"
    );
    assert_eq!(world.status("media")["degradedObjects"], 1);
}

#[tokio::test(start_paused = true)]
async fn upgrading_is_reported_until_the_upgrade_ends() {
    let world = serving(json!({}), 5).await;
    world.write("media", json!({ "nodes": { "memory": "2Gi" } }));
    for _ in 0..20 {
        world.run("media", 1, 1).await;
        if let Some([_, reason, _]) = world.condition("media", "Reconciling") {
            assert_eq!(reason, "Upgrading");
        }
    }
    assert_eq!(world.condition("media", "Reconciling"), None);
    assert_eq!(world.warnings(), [""; 0]);
}

#[tokio::test(start_paused = true)]
async fn leader_handover_causes_no_warning() {
    let world = serving(json!({}), 3).await;
    let leader = world
        .cache("media")
        .status
        .unwrap()
        .proxies
        .unwrap()
        .leader
        .unwrap();
    world.edit(Kind::POD, &leader, |pod| {
        pod["metadata"]["deletionTimestamp"] = json!("2999-01-01T00:00:00Z");
    });
    let ready = condition_after(&world, json!({ "closed": "loading" }), "Ready").await;
    assert_eq!(ready, ["False", "Loading"]);
    assert_eq!(world.warnings(), [""; 0]);
}

#[tokio::test(start_paused = true)]
async fn unreachable_leader_is_not_reported_as_serving() {
    let world = serving(json!({}), 3).await;
    let proxies = world
        .names(Kind::POD)
        .into_iter()
        .filter(|it| it.contains("proxy"));
    for (pod, expected) in proxies.zip([["False", "NoLeader"], ["Unknown", "Unobserved"]]) {
        world.pools().of("media").unreachable.insert(pod);
        assert_eq!(condition_after(&world, json!({}), "Ready").await, expected);
        assert_eq!(world.status("media")["proxies"]["leader"], Value::Null);
    }
}

#[tokio::test(start_paused = true)]
async fn unchanged_status_gets_a_new_timestamp() {
    let world = serving(json!({}), 3).await;
    let old = "2020-01-01T00:00:00Z";
    world.edit_cache("media", |cache| cache["status"]["observedAt"] = json!(old));
    let mut expected = world.status("media");
    world.reconcile("media").await.unwrap();
    let status = world.status("media");
    assert!(status["observedAt"].as_str().unwrap() > old);
    expected["observedAt"] = status["observedAt"].clone();
    assert_eq!(status, expected);
}

#[tokio::test(start_paused = true)]
async fn hibernated_cache_shows_parked_values() {
    let spec = json!({ "idle": { "hibernateAfter": "1h" }, "store": { "url": "s3://b" } });
    let world = serving(spec, 3).await;
    world.start_doormen(2);
    let parked = json!({ "objects": 56, "parked_objects": 56, "parked_bytes": 3 * GIB });
    world.report("media", parked);
    world.pools().of("media").idle = 3600;
    world.settle("media").await;
    assert_eq!(world.condition("media", "Ready").unwrap()[1], "Hibernated");
    let status = world.status("media");
    assert_eq!([&status["objects"], &status["parkedObjects"]], [56, 56]);
    assert_eq!([&status["used"], &status["parked"]], ["0", "3Gi"]);
    assert_eq!(status["proxies"]["leader"], Value::Null);
}

#[tokio::test(start_paused = true)]
async fn disk_class_has_its_own_counts_and_bytes() {
    let classes = json!([{ "name": "disk", "max": 3, "disk": "100Gi" }]);
    let world = serving(json!({ "classes": classes }), 4).await;
    let node = |number: u32| {
        json!({
            "name": format!("media-node-disk-{number}"), "class": "disk", "state": "active",
            "member": number + 1, "capacity": 100 * GIB, "used": 2 * GIB, "chunks": 1,
        })
    };
    world.report("media", json!({ "nodes": [node(0), node(1), node(2)] }));
    world.edit_cache("media", |cache| {
        cache["status"]["figuresAt"] = json!("2020-01-01T00:00:00Z");
    });
    world.reconcile("media").await.unwrap();
    let status = world.status("media");
    assert_eq!(
        [&status["nodes"]["defined"], &status["nodes"]["awake"]],
        [4, 4]
    );
    let disk = &status["classes"][0];
    assert_eq!(
        [&disk["name"], &disk["used"], &disk["capacity"]],
        ["disk", "6Gi", "300Gi"]
    );
    assert_eq!(disk["nodes"]["awake"], 3);
    assert_eq!([&status["used"], &status["totalUsed"]], ["0", "6Gi"]);
}

#[tokio::test(start_paused = true)]
async fn nodes_count_at_their_configured_size_until_they_report() {
    let classes = json!([{ "name": "disk", "max": 3, "disk": "100Gi" }]);
    let world = serving(json!({ "classes": classes }), 4).await;
    let node = |number: u32, capacity: u64| {
        json!({
            "name": format!("media-node-disk-{number}"), "class": "disk", "state": "asleep",
            "capacity": capacity, "used": 0, "chunks": 0,
        })
    };
    for (nodes, disk, total) in [
        // As a proxy of 0.5.0 reports nodes that have never run.
        (json!([node(0, 0), node(1, 0)]), "300Gi", "311Gi"),
        (
            json!([node(0, 40 * GIB), node(1, 100 * GIB)]),
            "240Gi",
            "251Gi",
        ),
    ] {
        world.report("media", json!({ "nodes": nodes }));
        world.edit_cache("media", |cache| {
            cache["status"]["figuresAt"] = json!("2020-01-01T00:00:00Z");
        });
        world.reconcile("media").await.unwrap();
        let status = world.status("media");
        assert_eq!(status["capacity"], "11Gi");
        assert_eq!(
            [&status["classes"][0]["capacity"], &status["totalCapacity"]],
            [disk, total]
        );
    }
}

#[tokio::test(start_paused = true)]
async fn cache_is_not_ready_without_a_ready_proxy() {
    let world = serving(json!({}), 3).await;
    let proxies = world.names(Kind::POD);
    for pod in proxies.iter().filter(|name| name.contains("proxy")) {
        world.edit(Kind::POD, pod, |pod| {
            pod["status"]["conditions"] = json!([{ "type": "Ready", "status": "False" }]);
        });
    }
    let ready = condition_after(&world, json!({}), "Ready").await;
    assert_eq!(ready, ["False", "ProxiesDown"]);
}

#[tokio::test(start_paused = true)]
async fn failed_wake_degrades_only_a_pool_with_members() {
    let world = serving(json!({}), 3).await;
    let node = |name: &str, state: &str, member: Value| {
        json!({
            "name": name, "state": state, "member": member,
            "capacity": GIB, "used": 0, "chunks": 0, "slow": false,
        })
    };
    for (state, member, expected) in [
        ("asleep", json!(null), "AllWhole"),
        ("active", json!(1), "NodesLost"),
    ] {
        let lost = node("media-node-0", "lost", json!(null));
        let report = json!({ "nodes": [lost, node("media-node-1", state, member)] });
        assert_eq!(
            condition_after(&world, report, "Degraded").await[1],
            expected
        );
    }
}
