//! Checks that the operator has exactly the permissions that it uses.

use std::{collections::BTreeSet, time::Duration};

use infinicache_manifests::hosts::ZONE_LABEL;
use infinicache_operator::{
    controller::{self, Scope},
    install::rights::{self, Rule},
    kinds::Kind,
};
use k8s_openapi::ByteString;
use serde_json::{Value, json};
use tokio::{sync::oneshot, time};

use crate::{
    api::request::Right,
    world::{World, key},
};

/// Expands `rules` into individual permissions.
pub(crate) fn granted(rules: &[Rule]) -> BTreeSet<Right> {
    let rights = rules.iter().flat_map(|rule| {
        let verbs = rule.verbs.iter();
        let right = move |verb: &&str| Right {
            group: rule.group.into(),
            resource: rule.resource.clone(),
            verb: (*verb).into(),
        };
        verbs.map(right).collect::<Vec<_>>()
    });
    rights.collect()
}

/// Runs the cluster until `is_done` returns true.
async fn until(world: &World, what: &str, mut is_done: impl FnMut() -> bool) {
    for _ in 0..2_000 {
        time::sleep(Duration::from_millis(500)).await;
        world.act();
        world.pass(1);
        if is_done() {
            return;
        }
    }
    let conditions = world.cache("media").status.unwrap().conditions;
    panic!("timed out: {what}: {conditions:?}");
}

#[tokio::test(start_paused = true)]
async fn operator_uses_exactly_its_permissions() {
    let world = World::new();
    let all = granted(&rights::operator());
    world.api.state().granted = Some(all.clone());
    world.start_doormen(1);
    let (stop, stopped) = oneshot::channel::<()>();
    let shutdown = async move {
        let _ = stopped.await;
    };
    let running = controller::run(world.context.clone(), Scope::Cluster, shutdown);
    let running = tokio::spawn(running);
    let spec = |more: Value| {
        let mut spec = json!({ "code": { "data": 2, "parity": 1 } });
        let fields = spec.as_object_mut().unwrap();
        fields.extend(more.as_object().unwrap().clone());
        spec
    };
    let is = |aspect: &str, reason: Option<&str>| {
        let actual = world.condition("media", aspect).map(|it| it[1].clone());
        actual.as_deref() == reason
    };
    let serves = || is("Ready", Some("Serving")) && is("Reconciling", None);

    // A deleted cache with the same name left a pod behind.
    let left = json!({
        "metadata": { "labels": { "infinicache.io/cache": "media" } },
        "spec": { "containers": [{ "image": "node:1" }] },
    });
    world.api.state().store.add(key(Kind::POD, "left"), left);
    world.pass(10);
    let idle = json!({ "hibernateAfter": "1h" });
    world.write(
        "media",
        spec(json!({ "nodes": { "max": 6 }, "idle": idle })),
    );
    until(&world, "the cache serves", serves).await;
    // The last node is created once the first pods of the others have ended. The model ages objects by
    // changing their timestamps, which no watch reports, so the operator has to read them again.
    world.pass(1_000);
    world.edit_cache("media", |cache| {
        cache["metadata"]["annotations"]["aged"] = json!("true");
    });
    until(&world, "all nodes exist", || {
        world.names(Kind::NODE).len() == 6
    })
    .await;
    let host = json!({ "metadata": { "labels": { ZONE_LABEL: "b" } } });
    world.add_in(None, Kind::HOST, "host-1", host);
    let toleration = json!({ "key": "node.kubernetes.io/unreachable", "tolerationSeconds": 300 });
    let pod = world.names(Kind::POD).remove(0);
    world.edit(Kind::POD, &pod, |it| {
        it["spec"]["tolerations"] = json!([toleration]);
        it["spec"]["nodeName"] = json!("host-1");
    });
    let seconds = || {
        world.object(Kind::POD, &pod).unwrap()["spec"]["tolerations"][0]["tolerationSeconds"].take()
    };
    until(&world, "the toleration is shortened", || seconds() == 10).await;
    assert_eq!(
        world.object(Kind::POD, &pod).unwrap()["metadata"]["labels"][ZONE_LABEL],
        "b"
    );
    // Force the watches to restart.
    world.api.state().store.compact();
    // Fewer nodes, no policies and no doormen.
    let network = json!({ "policies": "None" });
    world.write(
        "media",
        spec(json!({ "nodes": { "max": 5 }, "network": network })),
    );
    let is_smaller = || {
        // Ending hibernation replaces the proxies. The new leader does not know the surplus node,
        // which is therefore deleted only once it has scaled to zero.
        world.pass(300);
        world.names(Kind::NODE).len() == 5 && world.names(Kind::POLICY).is_empty()
    };
    until(&world, "the cache has shrunk", is_smaller).await;
    // A rolling update of the nodes.
    let nodes = json!({ "max": 5, "memory": "2Gi" });
    world.write("media", spec(json!({ "nodes": nodes, "network": network })));
    let is_upgraded = || {
        let state = world.api.state();
        let mut used = state.used.iter();
        used.any(|right| right.resource == "revisions" && right.verb == "delete")
    };
    until(&world, "a revision is superseded", is_upgraded).await;
    // Stop the proxies manually twice, so that a repeated event is patched with a count.
    for _ in 0..2 {
        until(&world, "the cache serves", serves).await;
        world.edit(Kind::DEPLOYMENT, "media-proxy", |proxy| {
            proxy["spec"]["replicas"] = json!(0);
        });
        world.act();
        until(&world, "the proxies are restored", || {
            world.object(Kind::DEPLOYMENT, "media-proxy").unwrap()["spec"]["replicas"] == 2
        })
        .await;
    }
    // A cache without Knative loses a node and its fronts.
    let nodes = |max| json!({ "runtime": "Pods", "min": max, "max": max });
    let buckets = json!([{ "name": "ckpt", "origin": "s3://ckpt", "writeBack": {} }]);
    world.write(
        "plain",
        spec(json!({ "nodes": nodes(4), "fronts": {}, "buckets": buckets })),
    );
    let is_local = || {
        world
            .condition("plain", "LocalReads")
            .is_some_and(|it| it[0] == "True")
    };
    until(&world, "the fronts serve", is_local).await;
    world.write(
        "plain",
        spec(json!({ "nodes": nodes(3), "capacity": "1Gi" })),
    );
    until(&world, "both are deleted", || {
        world.object(Kind::DEPLOYMENT, "plain-node-3").is_none() && world.pods("front").is_empty()
    })
    .await;
    assert_eq!(world.condition("plain", "Stalled"), None);
    let _ = stop.send(());
    running.await.unwrap();

    // The operator holds these permissions only so that it can grant them to proxies.
    let is_asked_for = |right: &Right| {
        let right = (&*right.resource, &*right.verb);
        !matches!(
            right,
            ("leases" | "pods" | "services" | "deployments", "get") | ("leases", "update")
        )
    };
    let unused: Vec<Right> = {
        let state = world.api.state();
        let asked_for = all.into_iter().filter(is_asked_for);
        asked_for
            .filter(|right| !state.used.contains(right))
            .collect()
    };
    assert_eq!(unused, []);
    let refused = world.condition("media", "Stalled");
    assert_eq!(refused, None);
}

#[test]
fn secrets_are_never_listed() {
    let secrets = rights::operator()
        .into_iter()
        .filter(|rule| rule.resource == "secrets");
    let verbs: Vec<&str> = secrets.flat_map(|rule| rule.verbs.to_vec()).collect();
    assert_eq!(verbs, ["get", "create", "patch"]);
    let rules: Value = rights::role("any", &rights::operator(), &json!({}))["rules"].take();
    assert!(!rules.to_string().contains('*'));
}

#[tokio::test(start_paused = true)]
async fn old_cache_gets_role_and_uri_without_a_restart() {
    let mut world = World::new();
    world.write(
        "media",
        json!({ "code": { "data": 2, "parity": 1 }, "nodes": { "max": 5 } }),
    );
    world.settle("media").await;
    let role = world.object(Kind::ROLE, "media-leader").unwrap();
    let secret = world.object(Kind::SECRET, "media").unwrap();
    // As the operator of version 0.1 wrote them.
    world.edit(Kind::ROLE, "media-leader", |it| {
        it["rules"] = json!([role["rules"][0]]);
    });
    world.edit(Kind::SECRET, "media", |it| {
        it["data"]["uri"] = json!(ByteString(b"redis://:password@media.acme.svc:6379".into()));
    });
    world.edit(Kind::DEPLOYMENT, "media-proxy", |it| {
        it["spec"]["template"]["spec"]["tolerations"] = json!([]);
    });
    let templates = |world: &World| {
        let parts = [
            (Kind::DEPLOYMENT, "media-proxy"),
            (Kind::NODE, "media-node-0"),
        ];
        parts.map(|(kind, name)| world.object(kind, name).unwrap()["spec"]["template"].take())
    };
    let before = templates(&world);

    world.context.settings.version = "2.0".into();
    world.settle("media").await;
    assert_eq!(templates(&world), before);
    assert_eq!(
        world.object(Kind::SECRET, "media").unwrap()["data"],
        secret["data"]
    );
    let rules = world.object(Kind::ROLE, "media-leader").unwrap()["rules"].take();
    let legacy = rights::role("any", &rights::proxy(), &json!({}))["rules"].take();
    assert_eq!(
        rules.as_array().unwrap()[1..],
        legacy.as_array().unwrap()[..]
    );
}
