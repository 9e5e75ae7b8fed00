//! What has to be so in a cluster of ours and in a real one: each is a test here, and is asked of a real API
//! server in [`truth`](crate::truth).

use std::time::Duration;

use futures_util::{FutureExt, future::BoxFuture};
use infinicache_operator::{
    desired::secrets::{POOL_SECRET, PREVIOUS, entry},
    kinds::Kind,
    plan::rotation::ROTATED,
};
use serde_json::{Value, json};

use tokio::time;

use crate::world::{World, cache_key, key};

/// Something that happens in a cluster, and its name.
pub(crate) type Scenario = (&'static str, fn(World) -> BoxFuture<'static, ()>);

macro_rules! scenarios {
    ($($name:ident),* $(,)?) => {
        mod here {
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
    a_cache_serves_with_a_password_of_its_own,
    a_cache_grows_and_shrinks_and_loses_nothing,
    a_cache_grows_on_demand_and_reports_its_losses,
    a_class_of_nodes_comes_and_goes_and_loses_nothing,
    nodes_are_replaced_and_their_revisions_go,
    what_a_spec_does_not_say_any_more_leaves_the_objects,
    what_others_change_is_put_right_and_what_is_theirs_stays,
    the_secret_of_the_pool_is_another_on_request,
    an_idle_cache_sleeps_and_wakes,
    a_stranger_with_the_name_of_a_part_is_left_as_it_is,
    all_that_belongs_to_a_cache_goes_with_it_and_nothing_else,
    a_cache_that_is_made_anew_begins_empty,
];

/// The smallest cache that survives a loss, with more in its spec.
fn small(max: i32, more: &Value) -> Value {
    let mut spec = json!({ "code": { "data": 2, "parity": 1 }, "nodes": { "max": max } });
    json_patch::merge(&mut spec, more);
    spec
}

async fn have(world: &World, max: i32, more: Value) {
    world.write("media", small(max, &more));
    world.settle("media").await;
    let [status, reason, message] = world.condition("media", "Ready").unwrap();
    assert_eq!([&*status, &*reason], ["True", "Serving"], "{message}");
}

/// What a Secret has under a key.
fn told(world: &World, secret: &str, key: &str) -> Option<String> {
    let secret = world.object(Kind::SECRET, secret).unwrap();
    entry(&serde_json::from_value(secret).unwrap(), key)
}

async fn a_cache_serves_with_a_password_of_its_own(world: World) {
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
    let told = |key: &str| told(&world, &binding, key).unwrap();
    let password = told("password");
    assert_eq!(password.len(), 64);
    assert_eq!(
        told("uri"),
        format!("redis://default:{password}@{host}:6379")
    );
    assert_eq!(
        [told("type"), told("host"), told("port")],
        ["redis", &*host, "6379"]
    );
}

async fn a_cache_grows_and_shrinks_and_loses_nothing(world: World) {
    have(&world, 5, json!({})).await;
    have(&world, 8, json!({})).await;
    assert_eq!(world.names(Kind::NODE).len(), 8);
    world.fill("media", 100);
    have(&world, 4, json!({})).await;
    assert_eq!(world.names(Kind::NODE).len(), 4);
    assert_eq!(world.pools().of("media").held.values().sum::<u64>(), 800);
}

async fn a_cache_grows_on_demand_and_reports_its_losses(world: World) {
    world.report("media", json!({ "wanted_nodes": 2, "epoch": 1 }));
    have(&world, 8, json!({})).await;
    assert_eq!(world.names(Kind::NODE).len(), 2);
    let report = json!({ "wanted_nodes": 5, "lost_objects": 7, "restarted_empty": true });
    world.report("media", report);
    have(&world, 8, json!({})).await;
    assert_eq!(world.names(Kind::NODE).len(), 5);
    let losses = world.cache("media").status.unwrap().losses.unwrap();
    assert_eq!((losses.objects, losses.empty_restarts), (7, 1));
    assert_eq!(
        world.condition("media", "DataLost").unwrap()[1],
        "RestartedEmpty"
    );
}

async fn a_class_of_nodes_comes_and_goes_and_loses_nothing(world: World) {
    let classes = json!([{ "name": "disk", "max": 3, "disk": "100Gi" }]);
    have(&world, 4, json!({ "classes": classes })).await;
    let node = world.object(Kind::NODE, "media-node-disk-2").unwrap();
    assert_eq!(node["metadata"]["labels"]["infinicache.io/class"], "disk");
    let pod = &node["spec"]["template"]["spec"];
    assert_eq!(pod["volumes"][1], json!({ "name": "disk", "emptyDir": {} }));
    assert_eq!(
        pod["containers"][0]["resources"]["requests"]["ephemeral-storage"],
        "100Gi"
    );
    world.fill("media", 100);
    have(&world, 4, json!({})).await;
    assert_eq!(world.names(Kind::NODE).len(), 4);
    assert_eq!(world.pools().of("media").held.values().sum::<u64>(), 700);
}

async fn nodes_are_replaced_and_their_revisions_go(world: World) {
    for memory in ["1Gi", "2Gi", "3Gi"] {
        have(&world, 5, json!({ "nodes": { "memory": memory } })).await;
        assert_eq!(world.names(Kind::REVISION).len(), 5, "one of each node");
        for name in world.names(Kind::NODE) {
            let node = world.object(Kind::NODE, &name).unwrap();
            let container = &node["spec"]["template"]["spec"]["containers"][0];
            assert_eq!(container["resources"]["limits"]["memory"], memory);
        }
    }
}

async fn what_a_spec_does_not_say_any_more_leaves_the_objects(world: World) {
    let tolerations = json!({ "spec": { "tolerations": [{ "key": "cache" }] } });
    let more = json!({
        "proxies": { "podTemplate": tolerations },
        "service": { "annotations": { "a": "b" } },
    });
    have(&world, 5, more).await;
    let pod = || {
        let proxy = world.object(Kind::DEPLOYMENT, "media-proxy").unwrap();
        proxy["spec"]["template"]["spec"].clone()
    };
    assert_eq!(pod()["tolerations"][0]["key"], "cache");
    assert_eq!(world.names(Kind::POLICY), ["media-node", "media-proxy"]);
    have(&world, 5, json!({ "network": { "policies": "None" } })).await;
    assert_eq!(
        pod()["tolerations"][0]["key"],
        "node.kubernetes.io/not-ready"
    );
    let service = world.object(Kind::SERVICE, "media").unwrap();
    assert_eq!(service["metadata"]["annotations"]["a"], Value::Null);
    assert_eq!(world.names(Kind::POLICY), [""; 0]);
}

async fn what_others_change_is_put_right_and_what_is_theirs_stays(world: World) {
    have(&world, 5, json!({})).await;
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

async fn the_secret_of_the_pool_is_another_on_request(world: World) {
    have(&world, 5, json!({})).await;
    let told = |key: &str| told(&world, "media-pool", key);
    let ask = |value: &'static str| {
        world.edit_cache("media", |cache| {
            cache["metadata"]["annotations"]["infinicache.io/rotate"] = json!(value);
        });
    };
    let first = told(POOL_SECRET);
    assert!(first.is_some() && told(PREVIOUS).is_none());
    ask("monday");
    world.reconcile("media").await.unwrap();
    let second = told(POOL_SECRET);
    assert_ne!(second, first);
    assert_eq!(told(PREVIOUS), first);
    // Another request waits for the end of this one.
    ask("tuesday");
    world.reconcile("media").await.unwrap();
    assert_eq!((told(POOL_SECRET), told(PREVIOUS)), (second.clone(), first));
    let reconciling = world.condition("media", "Reconciling").unwrap();
    assert_eq!(reconciling[1], "RotatingSecret");

    // Some minutes later.
    world.edit(Kind::SECRET, "media-pool", |secret| {
        secret["metadata"]["annotations"][ROTATED] = json!("2020-01-01T00:00:00Z monday");
    });
    world.reconcile("media").await.unwrap();
    assert_eq!((told(POOL_SECRET), told(PREVIOUS)), (second.clone(), None));
    world.reconcile("media").await.unwrap();
    assert_eq!(told(PREVIOUS), second, "now that of tuesday");
}

async fn an_idle_cache_sleeps_and_wakes(world: World) {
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
    have(&world, 5, json!({ "idle": { "hibernateAfter": "1h" } })).await;
    assert_eq!((replicas(), are_ready()), (json!(2), false));

    world.pools().of("media").idle = 3600;
    world.reconcile("media").await.unwrap();
    assert_eq!(
        (replicas(), are_ready()),
        (json!(2), true),
        "first the doormen are ready"
    );
    world.settle("media").await;
    assert_eq!(replicas(), 0);
    assert_eq!(
        world.condition("media", "Ready").unwrap()[..2],
        ["True", "Hibernated"]
    );

    // As a doorman does it.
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

async fn a_stranger_with_the_name_of_a_part_is_left_as_it_is(world: World) {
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
    have(&world, 5, json!({})).await;
    let [_, reason, message] = world.condition("media", "Stalled").unwrap();
    assert_eq!(reason, "NameTaken");
    assert_eq!(
        message,
        "Service media exists already, and is not of this cache"
    );
    let service = world.object(Kind::SERVICE, "media").unwrap();
    assert_eq!(service["spec"]["selector"], json!({ "a": "b" }));
    assert_eq!(service["metadata"]["labels"], Value::Null);
}

async fn all_that_belongs_to_a_cache_goes_with_it_and_nothing_else(world: World) {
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
    // Something has started this that is older than the deletion.
    assert_eq!(world.reconcile("media").await.unwrap().again, None);
    world.settle("docs").await;
    assert_eq!(parts(), (docs, Vec::new()));
}

async fn a_cache_that_is_made_anew_begins_empty(world: World) {
    have(&world, 5, json!({})).await;
    world.fill("media", 1);
    // A real server hears of the pods only now, and stamps them.
    world.reconcile("media").await.unwrap();
    let pods = world.names(Kind::POD);
    let password = told(&world, "media", "password");
    // Timestamps of Kubernetes have whole seconds.
    time::sleep(Duration::from_secs(1)).await;
    world.api.state().store.remove(&cache_key("media"));
    world.reconcile("media").await.unwrap();
    world.write("media", small(5, &json!({})));
    world.reconcile("media").await.unwrap();
    assert_eq!(world.condition("media", "Stalled"), None);
    let is_left = |name: &String| pods.contains(name);
    assert!(
        !world.names(Kind::POD).iter().any(is_left),
        "they would hand over what they hold"
    );
    world.pools().of("media").held.clear();
    world.settle("media").await;
    assert_ne!(told(&world, "media", "password"), password);
}
