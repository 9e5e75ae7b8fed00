//! Checks that this operator takes over the caches of the last release without disturbing them.

use infinicache_operator::{finalizer::FINALIZER, kinds::Kind};
use kube::ResourceExt;
use serde_json::{Value, json};

use crate::{plain_pods::apply, world::World};

const RELEASED: &str = "0.2.0";

fn install_operator(world: &mut World, version: &str) {
    let settings = &mut world.context.settings;
    settings.version = version.into();
    settings.proxy_image = format!("proxy:{version}");
    settings.node_image = format!("node:{version}");
}

/// Returns the pods, and what their clients depend on.
fn snapshot(world: &World) -> Vec<Value> {
    let mut all = Vec::new();
    for (kind, path) in [
        (Kind::POD, "/metadata/uid"),
        (Kind::DEPLOYMENT, "/spec"),
        (Kind::DAEMON_SET, "/spec"),
        (Kind::SERVICE, "/spec"),
        (Kind::POLICY, "/spec"),
        (Kind::SECRET, "/data"),
    ] {
        for name in world.names(kind) {
            all.push(json!([
                name,
                world.object(kind, &name).unwrap().pointer(path)
            ]));
        }
    }
    let status = world.status("media");
    for field in [
        "s3Endpoint",
        "mirrorEndpoint",
        "clientEnvironment",
        "unflushed",
    ] {
        assert!(!status[field].is_null(), "status.{field} is missing");
        all.push(status[field].clone());
    }
    for aspect in ["Ready", "WriteBack", "LocalReads", "LinksEncrypted"] {
        all.push(json!(world.condition("media", aspect).expect(aspect)));
    }
    all
}

pub(crate) async fn operator_upgrade_restarts_nothing_and_keeps_features(mut world: World) {
    install_operator(&mut world, RELEASED);
    let report = json!({
        "wanted_nodes": 3,
        "epoch": 1,
        "links": { "mode": "require" },
        "write_back": [{ "bucket": "ckpt", "objects": 1, "bytes": 1024 }],
    });
    world.report("media", report);
    let spec = json!({
        "access": { "encryptLinks": true },
        "buckets": [{ "name": "ckpt", "origin": "s3://mine", "writeBack": {} }],
        "mirrors": [{ "type": "HuggingFace" }],
        "fronts": {},
    });
    apply(&world, spec).await;
    world.fill("media", 100);
    world.settle("media").await;
    let before = snapshot(&world);

    install_operator(&mut world, env!("CARGO_PKG_VERSION"));
    world.settle("media").await;
    assert_eq!(snapshot(&world), before);
    assert_eq!(world.cache("media").finalizers(), [FINALIZER]);
    assert_eq!(
        world.condition("media", "UpdateAvailable").unwrap()[1],
        "OperatorNewer"
    );

    world.report("media", json!({ "wanted_nodes": 4 }));
    world.settle("media").await;
    let added = world.template(Kind::DEPLOYMENT, "media-node-3");
    assert_eq!(
        added["spec"]["containers"][0]["image"],
        format!("node:{RELEASED}")
    );
}

#[tokio::test(start_paused = true)]
async fn status_has_no_endpoint_that_the_running_version_lacks() {
    let mut world = World::new();
    install_operator(&mut world, RELEASED);
    apply(&world, json!({})).await;
    install_operator(&mut world, env!("CARGO_PKG_VERSION"));
    apply(&world, json!({ "buckets": [{ "name": "new" }] })).await;
    assert_eq!(world.status("media")["s3Endpoint"], Value::Null);
}
