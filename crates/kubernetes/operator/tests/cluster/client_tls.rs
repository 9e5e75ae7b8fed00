//! Checks that the addresses for clients follow the pods when TLS is switched on or off.

use infinicache_operator::{desired::secrets::entry, kinds::Kind};
use serde_json::{Value, json};

use crate::{growth::serving, plain_pods::plain, world::World};

fn spec(has_tls: bool, fronts: &Value, image: &str) -> Value {
    plain(json!({
        "access": { "tls": has_tls.then(|| json!({ "secretRef": { "name": "cert" } })) },
        "buckets": [{ "name": "data" }],
        "fronts": fronts,
        "images": { "proxy": image },
    }))
}

/// Returns whether the Secrets and the status tell clients to use TLS. They must agree.
fn publishes_tls(world: &World) -> bool {
    let value = |secret: &str, key: &str| {
        let secret = serde_json::from_value(world.object(Kind::SECRET, secret).unwrap());
        entry(&secret.unwrap(), key)
    };
    let has_tls = value("media", "uri").unwrap().starts_with("rediss:");
    for url in [
        value("media-client-env", "AWS_ENDPOINT_URL"),
        value("media-library-env", "INFINICACHE_SERVERS"),
        world.cache("media").status.unwrap().s3_endpoint,
    ] {
        assert_eq!(url.unwrap().starts_with("https:"), has_tls);
    }
    assert_eq!(
        value("media-client-env", "AWS_ALLOW_HTTP").is_none(),
        has_tls
    );
    has_tls
}

/// Returns the ports that the proxies' policy opens to clients.
fn open_ports(world: &World) -> Vec<Value> {
    let policy = world.object(Kind::POLICY, "media-proxy").unwrap();
    let ports = policy["spec"]["ingress"][0]["ports"].as_array().unwrap();
    ports.iter().map(|port| port["port"].clone()).collect()
}

#[tokio::test(start_paused = true)]
async fn addresses_change_only_when_pods_serve_them() {
    for fronts in [Value::Null, json!({})] {
        let world = serving(spec(false, &fronts, "proxy:1"), 3).await;
        world.write("media", spec(true, &fronts, "proxy:1"));
        world.settle("media").await;
        assert_eq!(
            world.condition("media", "Stalled").unwrap()[1],
            "SecretMissing"
        );
        assert!(!publishes_tls(&world));
        assert!(open_ports(&world).contains(&json!(6379)));

        let certificate = json!({ "data": { "tls.crt": "", "tls.key": "" } });
        world.add_in(Some("acme"), Kind::SECRET, "cert", certificate);
        world.settle("media").await;
        assert!(publishes_tls(&world));
        assert_eq!(open_ports(&world), [6390, 9000]);

        world.write("media", spec(false, &fronts, "missing"));
        world.settle("media").await;
        assert!(publishes_tls(&world));
        assert!(open_ports(&world).contains(&json!(6390)));

        world.write("media", spec(false, &fronts, "proxy:1"));
        world.settle("media").await;
        assert!(!publishes_tls(&world));
        assert_eq!(open_ports(&world), [6379, 9000]);
    }
}
