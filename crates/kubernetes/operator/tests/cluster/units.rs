//! Tests the accepted formats of sizes, durations, dates and passwords in a `Cache`.

use infinicache_operator::{caches, desired::secrets::entry, kinds::Kind};
use k8s_openapi::ByteString;
use serde_json::{Value, json};

use crate::world::{World, key};

fn world_with(mut spec: Value) -> World {
    let world = World::new();
    spec["code"] = json!({ "data": 2, "parity": 1 });
    spec["nodes"]["max"] = json!(3);
    world.write("media", spec);
    world
}

#[tokio::test(start_paused = true)]
async fn pods_get_formats_that_older_proxies_accept() {
    let policies = json!([
        { "prefix": "a/", "ttl": "1d", "quota": "300 mib", "until": "2027-01-31T14:00+02:00" },
    ]);
    let world = world_with(json!({
        "nodes": { "memory": "1e9", "surviveOutage": "5 min" },
        "proxies": { "memory": "2gb" },
        "store": { "url": "s3://b", "backupAfter": "1h30m", "capacity": "1.5Ti" },
        "policies": policies,
    }));
    world.settle("media").await;
    let pod = |kind, name| world.object(kind, name).unwrap()["spec"]["template"].clone();
    let memory =
        |pod: &Value| pod["spec"]["containers"][0]["resources"]["limits"]["memory"].clone();
    let proxy = pod(Kind::DEPLOYMENT, "media-proxy");
    assert_eq!(memory(&proxy), "2Gi");
    assert_eq!(memory(&pod(Kind::NODE, "media-node-0")), "1000000000");
    assert_eq!(
        proxy["metadata"]["annotations"]["infinicache.io/policies"],
        "a/* ttl=86400s quota=300MiB until=2027-01-31T12:00:00Z\n"
    );
    let variables = proxy["spec"]["containers"][0]["env"].as_array().unwrap();
    for (name, value) in [
        ("INFINICACHE_BACKUP_AFTER", "5400s"),
        ("INFINICACHE_STORE_MAX_BYTES", "1536GiB"),
    ] {
        assert!(variables.contains(&json!({ "name": name, "value": value })));
    }

    let (client, name) = (world.api.client(), "acme/media".parse().unwrap());
    let add = |text: &str| Ok((format!("{text}b/* ttl=1s\n"), ()));
    caches::edit_policies(&client, &name, add).await.unwrap();
    let edited = caches::get(&client, &name).await.unwrap().spec.policies;
    let added = json!({ "prefix": "b/", "ttl": "1s" });
    assert_eq!(json!(edited), json!([policies[0], added]));
}

#[tokio::test(start_paused = true)]
async fn limits_apply_in_every_format() {
    for (spec, message) in [
        (
            json!({ "nodes": { "memory": "1 mb" } }),
            r#"nodes.memory "1 mb": must be at least 64MiB"#,
        ),
        (
            json!({ "nodes": { "surviveOutage": "1d" } }),
            r#"nodes.surviveOutage "1d": must be at most 1h"#,
        ),
        (
            json!({ "idle": { "hibernateAfter": "30" } }),
            r#"idle.hibernateAfter "30": must be at least 1m"#,
        ),
        (
            json!({ "classes": [{ "name": "far", "max": 2, "memory": "1k" }] }),
            r#"classes: far: memory "1k": must be at least 64MiB"#,
        ),
    ] {
        let world = world_with(spec);
        for _ in 0..2 {
            world.reconcile("media").await.unwrap();
        }
        let [_, reason, actual] = world.condition("media", "Stalled").unwrap();
        assert_eq!(reason, "InvalidSpec");
        assert!(actual.contains(message), "{actual}");
    }
}

#[tokio::test(start_paused = true)]
async fn binding_password_is_decoded_like_the_proxy_does() {
    let world = world_with(json!({ "access": { "passwordSecretRef": { "name": "pw" } } }));
    let saved = ByteString("\u{FEFF}hunter2\r\n".into());
    let secret = json!({ "metadata": { "name": "pw" }, "data": { "password": saved } });
    world.api.state().store.add(key(Kind::SECRET, "pw"), secret);
    world.settle("media").await;
    let binding = serde_json::from_value(world.object(Kind::SECRET, "media").unwrap()).unwrap();
    assert_eq!(entry(&binding, "password").unwrap(), "hunter2");
}
