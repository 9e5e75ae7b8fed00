//! Checks that new credentials for the backing store reach the proxies.

use infinicache_operator::kinds::Kind;
use serde_json::json;

use crate::world::{World, key};

#[tokio::test(start_paused = true)]
async fn proxies_restart_only_when_the_keys_change() {
    let world = World::new();
    let create = |data: &str| {
        let secret = json!({ "metadata": {}, "data": { "AWS_SECRET_ACCESS_KEY": data } });
        world.api.state().store.add(key(Kind::SECRET, "s3"), secret);
    };
    let template = async || {
        world.settle("media").await;
        let proxies = world.object(Kind::DEPLOYMENT, "media-proxy").unwrap();
        proxies["spec"]["template"].clone()
    };
    create("b2xk");
    let store = json!({ "url": "s3://bucket/media", "secretRef": { "name": "s3" } });
    let code = json!({ "data": 2, "parity": 1 });
    world.write(
        "media",
        json!({ "code": code, "nodes": { "max": 5 }, "store": store }),
    );
    let first = template().await;

    world.edit(Kind::SECRET, "s3", |it| {
        it["metadata"]["labels"]["a"] = json!("b");
    });
    assert_eq!(template().await, first, "only the metadata changed");
    world.api.state().store.remove(&key(Kind::SECRET, "s3"));
    assert_eq!(template().await, first, "new pods could not start");
    create("b2xk");
    assert_eq!(template().await, first, "the same keys are back");

    world.edit(Kind::SECRET, "s3", |it| {
        it["data"]["AWS_SECRET_ACCESS_KEY"] = json!("bmV3");
    });
    assert_ne!(template().await, first);
}
