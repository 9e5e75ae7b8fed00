//! Checks that the proxies of an idle cache are stopped, and restarted when needed.

use infinicache_operator::kinds::Kind;
use k8s_openapi::jiff::Timestamp;
use serde_json::{Value, json};

use crate::world::{World, cache_key, key};

fn spec(hibernate_after: Option<&str>) -> Value {
    let mut spec = json!({ "code": { "data": 2, "parity": 1 }, "nodes": { "max": 5 } });
    if let Some(after) = hibernate_after {
        spec["idle"] = json!({ "hibernateAfter": after });
    }
    spec
}

/// Returns a cluster with doormen and a cache that hibernates after an hour.
async fn served() -> World {
    let world = World::new();
    world.start_doormen(2);
    world.write("media", spec(Some("1h")));
    world.settle("media").await;
    world
}

fn replicas(world: &World) -> Value {
    world.object(Kind::DEPLOYMENT, "media-proxy").unwrap()["spec"]["replicas"].clone()
}

#[tokio::test(start_paused = true)]
async fn cache_with_data_never_hibernates() {
    let world = served().await;
    {
        let mut state = world.api.state();
        let mut pools = world.pools();
        pools.of("media").fill("media", &mut state.store, 1);
        pools.of("media").idle = 100_000;
    }
    world.settle("media").await;
    assert_eq!(replicas(&world), 2);
    world.edit(Kind::DEPLOYMENT, "media-proxy", |proxy| {
        proxy["spec"]["replicas"] = json!(0);
    });
    world.settle("media").await;
    assert_eq!(replicas(&world), 2);
}

#[tokio::test(start_paused = true)]
async fn cache_wakes_if_hibernation_or_doormen_are_removed() {
    for is_doorman_lost in [false, true] {
        let world = served().await;
        world.pools().of("media").idle = 3600;
        world.settle("media").await;
        assert_eq!(replicas(&world), 0);
        world.pools().of("media").idle = 0;
        if is_doorman_lost {
            let mut state = world.api.state();
            let doormen = state.store.objects.keys();
            let doormen = doormen.filter(|key| key.1.starts_with("doorman-"));
            for key in doormen.cloned().collect::<Vec<_>>() {
                state.store.remove(&key);
            }
        } else {
            world.write("media", spec(None));
        }
        world.settle("media").await;
        assert_eq!(replicas(&world), 2);
        assert_eq!(world.names(Kind::SLICE).is_empty(), !is_doorman_lost);
    }
}

#[tokio::test(start_paused = true)]
async fn idle_report_of_a_stopping_leader_does_not_undo_a_wake() {
    let world = served().await;
    world.pools().of("media").idle = 3600;
    for _ in 0..3 {
        world.reconcile("media").await.unwrap();
    }
    assert_eq!(replicas(&world), 0);
    for pod in world.pods("proxy") {
        let now = json!(Timestamp::now().to_string());
        world.edit(Kind::POD, &pod, |it| {
            it["metadata"]["deletionTimestamp"] = now;
        });
    }
    world.edit(Kind::DEPLOYMENT, "media-proxy", |it| {
        it["spec"]["replicas"] = json!(2);
    });
    world.reconcile("media").await.unwrap();
    assert_eq!(replicas(&world), 2);
}

#[tokio::test(start_paused = true)]
async fn each_cache_has_its_own_doorman_port() {
    let world = served().await;
    let mut with_bucket = spec(Some("1h"));
    with_bucket["buckets"] = json!([{ "name": "scratch" }]);
    for name in ["docs", "media", "docs"] {
        world.write(name, with_bucket.clone());
        world.settle(name).await;
    }
    let ports = |name: &str| {
        let door = world.object(Kind::SLICE, name).unwrap();
        [0, 1].map(|index| door["ports"][index]["port"].clone())
    };
    assert_eq!(
        [ports("media-door"), ports("docs-door")],
        [[20_000, 20_003], [20_001, 20_002]]
    );
}

#[tokio::test(start_paused = true)]
async fn tls_cache_hibernates_behind_a_tls_door() {
    let world = World::new();
    world.start_doormen(2);
    let secret = json!({ "data": { "tls.crt": "", "tls.key": "" } });
    world
        .api
        .state()
        .store
        .add(key(Kind::SECRET, "tls"), secret);
    let mut spec = spec(Some("1h"));
    spec["access"] = json!({ "tls": { "secretRef": { "name": "tls" } } });
    world.write("media", spec);
    world.settle("media").await;
    world.pools().of("media").idle = 3600;
    world.settle("media").await;
    assert_eq!(replicas(&world), 0);
    let door = world.object(Kind::SLICE, "media-door").unwrap();
    assert_eq!(
        door["metadata"]["annotations"]["infinicache.io/login"],
        "tls"
    );
    let policy = world.object(Kind::POLICY, "media-proxy").unwrap();
    let of_doorman = policy["spec"]["ingress"]
        .as_array()
        .unwrap()
        .last()
        .unwrap();
    assert_eq!(of_doorman["ports"][0]["port"], 6390);
}

#[tokio::test(start_paused = true)]
async fn reused_doorman_port_is_never_open_to_the_previous_clients() {
    let world = served().await;
    let open = || -> Vec<String> {
        let state = world.api.state();
        let all = state.store.objects.iter();
        let policies =
            all.filter(|(key, _)| key.0.namespace.as_deref() == Some("infinicache-system"));
        let open =
            policies.filter(|(_, it)| it["spec"]["ingress"][0]["ports"][0]["port"] == 20_000);
        open.map(|(key, _)| key.1.clone()).collect()
    };
    assert_eq!(open(), ["door.acme.media"]);
    world.api.state().store.remove(&cache_key("media"));
    world.act();
    world.write("docs", spec(Some("1h")));
    for _ in 0..4 {
        world.run("docs", 1, 0).await;
        if world.object(Kind::SLICE, "docs-door").is_some() {
            assert!(open().iter().all(|it| it == "door.acme.docs"));
        }
    }
    assert_eq!(open(), ["door.acme.docs"]);
}
