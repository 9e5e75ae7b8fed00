//! The proxies of an idle cache go, and come back for the first command.

use infinicache_operator::kinds::Kind;
use serde_json::{Value, json};

use crate::world::{World, key};

fn spec(hibernate_after: Option<&str>) -> Value {
    let mut spec = json!({ "code": { "data": 2, "parity": 1 }, "nodes": { "max": 5 } });
    if let Some(after) = hibernate_after {
        spec["idle"] = json!({ "hibernateAfter": after });
    }
    spec
}

/// A cache that may sleep after an hour, with doormen.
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
async fn a_cache_that_holds_something_does_not_sleep_even_if_its_proxies_are_stopped_by_hand() {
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
async fn a_sleeping_cache_wakes_when_it_may_sleep_no_more_or_has_no_doorman() {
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
async fn each_cache_has_a_port_of_its_own_at_the_doormen() {
    let world = served().await;
    world.write("docs", spec(Some("1h")));
    world.settle("docs").await;
    let port = |name: &str| world.object(Kind::SLICE, name).unwrap()["ports"][0]["port"].clone();
    assert_eq!(
        [port("media-door"), port("docs-door")],
        [json!(20_000), json!(20_001)]
    );
}

#[tokio::test(start_paused = true)]
async fn a_cache_with_tls_sleeps_behind_a_door_that_forwards_to_its_tls_port() {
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
