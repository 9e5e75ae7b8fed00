//! Scenarios that run against the in-memory API server here, and against a real one in
//! [`truth`](crate::truth).

use std::time::Duration;

use futures_util::{FutureExt, future::BoxFuture};
use infinicache_operator::{
    desired::secrets::{POOL_SECRET, PREVIOUS, entry},
    kinds::Kind,
    plan::rotation::ROTATED,
};
use serde_json::{Value, json};

use tokio::time;

use crate::{
    buckets::buckets_and_mirrors_get_ports_and_a_stable_key,
    plain_pods::plain_pods_grow_update_shrink_and_stop,
    upgrade::operator_upgrade_restarts_nothing_and_keeps_features,
    world::{World, cache_key, key},
};

/// The name and body of a scenario.
pub(crate) type Scenario = (&'static str, fn(World) -> BoxFuture<'static, ()>);

macro_rules! scenarios {
    ($($name:ident),* $(,)?) => {
        mod in_memory {
            $(
                #[tokio::test(start_paused = true)]
                async fn $name() {
                    super::$name(crate::world::World::new()).await;
                }
            )*
        }

        pub(crate) const ALL: &[Scenario] = &[
            $((stringify!($name), |world| $name(world).boxed())),*
        ];
    };
}

scenarios![
    cache_serves_with_a_generated_password,
    scaling_loses_no_data,
    cache_grows_on_demand_and_reports_losses,
    removing_a_class_loses_no_data,
    node_updates_delete_old_revisions,
    removed_spec_fields_are_removed_from_objects,
    drift_is_reverted_and_foreign_fields_are_kept,
    pool_secret_is_rotated_on_request,
    idle_cache_hibernates_and_wakes,
    buckets_and_mirrors_get_ports_and_a_stable_key,
    foreign_object_with_same_name_is_not_touched,
    deleting_a_cache_deletes_only_its_objects,
    recreated_cache_starts_empty,
    plain_pods_grow_update_shrink_and_stop,
    operator_upgrade_restarts_nothing_and_keeps_features,
];

/// Returns the spec of a small cache that tolerates one node failure, merged with `more`.
fn small(max: i32, more: &Value) -> Value {
    let mut spec = json!({ "code": { "data": 2, "parity": 1 }, "nodes": { "max": max } });
    json_patch::merge(&mut spec, more);
    spec
}

async fn apply_and_serve(world: &World, max: i32, more: Value) {
    world.write("media", small(max, &more));
    world.settle("media").await;
    let [status, reason, message] = world.condition("media", "Ready").unwrap();
    assert_eq!([&*status, &*reason], ["True", "Serving"], "{message}");
}

/// Returns the value of `key` in a Secret.
fn secret_value(world: &World, secret: &str, key: &str) -> Option<String> {
    let secret = world.object(Kind::SECRET, secret).unwrap();
    entry(&serde_json::from_value(secret).unwrap(), key)
}

async fn cache_serves_with_a_generated_password(world: World) {
    world.write("media", json!({}));
    world.settle("media").await;
    let host = format!("media.{}.svc", world.namespace());
    let status = world.cache("media").status.unwrap();
    assert_eq!(status.endpoint, Some(format!("{host}:6379")));
    assert_eq!(status.version.as_deref(), Some("1.0"));
    assert_eq!(status.nodes.unwrap().defined, 14);
    let ready = world.condition("media", "Ready").unwrap();
    assert_eq!(ready[..2], ["True", "Serving"]);
    assert_eq!(world.condition("media", "Reconciling"), None);
    assert_eq!(world.condition("media", "Stalled"), None);

    let binding = status.binding.unwrap().name;
    let object = world.object(Kind::SECRET, &binding).unwrap();
    assert_eq!(object["type"], "servicebinding.io/redis");
    let secret_value = |key: &str| secret_value(&world, &binding, key).unwrap();
    let password = secret_value("password");
    assert_eq!(password.len(), 64);
    assert_eq!(
        secret_value("uri"),
        format!("redis://default:{password}@{host}:6379")
    );
    assert_eq!(
        [
            secret_value("type"),
            secret_value("host"),
            secret_value("port")
        ],
        ["redis", &*host, "6379"]
    );
}

async fn scaling_loses_no_data(world: World) {
    apply_and_serve(&world, 5, json!({})).await;
    apply_and_serve(&world, 8, json!({})).await;
    assert_eq!(world.names(Kind::NODE).len(), 8);
    world.fill("media", 100);
    apply_and_serve(&world, 4, json!({})).await;
    assert_eq!(world.names(Kind::NODE).len(), 4);
    assert_eq!(world.pools().of("media").held.values().sum::<u64>(), 800);
}

async fn cache_grows_on_demand_and_reports_losses(world: World) {
    world.report("media", json!({ "wanted_nodes": 2, "epoch": 1 }));
    apply_and_serve(&world, 8, json!({})).await;
    assert_eq!(world.names(Kind::NODE).len(), 2);
    let report = json!({ "wanted_nodes": 5, "lost_objects": 7, "restarted_empty": true });
    world.report("media", report);
    apply_and_serve(&world, 8, json!({})).await;
    assert_eq!(world.names(Kind::NODE).len(), 5);
    let losses = world.cache("media").status.unwrap().losses.unwrap();
    assert_eq!((losses.objects, losses.empty_restarts), (7, 1));
    assert_eq!(
        world.condition("media", "DataLost").unwrap()[1],
        "RestartedEmpty"
    );
}

async fn removing_a_class_loses_no_data(world: World) {
    let classes = json!([{ "name": "disk", "max": 3, "disk": "100Gi" }]);
    apply_and_serve(&world, 4, json!({ "classes": classes })).await;
    let node = world.object(Kind::NODE, "media-node-disk-2").unwrap();
    assert_eq!(node["metadata"]["labels"]["infinicache.io/class"], "disk");
    let pod = &node["spec"]["template"]["spec"];
    assert_eq!(pod["volumes"][1], json!({ "name": "disk", "emptyDir": {} }));
    assert_eq!(
        pod["containers"][0]["resources"]["requests"]["ephemeral-storage"],
        "100Gi"
    );
    world.fill("media", 100);
    apply_and_serve(&world, 4, json!({})).await;
    assert_eq!(world.names(Kind::NODE).len(), 4);
    assert_eq!(world.pools().of("media").held.values().sum::<u64>(), 700);
}

async fn node_updates_delete_old_revisions(world: World) {
    for memory in ["1Gi", "2Gi", "3Gi"] {
        apply_and_serve(&world, 5, json!({ "nodes": { "memory": memory } })).await;
        assert_eq!(world.names(Kind::REVISION).len(), 5, "one per node");
        for name in world.names(Kind::NODE) {
            let node = world.object(Kind::NODE, &name).unwrap();
            let container = &node["spec"]["template"]["spec"]["containers"][0];
            assert_eq!(container["resources"]["limits"]["memory"], memory);
        }
    }
}

async fn removed_spec_fields_are_removed_from_objects(world: World) {
    let tolerations = json!({ "spec": { "tolerations": [{ "key": "cache" }] } });
    let more = json!({
        "proxies": { "podTemplate": tolerations },
        "service": { "annotations": { "a": "b" } },
    });
    apply_and_serve(&world, 5, more).await;
    let pod = || {
        let proxy = world.object(Kind::DEPLOYMENT, "media-proxy").unwrap();
        proxy["spec"]["template"]["spec"].clone()
    };
    assert_eq!(pod()["tolerations"][0]["key"], "cache");
    assert_eq!(world.names(Kind::POLICY), ["media-node", "media-proxy"]);
    apply_and_serve(&world, 5, json!({ "network": { "policies": "None" } })).await;
    assert_eq!(
        pod()["tolerations"][0]["key"],
        "node.kubernetes.io/not-ready"
    );
    let service = world.object(Kind::SERVICE, "media").unwrap();
    assert_eq!(service["metadata"]["annotations"]["a"], Value::Null);
    assert_eq!(world.names(Kind::POLICY), [""; 0]);
}

async fn drift_is_reverted_and_foreign_fields_are_kept(world: World) {
    apply_and_serve(&world, 5, json!({})).await;
    world.edit(Kind::DEPLOYMENT, "media-proxy", |proxy| {
        proxy["spec"]["replicas"] = json!(5);
        proxy["spec"]["template"]["spec"]["containers"][0]["image"] = json!("other");
        proxy["metadata"]["annotations"]["theirs"] = json!("1");
    });
    world.settle("media").await;
    let proxy = world.object(Kind::DEPLOYMENT, "media-proxy").unwrap();
    assert_eq!(proxy["spec"]["replicas"], 2);
    let container = &proxy["spec"]["template"]["spec"]["containers"][0];
    assert_eq!(container["image"], "proxy:1.0");
    assert_eq!(proxy["metadata"]["annotations"]["theirs"], "1");
}

async fn pool_secret_is_rotated_on_request(world: World) {
    apply_and_serve(&world, 5, json!({})).await;
    let secret_value = |key: &str| secret_value(&world, "media-pool", key);
    let ask = |value: &'static str| {
        world.edit_cache("media", |cache| {
            cache["metadata"]["annotations"]["infinicache.io/rotate"] = json!(value);
        });
    };
    let first = secret_value(POOL_SECRET);
    assert!(first.is_some() && secret_value(PREVIOUS).is_none());
    ask("monday");
    world.reconcile("media").await.unwrap();
    let second = secret_value(POOL_SECRET);
    assert_ne!(second, first);
    assert_eq!(secret_value(PREVIOUS), first);
    // A second request waits for the current rotation to finish.
    ask("tuesday");
    world.reconcile("media").await.unwrap();
    assert_eq!(
        (secret_value(POOL_SECRET), secret_value(PREVIOUS)),
        (second.clone(), first)
    );
    let reconciling = world.condition("media", "Reconciling").unwrap();
    assert_eq!(reconciling[1], "RotatingSecret");

    // Simulate the end of the overlap.
    world.edit(Kind::SECRET, "media-pool", |secret| {
        secret["metadata"]["annotations"][ROTATED] = json!("2020-01-01T00:00:00Z monday");
    });
    world.reconcile("media").await.unwrap();
    assert_eq!(
        (secret_value(POOL_SECRET), secret_value(PREVIOUS)),
        (second.clone(), None)
    );
    world.reconcile("media").await.unwrap();
    assert_eq!(
        secret_value(PREVIOUS),
        second,
        "the second rotation has started"
    );
}

async fn idle_cache_hibernates_and_wakes(world: World) {
    world.start_doormen(2);
    let replicas = || {
        let proxy = world.object(Kind::DEPLOYMENT, "media-proxy").unwrap();
        proxy["spec"]["replicas"].clone()
    };
    let are_ready = || {
        let door = world.object(Kind::SLICE, "media-door").unwrap();
        let endpoints = door["endpoints"].as_array().unwrap().clone();
        let mut endpoints = endpoints.iter();
        endpoints.all(|it| it["conditions"]["ready"] == true)
    };
    apply_and_serve(&world, 5, json!({ "idle": { "hibernateAfter": "1h" } })).await;
    assert_eq!((replicas(), are_ready()), (json!(2), false));

    world.pools().of("media").idle = 3600;
    world.reconcile("media").await.unwrap();
    assert_eq!(
        (replicas(), are_ready()),
        (json!(2), true),
        "the doormen become ready first"
    );
    world.settle("media").await;
    assert_eq!(replicas(), 0);
    assert_eq!(
        world.condition("media", "Ready").unwrap()[..2],
        ["True", "Hibernated"]
    );

    // Scale up like a doorman.
    world.pools().of("media").idle = 0;
    world.edit(Kind::DEPLOYMENT, "media-proxy", |proxy| {
        proxy["spec"]["replicas"] = json!(1);
    });
    world.reconcile("media").await.unwrap();
    assert_eq!(
        world.condition("media", "Ready").unwrap()[..2],
        ["False", "Waking"]
    );
    world.settle("media").await;
    assert_eq!((replicas(), are_ready()), (json!(2), false));
}

async fn foreign_object_with_same_name_is_not_touched(world: World) {
    let stranger = json!({
        "apiVersion": "v1",
        "kind": "Service",
        "metadata": { "name": "media" },
        "spec": { "selector": { "a": "b" }, "ports": [{ "port": 1 }] },
    });
    world
        .api
        .state()
        .store
        .add(key(Kind::SERVICE, "media"), stranger);
    apply_and_serve(&world, 5, json!({})).await;
    let [_, reason, message] = world.condition("media", "Stalled").unwrap();
    assert_eq!(reason, "NameTaken");
    assert_eq!(
        message,
        "Service media already exists and does not belong to this cache"
    );
    let service = world.object(Kind::SERVICE, "media").unwrap();
    assert_eq!(service["spec"]["selector"], json!({ "a": "b" }));
    assert_eq!(service["metadata"]["labels"], Value::Null);
}

async fn deleting_a_cache_deletes_only_its_objects(world: World) {
    for name in ["docs", "media"] {
        world.write(name, small(5, &json!({})));
        world.settle(name).await;
    }
    let parts = || {
        let state = world.api.state();
        let objects = state.store.objects.iter();
        let is_owned = |object: &Value| object["metadata"]["ownerReferences"].is_array();
        let owned = objects.filter(|(_, object)| is_owned(object));
        let names = owned.map(|(key, _)| key.1.clone());
        names.partition::<Vec<_>, _>(|name| name.starts_with("docs"))
    };
    let (docs, media) = parts();
    assert!(!docs.is_empty() && !media.is_empty());
    world.api.state().store.remove(&cache_key("media"));
    // A reconcile may be triggered by an event from before the deletion.
    assert_eq!(world.reconcile("media").await.unwrap().again, None);
    world.settle("docs").await;
    assert_eq!(parts(), (docs, Vec::new()));
}

async fn recreated_cache_starts_empty(world: World) {
    apply_and_serve(&world, 5, json!({})).await;
    world.fill("media", 1);
    // A real API server only receives the pods now, and sets their creation time.
    world.reconcile("media").await.unwrap();
    let pods = world.names(Kind::POD);
    let password = secret_value(&world, "media", "password");
    // Kubernetes timestamps have a resolution of one second.
    time::sleep(Duration::from_secs(1)).await;
    world.api.state().store.remove(&cache_key("media"));
    world.reconcile("media").await.unwrap();
    world.write("media", small(5, &json!({})));
    world.reconcile("media").await.unwrap();
    assert_eq!(world.condition("media", "Stalled"), None);
    let is_left = |name: &String| pods.contains(name);
    assert!(
        !world.names(Kind::POD).iter().any(is_left),
        "leftover pods would hand over their data"
    );
    world.pools().of("media").held.clear();
    world.settle("media").await;
    assert_ne!(secret_value(&world, "media", "password"), password);
}
