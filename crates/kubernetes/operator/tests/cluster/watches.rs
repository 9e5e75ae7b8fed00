//! Checks what a settled cache costs, that its changes are noticed, and that no step rests on old reads.

use std::{collections::BTreeSet, future::pending, thread, time::Duration};

use infinicache_operator::{
    controller::{self, Scope},
    finalizer::FINALIZER,
    install::rights,
    kinds::Kind,
};
use k8s_openapi::jiff::{SignedDuration, Timestamp};
use serde_json::{Value, json};
use tokio::{task::JoinHandle, time};

use crate::{
    api::request::Right,
    growth::{node_count, serving},
    plain_pods::{idle_for, plain},
    rights::granted,
    world::{CACHE, World, key},
};

/// Time is paused in these tests, so their durations are exact.
async fn pass(world: &World, seconds: u64) {
    world.api.notify_watches();
    time::sleep(Duration::from_secs(seconds)).await;
}

/// Starts the operator, and waits until it has read the caches.
async fn start(world: &World, scope: Scope) -> JoinHandle<()> {
    world.api.state().requests = Some(Vec::new());
    let operator = tokio::spawn(controller::run(world.context.clone(), scope, pending()));
    pass(world, 15).await;
    operator
}

/// Returns the requests since the last call.
fn requests(world: &World) -> Vec<String> {
    world.api.state().requests.replace(Vec::new()).unwrap()
}

/// Returns the permissions of a release that watched only caches, workloads and pods.
fn previous_rights() -> BTreeSet<Right> {
    let watched = [
        CACHE,
        Kind::NODE,
        Kind::DEPLOYMENT,
        Kind::DAEMON_SET,
        Kind::POD,
    ];
    let mut rights = granted(&rights::operator());
    rights.retain(|right| {
        let is_of = |kind: &Kind| kind.group == right.group && kind.plural == right.resource;
        right.verb != "watch" || watched.iter().any(is_of)
    });
    rights
}

/// Returns the requests of one minute, in which the leader renews its Lease.
async fn idle_minute(world: &World) -> Vec<String> {
    requests(world);
    for _ in 0..30 {
        world.edit(Kind::LEASE, "media-proxy", |lease| {
            let annotation = &mut lease["metadata"]["annotations"]["infinicache.io/leader"];
            let mut record: Value = serde_json::from_str(annotation.as_str().unwrap()).unwrap();
            record["told_ms"] = json!(record["told_ms"].as_u64().unwrap() + 2000);
            *annotation = json!(record.to_string());
            lease["spec"]["renewTime"] = record["told_ms"].take();
        });
        pass(world, 2).await;
    }
    requests(world)
}

#[tokio::test(start_paused = true)]
async fn idle_cache_costs_at_most_10_requests_a_minute() {
    let buckets = json!([{ "name": "ckpt", "origin": "s3://ckpt", "writeBack": {} }]);
    let hibernating = json!({ "idle": { "hibernateAfter": "1h" } });
    for (spec, scope) in [
        (json!({ "capacity": "140GB" }), Scope::Cluster),
        (
            plain(json!({ "fronts": {}, "buckets": buckets })),
            Scope::Cluster,
        ),
        (hibernating, Scope::Cluster),
        (json!({}), Scope::Namespaces(vec!["acme".into()])),
    ] {
        let world = World::new();
        world.start_doormen(2);
        world.report("media", json!({ "wanted_nodes": 3, "epoch": 1 }));
        world.write("media", spec.clone());
        world.settle("media").await;
        if !spec["idle"].is_null() {
            idle_for(&world, 3600).await;
            assert_eq!(world.condition("media", "Ready").unwrap()[1], "Hibernated");
        }
        world.api.state().granted = Some(granted(&rights::operator()));
        let operator = start(&world, scope.clone()).await;
        if scope != Scope::Cluster {
            let mut watches = requests(&world);
            watches.retain(|request| request.contains("watch=true"));
            assert!(
                watches
                    .iter()
                    .all(|watch| watch.contains("/namespaces/acme/"))
            );
        }
        for _ in 0..3 {
            let requests = idle_minute(&world).await;
            println!("{spec}: {} requests", requests.len());
            assert!(requests.len() <= 10, "{spec}: {requests:#?}");
        }
        operator.abort();
    }
}

#[tokio::test(start_paused = true)]
async fn refreshing_the_status_causes_no_reads() {
    let world = serving(json!({}), 3).await;
    let almost_due = json!((Timestamp::now() - SignedDuration::from_secs(28)).to_string());
    world.edit_cache("media", |cache| {
        cache["status"]["observedAt"] = almost_due.clone();
    });
    let _operator = start(&world, Scope::Cluster).await;
    // The status has the time of the system's clock.
    thread::sleep(Duration::from_secs(2));
    let requests = idle_minute(&world).await;
    assert!(requests.len() <= 6, "{requests:#?}");
    assert_ne!(world.status("media")["observedAt"], almost_due);
}

#[tokio::test(start_paused = true)]
async fn deleted_objects_return_with_current_and_previous_permissions() {
    for (rights, seconds) in [(granted(&rights::operator()), 11), (previous_rights(), 180)] {
        let world = serving(json!({}), 3).await;
        world.api.state().granted = Some(rights);
        let operator = start(&world, Scope::Cluster).await;
        for (kind, name, seconds) in [
            (Kind::NODE, "media-node-2", 1),
            (Kind::SERVICE, "media", seconds),
            (Kind::ROLE, "media-leader", seconds),
            (Kind::SECRET, "media", seconds.max(90)),
        ] {
            world.api.state().store.remove(&key(kind, name)).unwrap();
            pass(&world, seconds).await;
            assert!(world.object(kind, name).is_some(), "{kind:?}");
            world.settle("media").await;
            pass(&world, 30).await;
            // A forbidden watch is retried at random times. Its list reports each of the four changes
            // once more, which costs that minute another read of the whole cache.
            let mut counts = Vec::new();
            while counts.last().is_none_or(|count| *count >= 60) {
                assert!(counts.len() < 5, "it does not settle again: {counts:?}");
                counts.push(idle_minute(&world).await.len());
            }
        }
        operator.abort();
    }
}

#[tokio::test(start_paused = true)]
async fn deletion_is_noticed_although_the_watch_has_lost_it() {
    let world = serving(json!({}), 3).await;
    let _operator = start(&world, Scope::Cluster).await;
    world.api.state().store.remove(&key(Kind::SERVICE, "media"));
    world.api.state().store.compact();
    pass(&world, 12).await;
    assert!(world.object(Kind::SERVICE, "media").is_some());
}

#[tokio::test(start_paused = true)]
async fn step_is_not_planned_from_old_reads() {
    let world = serving(json!({}), 3).await;
    let _operator = start(&world, Scope::Cluster).await;
    world.api.state().are_watches_silent = true;
    world.write("media", json!({ "nodes": { "max": 12 } }));
    // Without demand, the leader is not polled, and a periodic reconcile finds the next.
    world.report("media", json!({ "wanted_nodes": null }));
    pass(&world, 2).await;
    world.report("media", json!({ "wanted_nodes": 14 }));
    world.api.state().writes.clear();
    pass(&world, 10).await;
    assert_eq!(node_count(&world), 12);
    let writes = world.api.state().writes.clone();
    let created = writes.iter().filter(|write| write.starts_with("create"));
    assert_eq!(created.count(), 9);
}

#[tokio::test(start_paused = true)]
async fn node_is_not_moved_because_of_old_reads() {
    let world = serving(plain(json!({})), 6).await;
    world.fill("media", 100);
    for host in ["a", "b"] {
        world.add_host(host, json!({})).await;
    }
    let pods = world.pods("node");
    let place = |hosts: &str| {
        for (pod, host) in pods.iter().zip(hosts.chars()) {
            world.edit(Kind::POD, pod, |pod| pod["spec"]["nodeName"] = json!(host));
        }
    };
    place("aaabbb");
    world.settle("media").await;
    let _operator = start(&world, Scope::Cluster).await;
    world.api.state().are_watches_silent = true;
    place("aabbcc");
    world.add_host("c", json!({})).await;
    pass(&world, 30).await;
    assert_eq!(world.pods("node"), pods);
}

#[tokio::test(start_paused = true)]
async fn finalizer_is_not_removed_because_of_old_reads() {
    let world = serving(plain(json!({})), 3).await;
    let backlog = json!({ "bucket": "ckpt" });
    world.report("media", json!({ "write_back": [backlog] }));
    world.edit_cache("media", |cache| {
        cache["metadata"]["finalizers"] = json!([FINALIZER]);
    });
    // Without a leader or a running node, there is nothing to wait for.
    let set_phase = |phase: &str| {
        for pod in world.pods("node") {
            world.edit(Kind::POD, &pod, |pod| pod["status"]["phase"] = json!(phase));
        }
    };
    set_phase("Pending");
    let _operator = start(&world, Scope::Cluster).await;
    world.api.state().are_watches_silent = true;
    set_phase("Running");
    world.pools().of("media").is_loading = true;
    world.api.state().writes.clear();
    pass(&world, 30).await;
    assert_eq!(
        world.cache("media").metadata.finalizers.unwrap(),
        [FINALIZER]
    );
}

#[tokio::test(start_paused = true)]
async fn cache_does_not_wait_for_slow_ones() {
    let world = serving(json!({}), 3).await;
    world.api.state().hung_uri = Some("slow-");
    for number in 0..20 {
        world.write(&format!("slow-{number}"), json!({}));
    }
    let _operator = start(&world, Scope::Cluster).await;
    for max in 15..20 {
        world.write("media", json!({ "nodes": { "max": max } }));
        pass(&world, 1).await;
        assert_eq!(world.status("media")["maxNodes"], max);
        pass(&world, 20).await;
    }
}

#[tokio::test(start_paused = true)]
async fn deleted_cache_costs_nothing_and_can_be_created_again() {
    let world = serving(json!({}), 3).await;
    let _operator = start(&world, Scope::Cluster).await;
    world.api.state().store.remove(&key(CACHE, "media"));
    for _ in 0..5 {
        world.act();
        pass(&world, 1).await;
    }
    requests(&world);
    pass(&world, 60).await;
    assert_eq!(requests(&world), [""; 0]);
    assert!(!world.context.metrics.render().contains("media"));
    world.write("media", json!({}));
    pass(&world, 1).await;
    assert!(world.cache("media").status.is_some());
}
