//! Tests changes to a cache: scaling, upgrades and external edits.

use infinicache_operator::{caches, desired::secrets::entry, kinds::Kind};
use serde_json::{Value, json};

use crate::world::{World, key};

/// Returns the spec of a small cache that tolerates one node failure.
fn small(max: i32) -> Value {
    json!({ "code": { "data": 2, "parity": 1 }, "nodes": { "max": max } })
}

async fn served(spec: Value) -> World {
    let world = World::new();
    world.write("media", spec);
    world.settle("media").await;
    world
}

fn fill(world: &World, bytes: u64) {
    let mut state = world.api.state();
    world
        .pools()
        .of("media")
        .fill("media", &mut state.store, bytes);
}

fn rest(world: &World) {
    let mut state = world.api.state();
    world.pools().of("media").rest("media", &mut state.store);
}

/// Returns the number of nodes in the pool.
fn in_pool(world: &World) -> usize {
    let nodes = world.names(Kind::NODE).into_iter();
    let nodes = nodes.filter_map(|name| world.object(Kind::NODE, &name));
    nodes
        .filter(|it| it["metadata"]["labels"]["infinicache.io/pool"].is_string())
        .count()
}

#[tokio::test(start_paused = true)]
async fn unneeded_nodes_are_created_in_small_batches() {
    let world = World::new();
    world.write("media", small(20));
    // The report of this proxy has no `wanted_nodes`.
    world.run("media", 1, 0).await;
    world.act();
    world.reconcile("media").await.unwrap();
    assert_eq!(in_pool(&world), 5, "a value needs 3, and 2 are spare");
    world.reconcile("media").await.unwrap();
    assert_eq!(in_pool(&world), 5, "Knative has not started their pods yet");
    for _ in 0..5 {
        world.act();
        world.reconcile("media").await.unwrap();
    }
    assert_eq!(in_pool(&world), 5, "their first pods are still there");
    world.pass(800);
    rest(&world);
    world.reconcile("media").await.unwrap();
    assert_eq!(in_pool(&world), 9);
    world.settle("media").await;
    assert_eq!(in_pool(&world), 20);
}

#[tokio::test(start_paused = true)]
async fn fully_used_pool_grows_without_waiting() {
    let world = served(small(5)).await;
    fill(&world, 100);
    world.write("media", small(12));
    for _ in 0..12 {
        world.reconcile("media").await.unwrap();
        world.act();
        fill(&world, 1);
    }
    assert_eq!(in_pool(&world), 12);
}

#[tokio::test(start_paused = true)]
async fn shrinking_drains_one_node_at_a_time_without_loss() {
    let world = served(small(9)).await;
    fill(&world, 100);
    world.write("media", small(4));
    let mut fewest = in_pool(&world);
    for _ in 0..100 {
        world.reconcile("media").await.unwrap();
        let defined = world.names(Kind::NODE).len();
        assert!(
            defined - in_pool(&world) <= 1,
            "at most `parity` nodes drain concurrently"
        );
        assert_eq!(world.pools().lost(&world.api.state().store), [""; 0]);
        fewest = fewest.min(in_pool(&world));
        world.act();
    }
    assert_eq!((fewest, world.names(Kind::NODE).len()), (4, 4));
    assert_eq!(world.pools().of("media").held.values().sum::<u64>(), 900);
    assert_eq!(world.condition("media", "Reconciling"), None);
}

#[tokio::test(start_paused = true)]
async fn draining_nodes_rejoin_when_scaled_up_again() {
    let world = served(small(6)).await;
    fill(&world, 100);
    world.write("media", small(5));
    world.reconcile("media").await.unwrap();
    assert_eq!(in_pool(&world), 5);
    world.write("media", small(6));
    world.settle("media").await;
    assert_eq!(in_pool(&world), 6);
}

#[tokio::test(start_paused = true)]
async fn nodes_are_updated_in_batches_of_parity() {
    let mut spec = json!({ "code": { "data": 4, "parity": 2 }, "nodes": { "max": 8 } });
    let world = served(spec.clone()).await;
    fill(&world, 1);
    let memory = |name: &str| {
        let node = world.object(Kind::NODE, name).unwrap();
        let container = &node["spec"]["template"]["spec"]["containers"][0];
        container["resources"]["limits"]["memory"]
            .as_str()
            .unwrap()
            .to_owned()
    };
    spec["nodes"]["memory"] = json!("2Gi");
    world.write("media", spec);
    let mut done = 0;
    for _ in 0..100 {
        world.reconcile("media").await.unwrap();
        let new = world
            .names(Kind::NODE)
            .iter()
            .filter(|name| memory(name) == "2Gi")
            .count();
        assert!(new - done <= 2, "{done} and then {new}");
        done = new;
        world.act();
    }
    assert_eq!(done, 8);
}

#[tokio::test(start_paused = true)]
async fn nodes_are_updated_after_all_proxies() {
    let world = served(small(5)).await;
    let mut spec = small(5);
    spec["nodes"]["memory"] = json!("2Gi");
    world.write("media", spec);
    let has_changed = |name: String| {
        let node = world.object(Kind::NODE, &name).unwrap();
        let container = &node["spec"]["template"]["spec"]["containers"][0];
        container["resources"]["limits"]["memory"] == "2Gi"
    };
    let changed = || {
        world
            .names(Kind::NODE)
            .into_iter()
            .filter(|name| has_changed(name.clone()))
            .count()
    };
    for _ in 0..2 {
        world.reconcile("media").await.unwrap();
        assert_eq!(changed(), 0, "proxies get the new node capacity first");
    }
    for _ in 0..3 {
        world.act();
    }
    world.reconcile("media").await.unwrap();
    assert_eq!(changed(), 1);
}

#[tokio::test(start_paused = true)]
async fn broken_template_stops_at_first_batch_until_fixed() {
    let with = |image: &str| {
        let mut spec = small(6);
        spec["images"] = json!({ "node": image });
        spec
    };
    let world = served(with("node:1")).await;
    world.write("media", with("missing:2"));
    for _ in 0..20 {
        world.reconcile("media").await.unwrap();
        world.act();
    }
    let broken = world.names(Kind::NODE).into_iter().filter(|name| {
        let node = world.object(Kind::NODE, name).unwrap();
        node["status"]["conditions"][0]["status"] == "False"
    });
    assert_eq!(broken.count(), 1);
    let [_, reason, message] = world.condition("media", "Stalled").unwrap();
    assert_eq!(reason, "ImagePull");
    assert!(message.contains("missing:2"), "{message}");
    let ready = world.condition("media", "Ready").unwrap();
    assert_eq!(ready[1], "Serving", "the other nodes are unchanged");

    world.write("media", with("node:3"));
    world.settle("media").await;
    assert_eq!(world.condition("media", "Stalled"), None);
}

#[tokio::test(start_paused = true)]
async fn newer_operator_upgrades_pods_only_on_request() {
    let mut world = served(small(5)).await;
    let pods = world.names(Kind::POD);
    world.context.settings.version = "2.0".into();
    world.context.settings.proxy_image = "proxy:2.0".into();
    world.context.settings.node_image = "node:2.0".into();
    world.settle("media").await;
    assert_eq!(world.names(Kind::POD), pods);
    let [status, reason, message] = world.condition("media", "UpdateAvailable").unwrap();
    assert_eq!([&*status, &*reason], ["True", "OperatorNewer"]);
    assert!(message.contains("set spec.version to 2.0"), "{message}");

    let mut spec = small(5);
    spec["version"] = json!("2.0");
    world.write("media", spec);
    world.settle("media").await;
    assert_eq!(world.condition("media", "UpdateAvailable"), None);
    let state = world.api.state();
    let proxy = &state.store.objects[&key(Kind::DEPLOYMENT, "media-proxy")];
    let container = &proxy["spec"]["template"]["spec"]["containers"][0];
    assert_eq!(container["image"], "proxy:2.0");
}

#[tokio::test(start_paused = true)]
async fn status_reports_proxy_count_and_leader() {
    let world = served(small(5)).await;
    let counts = |world: &World| world.cache("media").status.unwrap().proxies.unwrap();
    let proxies = counts(&world);
    assert_eq!((proxies.replicas, proxies.ready), (2, 2));
    assert!(world.names(Kind::POD).contains(&proxies.leader.unwrap()));

    let mut spec = small(5);
    spec["proxies"] = json!({ "replicas": 3 });
    world.write("media", spec.clone());
    world.settle("media").await;
    assert_eq!(counts(&world).ready, 3);
}

#[tokio::test(start_paused = true)]
async fn binding_secret_follows_password_and_auth_mode() {
    let world = served(small(5)).await;
    let value = |key: &str| {
        let secret = world.object(Kind::SECRET, "media").unwrap();
        entry(&serde_json::from_value(secret).unwrap(), key)
    };
    let pool = || world.object(Kind::SECRET, "media-pool").unwrap()["data"].clone();
    let before = pool();
    world.edit(Kind::SECRET, "media", |secret| {
        secret["data"]["password"] = json!("aHVudGVyMg==");
    });
    world.settle("media").await;
    assert_eq!(value("password").as_deref(), Some("hunter2"));
    assert_eq!(
        value("uri").unwrap(),
        "redis://default:hunter2@media.acme.svc:6379"
    );

    let mut spec = small(5);
    spec["access"] = json!({ "authentication": "None" });
    world.write("media", spec);
    world.settle("media").await;
    assert_eq!(value("password"), None);
    assert_eq!(value("uri").unwrap(), "redis://media.acme.svc:6379");
    assert_eq!(pool(), before);
}

#[tokio::test(start_paused = true)]
async fn proxies_get_the_otlp_endpoint() {
    let mut spec = small(5);
    spec["proxies"] = json!({ "otlpEndpoint": "http://collector:4318" });
    let world = served(spec).await;
    let proxies = world.object(Kind::DEPLOYMENT, "media-proxy").unwrap();
    let variables = &proxies["spec"]["template"]["spec"]["containers"][0]["env"];
    let expected = json!({ "name": "INFINICACHE_OTLP_ENDPOINT", "value": "http://collector:4318" });
    assert!(variables.as_array().unwrap().contains(&expected));
}

#[tokio::test(start_paused = true)]
async fn proxies_get_the_store_and_policies() {
    let mut spec = small(5);
    spec["store"] = json!({ "url": "s3://bucket/media", "parkAfter": "5m" });
    spec["policies"] =
        json!([{ "prefix": "layers/", "ttl": "24h", "origin": "s3://layers/{key}" }]);
    let world = served(spec).await;
    let pod = &world.object(Kind::DEPLOYMENT, "media-proxy").unwrap()["spec"]["template"];
    let variables = pod["spec"]["containers"][0]["env"].as_array().unwrap();
    assert!(variables.contains(&json!({ "name": "INFINICACHE_PARK_AFTER", "value": "5m" })));
    let policies = &pod["metadata"]["annotations"]["infinicache.io/policies"];
    assert_eq!(policies, "layers/* ttl=24h origin=s3://layers/{key}\n");
}

#[tokio::test(start_paused = true)]
async fn added_policy_is_rolled_out_with_existing_ones() {
    const JOB: &str = "jobs/a/1/* ttl=604800s class=disk code=copies quota=1GiB warm=1000 until=2027-01-31T12:00:00Z\n";
    let mut spec = small(3);
    spec["policies"] = json!([{ "prefix": "", "ttl": "1h" }]);
    let world = served(spec).await;
    let add = |text: &str| Ok((format!("{text}{JOB}"), ()));
    caches::edit_policies(&world.api.client(), &"acme/media".parse().unwrap(), add)
        .await
        .unwrap();
    let (client, name) = (world.api.client(), "acme/media".parse().unwrap());
    let is_applied = async || {
        let applied = caches::rollout::until_policies_apply(&client, &name);
        let applied = tokio::time::timeout(std::time::Duration::from_secs(2), applied);
        applied.await.map(Result::unwrap).is_ok()
    };
    assert!(!is_applied().await, "the Deployment is unchanged");
    world.reconcile("media").await.unwrap();
    assert!(!is_applied().await, "the old pods still run");
    world.settle("media").await;
    assert!(is_applied().await);
    let proxy = world.object(Kind::DEPLOYMENT, "media-proxy").unwrap();
    let annotations = &proxy["spec"]["template"]["metadata"]["annotations"];
    assert_eq!(
        annotations["infinicache.io/policies"],
        format!("* ttl=1h\n{JOB}")
    );
}
