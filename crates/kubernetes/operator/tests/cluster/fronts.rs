//! Checks the fronts, and which pods are behind the client Service.

use infinicache_operator::{kinds::Kind, names::RESPONSIVE_LABEL};
use serde_json::{Value, json};

use crate::{
    growth::serving,
    plain_pods::{apply, idle_for, plain},
    world::World,
};

fn service(world: &World) -> Value {
    world.object(Kind::SERVICE, "media").unwrap()["spec"].take()
}

/// Returns the pods that the client Service selects.
fn endpoints(world: &World) -> Vec<String> {
    let selector = &service(world)["selector"];
    let mut pods = world.names(Kind::POD);
    pods.retain(|name| {
        let labels = &world.object(Kind::POD, name).unwrap()["metadata"]["labels"];
        selector
            .as_object()
            .unwrap()
            .iter()
            .all(|(key, value)| labels[key] == *value)
    });
    assert!(!pods.is_empty(), "{selector}");
    pods
}

#[tokio::test(start_paused = true)]
async fn clients_reach_fronts_or_else_proxies() {
    let world = serving(plain(json!({})), 2).await;
    let proxies = world.pods("proxy");
    for (fronts, component, reason) in [
        (
            json!({ "nodeSelector": { "gpu": "true" } }),
            "proxy",
            Some("NoFront"),
        ),
        (json!({}), "front", Some("FrontsReady")),
        (Value::Null, "proxy", None),
    ] {
        apply(&world, json!({ "fronts": fronts })).await;
        assert_eq!(endpoints(&world), world.pods(component));
        let condition = world.condition("media", "LocalReads");
        assert_eq!(condition.as_ref().map(|it| &*it[1]), reason);
        assert_eq!(world.status("media")["proxies"]["ready"], 2);
    }
    assert_eq!(world.names(Kind::DAEMON_SET), [""; 0]);
    assert_eq!(world.names(Kind::POLICY), ["media-node", "media-proxy"]);
    assert_eq!(world.pods("proxy"), proxies);
}

#[tokio::test(start_paused = true)]
async fn reads_are_local_from_kubernetes_1_34() {
    let world = World::new();
    for (minor, distribution, reason) in [
        ("33", Value::Null, "KubernetesTooOld"),
        ("34+", json!("PreferSameNode"), "FrontsReady"),
    ] {
        world.api.state().minor_version = Some(minor);
        apply(&world, json!({ "fronts": {} })).await;
        assert_eq!(service(&world)["trafficDistribution"], distribution);
        assert_eq!(world.condition("media", "LocalReads").unwrap()[1], reason);
    }
}

#[tokio::test(start_paused = true)]
async fn hibernation_leaves_no_pod_and_fronts_return_in_their_version() {
    let mut world = World::new();
    world.start_doormen(1);
    apply(
        &world,
        json!({ "fronts": {}, "idle": { "hibernateAfter": "1m" } }),
    )
    .await;
    let fronts = world.pods("front");
    for version in ["1.0", "2.0"] {
        world.context.settings.version = version.into();
        world.context.settings.proxy_image = format!("proxy:{version}");
        idle_for(&world, 60).await;
        assert_eq!(world.names(Kind::POD), [""; 0]);
        world.edit(Kind::DEPLOYMENT, "media-proxy", |it| {
            it["spec"]["replicas"] = json!(2);
        });
        idle_for(&world, 0).await;
        assert_eq!(endpoints(&world), fronts);
    }
}

#[tokio::test(start_paused = true)]
async fn unresponsive_pod_leaves_the_service_unless_all_are() {
    for (more, component) in [(json!({}), "proxy"), (json!({ "fronts": {} }), "front")] {
        let world = serving(plain(more), 2).await;
        let all = world.pods(component);
        let (first, others) = all.split_at(1);
        for (unreachable, expected) in [(first, others), (&all, &all), (first, others), (&[], &all)]
        {
            world.pools().of("media").unreachable = unreachable.iter().cloned().collect();
            world.reconcile("media").await.unwrap();
            assert_eq!(endpoints(&world), expected);
        }
    }
}

#[tokio::test(start_paused = true)]
async fn proxy_of_an_older_version_stays_in_the_service() {
    let world = serving(json!({}), 3).await;
    world.edit(Kind::POD, &world.pods("proxy")[0], |it| {
        it["metadata"]["labels"]
            .as_object_mut()
            .unwrap()
            .remove(RESPONSIVE_LABEL);
    });
    world.reconcile("media").await.unwrap();
    assert_eq!(endpoints(&world), world.pods("proxy"));
}

#[tokio::test(start_paused = true)]
async fn new_bucket_or_identity_replaces_proxies_and_fronts() {
    let mut more = json!({ "fronts": {} });
    let world = serving(plain(more.clone()), 2).await;
    let servers = || [world.pods("proxy"), world.pods("front")].concat();
    for (field, value) in [
        ("buckets", json!([{ "name": "scratch" }])),
        (
            "proxies",
            json!({ "serviceAccountAnnotations": { "role": "reader" } }),
        ),
    ] {
        let before = servers();
        more[field] = value;
        apply(&world, more.clone()).await;
        assert_eq!(
            servers().iter().filter(|it| !before.contains(it)).count(),
            5
        );
    }
    let account = world.object(Kind::SERVICE_ACCOUNT, "media-proxy").unwrap();
    assert_eq!(account["metadata"]["annotations"]["role"], "reader");
}
