//! Checks that unflushed writes are reported, and outlast a deletion and a scale-down.

use infinicache_operator::{finalizer::FINALIZER, kinds::Kind};
use infinicache_wire::write_back::BacklogReport;
use k8s_openapi::jiff::{SignedDuration, Timestamp};
use kube::ResourceExt;
use serde_json::{Value, json};

use crate::{
    growth::serving,
    world::{CACHE, World, key},
};

/// Returns a cache of five nodes with one unflushed object.
async fn with_backlog() -> World {
    let settings = json!({ "survive": "Nodes", "backlog": "2Gi", "flushWait": "1m" });
    let spec = json!({
        "code": { "data": 2, "parity": 1 },
        "nodes": { "max": 5 },
        "buckets": [{ "name": "ckpt", "origin": "s3://mine", "writeBack": settings }],
    });
    let world = serving(spec, 5).await;
    world.fill("media", 100);
    report(&world, json!({})).await;
    world
}

/// Makes the leader report a backlog with these `fields`, and reconciles.
async fn report(world: &World, fields: Value) {
    let mut backlog = json!(BacklogReport {
        bucket: "ckpt".into(),
        objects: 1,
        bytes: 1 << 30,
        ..BacklogReport::default()
    });
    json_patch::merge(&mut backlog, &fields);
    world.report("media", json!({ "write_back": [backlog] }));
    world.run("media", 2, 0).await;
}

/// Deletes the cache `minutes` ago, and returns whether it still exists after a reconcile.
async fn outlasts_deletion(world: &World, minutes: i64) -> bool {
    let time = Timestamp::now() - SignedDuration::from_mins(minutes);
    world.edit_cache("media", |it| {
        it["metadata"]["deletionTimestamp"] = json!(time.to_string());
    });
    world.reconcile("media").await.unwrap();
    world.object(CACHE, "media").is_some()
}

#[tokio::test(start_paused = true)]
async fn proxies_get_the_settings_and_time_to_flush() {
    let world = with_backlog().await;
    let template = world.template(Kind::DEPLOYMENT, "media-proxy");
    let bucket = "ckpt=s3://mine,write=back,survive=nodes,backlog=2Gi,flush-wait=1m";
    assert!(template.to_string().contains(bucket), "{template}");
    assert_eq!(template["spec"]["terminationGracePeriodSeconds"], 350);
    assert_eq!(world.status("media")["unflushed"], "1Gi");
}

#[tokio::test(start_paused = true)]
async fn deletion_waits_for_the_flush_also_during_a_failover() {
    let world = with_backlog().await;
    assert!(outlasts_deletion(&world, 59).await);
    assert_eq!(
        world.condition("media", "Reconciling").unwrap()[1],
        "Flushing"
    );
    world.pools().of("media").is_loading = true;
    assert!(outlasts_deletion(&world, 59).await);
    world.pools().of("media").is_loading = false;
    report(&world, json!({ "objects": 0, "bytes": 0 })).await;
    assert_eq!(world.object(CACHE, "media"), None);
}

#[tokio::test(start_paused = true)]
async fn nodes_are_kept_awake_and_unchanged_while_no_proxy_leads() {
    let world = with_backlog().await;
    assert!(world.pools().of("media").kept_awake.is_empty());
    let pods = world.pods("node");
    world.pools().of("media").is_loading = true;
    world.reconcile("media").await.unwrap();
    world.edit_cache("media", |cache| {
        cache["spec"]["nodes"]["memory"] = json!("2Gi");
        cache["status"]["conditions"][0]["lastTransitionTime"] =
            json!(Timestamp::UNIX_EPOCH.to_string());
    });
    world.run("media", 6, 300).await;
    assert_eq!(world.pods("node"), pods);
    let hosts = (0..5).map(|number| format!("media-node-{number}.acme.svc"));
    assert_eq!(world.pools().of("media").kept_awake, hosts.collect());
    assert_eq!(world.status("media")["unflushed"], "1Gi");
}

#[tokio::test(start_paused = true)]
async fn nodes_are_kept_awake_while_the_spec_is_invalid() {
    let world = with_backlog().await;
    world.edit_cache("media", |cache| {
        cache["spec"]["nodes"]["surviveOutage"] = json!("2d");
    });
    world.reconcile("media").await.unwrap();
    assert_eq!(world.pools().of("media").kept_awake.len(), 5);
}

#[tokio::test(start_paused = true)]
async fn deletion_ends_at_the_timeout_even_with_an_invalid_spec() {
    for (spec, minutes) in [
        (json!({}), 61),
        (json!({ "flushTimeout": "0s" }), 0),
        (json!({ "nodes": { "surviveOutage": "2d" } }), 61),
    ] {
        let world = with_backlog().await;
        world.edit_cache("media", |it| json_patch::merge(&mut it["spec"], &spec));
        assert!(!outlasts_deletion(&world, minutes).await);
        assert!(world.warnings().contains(&"FlushTimedOut".into()));
    }
}

#[tokio::test(start_paused = true)]
async fn deletion_does_not_wait_once_the_pods_are_gone() {
    let world = with_backlog().await;
    for pod in world.names(Kind::POD) {
        world.api.state().store.remove(&key(Kind::POD, &pod));
    }
    assert!(!outlasts_deletion(&world, 0).await);
}

#[tokio::test(start_paused = true)]
async fn finalizer_stays_until_the_leader_stops_writing_back() {
    let world = with_backlog().await;
    world.edit_cache("media", |it| {
        it["spec"]["buckets"] = json!([{ "name": "other" }]);
        it["metadata"]["finalizers"]
            .as_array_mut()
            .unwrap()
            .push(json!("example.com/a"));
    });
    world.settle("media").await;
    assert_eq!(
        world.cache("media").finalizers(),
        [FINALIZER, "example.com/a"]
    );
    world.report("media", json!({ "write_back": [] }));
    world.settle("media").await;
    assert_eq!(world.cache("media").finalizers(), ["example.com/a"]);
    assert_eq!(world.condition("media", "WriteBack"), None);
}

#[tokio::test(start_paused = true)]
async fn scale_down_waits_for_the_flush_or_ten_minutes() {
    for later in [json!({ "objects": 0 }), json!({ "age_seconds": 600 })] {
        let world = with_backlog().await;
        world.edit_cache("media", |it| it["spec"]["nodes"]["max"] = json!(4));
        world.settle("media").await;
        assert_eq!(world.status("media")["nodes"]["defined"], 5);
        report(&world, later).await;
        world.settle("media").await;
        assert_eq!(world.nodes().len(), 4);
    }
}

#[tokio::test(start_paused = true)]
async fn each_problem_is_a_condition_and_a_warning() {
    let world = with_backlog().await;
    report(&world, json!({ "through_reason": "requested" })).await;
    assert_eq!(world.condition("media", "WriteBack").unwrap()[0], "True");
    for (fields, reason, detail) in [
        (
            json!({ "through_reason": "hosts" }),
            "WritesGoThrough",
            "writeBack.survive",
        ),
        (
            json!({ "endangered_reason": "parity" }),
            "UnflushedEndangered",
            "parity",
        ),
        (
            json!({ "lacks_hosts": true }),
            "WritesGoThrough",
            "writeBack.survive",
        ),
        (
            json!({ "failure": "access denied" }),
            "FlushFails",
            "access denied",
        ),
        (
            json!({ "has_unnamed_loss": true }),
            "UnflushedLost",
            "--skip-lost",
        ),
        (
            json!({ "lost_objects": 1, "lost": ["ckpt/a"] }),
            "UnflushedLost",
            "ckpt/a",
        ),
        (
            json!({ "lost_objects": 2, "lost": ["ckpt/a", "ckpt/b"] }),
            "UnflushedLost",
            "ckpt/b",
        ),
    ] {
        report(&world, fields).await;
        assert_eq!(
            world.condition("media", "WriteBack").unwrap()[..2],
            ["False", reason]
        );
        let names_it = |it: &Value| {
            it["type"] == "Warning" && it["note"].as_str().is_some_and(|it| it.contains(detail))
        };
        assert!(
            world.api.state().store.objects.values().any(names_it),
            "{detail}"
        );
    }
}

#[tokio::test(start_paused = true)]
async fn lost_write_counts_once_although_each_leader_finds_it() {
    // Proxies of 0.2.0 do not count lost writes as lost objects.
    for counts_writes in [1, 0] {
        let world = with_backlog().await;
        for (epoch, values, writes, undecided, total) in [
            (1, 0, 4, 4, 4),
            // The next leader has not examined its backlog yet.
            (2, 0, 0, 0, 4),
            (2, 0, 4, 4, 4),
            (2, 0, 5, 5, 5),
            (2, 0, 5, 0, 5),
            (3, 2, 0, 0, 7),
        ] {
            let lost = values + writes * counts_writes;
            world.report("media", json!({ "epoch": epoch, "lost_objects": lost }));
            report(&world, json!({ "lost_objects": undecided })).await;
            assert_eq!(world.status("media")["losses"]["objects"], total);
            assert_eq!(world.condition("media", "DataLost").unwrap()[0], "True");
        }
    }
}

#[tokio::test(start_paused = true)]
async fn endangered_or_lost_write_degrades_the_cache_while_the_flush_fails() {
    let world = with_backlog().await;
    for (mut fields, reason) in [
        (
            json!({ "endangered_reason": "hosts" }),
            "UnflushedEndangered",
        ),
        (json!({ "lost_objects": 1 }), "BacklogHeld"),
    ] {
        fields["failure"] = json!("down");
        report(&world, fields).await;
        assert_eq!(
            world.condition("media", "Degraded").unwrap()[..2],
            ["True", reason]
        );
    }
}
