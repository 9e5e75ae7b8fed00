//! Checks which caches encrypt their links, and that a switch never separates their processes.

use std::collections::BTreeSet;

use infinicache_operator::{kinds::Kind, names::LINKS_LABEL};
use serde_json::{Value, json};

use crate::world::{World, key};

fn tls() -> Value {
    json!({ "tls": { "secretRef": { "name": "tls" } } })
}

async fn created_with(access: Value) -> World {
    let world = World::new();
    let data = json!({ "tls.crt": "eA==", "tls.key": "eA==" });
    world.add_in(Some("acme"), Kind::SECRET, "tls", json!({ "data": data }));
    world.report("media", json!({ "wanted_nodes": 3 }));
    change(&world, access, 0).await;
    world
}

/// Sets `spec.access`, and runs the cluster while the leader has `plain_nodes`. Returns the final mode.
async fn change(world: &World, access: Value, plain_nodes: u32) -> String {
    world.write("media", json!({ "access": access, "fronts": {} }));
    let mut modes = BTreeSet::new();
    for _ in 0..15 {
        world.run("media", 1, 10).await;
        let mode_of = |name: &String| {
            let pod = world.object(Kind::POD, name).unwrap();
            pod["metadata"]["labels"][LINKS_LABEL]
                .as_str()
                .unwrap_or("off")
                .to_owned()
        };
        let pods = [world.pods("proxy"), world.pods("front")].concat();
        modes = pods.iter().map(mode_of).collect();
        assert!(!modes.contains("off") || !modes.contains("require"));
        if let Some(mode) = pods.first().map(mode_of) {
            world.report(
                "media",
                json!({ "links": { "mode": mode, "plain_nodes": plain_nodes } }),
            );
        }
    }
    assert_eq!(modes.len(), 1, "{modes:?}");
    modes.pop_first().unwrap()
}

fn reason(world: &World) -> Option<String> {
    world
        .condition("media", "LinksEncrypted")
        .map(|[_, reason, _]| reason)
}

#[tokio::test(start_paused = true)]
async fn only_a_cache_that_was_created_with_tls_encrypts_by_default() {
    for (first, expected) in [(tls(), "require"), (json!({}), "off")] {
        let world = created_with(first).await;
        assert_eq!(change(&world, tls(), 0).await, expected);
        world
            .api
            .state()
            .store
            .remove(&key(Kind::DEPLOYMENT, "media-proxy"));
        assert_eq!(change(&world, tls(), 0).await, expected);
        for (kind, name) in [
            (Kind::DEPLOYMENT, "media-proxy"),
            (Kind::DAEMON_SET, "media-front"),
        ] {
            let variable = json!({ "name": "INFINICACHE_ENCRYPT_LINKS", "value": "require" });
            let template = world.template(kind, name);
            let variables = template["spec"]["containers"][0]["env"].as_array().unwrap();
            assert_eq!(variables.contains(&variable), expected == "require");
        }
    }
}

#[tokio::test(start_paused = true)]
async fn switch_waits_for_plain_nodes_and_replaces_none() {
    let world = created_with(json!({})).await;
    let node = world.template(Kind::NODE, "media-node-0");
    for (is_on, plain_nodes, mode, expected) in [
        (true, 1, "prefer", Some("Switching")),
        (true, 0, "require", Some("Required")),
        (false, 0, "off", None),
        (true, 0, "require", Some("Required")),
    ] {
        assert_eq!(
            change(&world, json!({ "encryptLinks": is_on }), plain_nodes).await,
            mode
        );
        assert_eq!(reason(&world).as_deref(), expected);
    }
    assert_eq!(world.template(Kind::NODE, "media-node-0"), node);
}

#[tokio::test(start_paused = true)]
async fn image_that_ignores_the_setting_is_reported() {
    let world = created_with(tls()).await;
    world.report("media", json!({ "links": { "mode": "off" } }));
    world.reconcile("media").await.unwrap();
    assert_eq!(reason(&world).unwrap(), "Unsupported");
    assert!(world.warnings().contains(&"Unsupported".into()));
}
