//! Checks that declared content reaches the proxies, and that its progress reaches the status.

use infinicache_operator::{
    desired::secrets::{PRELOAD, entry},
    kinds::Kind,
};
use serde_json::{Value, json};

use crate::{
    plain_pods::{apply, idle_for},
    world::World,
};

fn verdict(world: &World) -> String {
    world.condition("media", "Preloaded").unwrap()[..2].join(" ")
}

fn loaded(source: &str) -> Value {
    json!({ "source": source, "complete": true })
}

#[tokio::test(start_paused = true)]
async fn condition_waits_for_every_entry_of_the_spec() {
    let world = World::new();
    let entries = json!([{ "source": "data/a" }, { "source": "hf://b/c", "pin": true }]);
    apply(&world, json!({ "fronts": {} })).await;
    let pods = world.names(Kind::POD);
    apply(&world, json!({ "fronts": {}, "preload": entries })).await;
    assert_eq!(world.names(Kind::POD), pods);
    let secret = world.object(Kind::SECRET, "media.preload").unwrap();
    let file = entry(&serde_json::from_value(secret).unwrap(), PRELOAD).unwrap();
    assert_eq!(serde_json::from_str::<Value>(&file).unwrap()[1], entries[1]);
    for (mut model, expected) in [
        (
            json!({ "pinned": false, "complete": true }),
            "False Preloading",
        ),
        (
            json!({ "pinned": true, "failure": "not found" }),
            "False PreloadFailed",
        ),
        (json!({ "pinned": true, "complete": true }), "True Loaded"),
        (
            json!({ "pinned": true, "total_bytes": 4096, "loaded_bytes": 1024 }),
            "False Preloading",
        ),
    ] {
        model["source"] = json!("hf://b/c");
        world.report("media", json!({ "preload": [loaded("data/a"), model] }));
        world.reconcile("media").await.unwrap();
        assert_eq!(verdict(&world), expected);
    }
    let model = &world.status("media")["preload"][1];
    assert_eq!(
        [&model["state"], &model["loaded"], &model["size"]],
        ["Loading", "1Ki", "4Ki"]
    );
    assert_eq!(world.warnings(), ["PreloadFailed"]);
}

#[tokio::test(start_paused = true)]
async fn failing_pin_of_a_client_has_a_condition() {
    let world = World::new();
    apply(&world, json!({})).await;
    let failures = json!({ "hf://a/b": "no room" });
    world.report("media", json!({ "pin_failures": failures }));
    world.reconcile("media").await.unwrap();
    assert_eq!(
        world.condition("media", "PinsCached").unwrap(),
        ["False", "PinFails", "pin hf://a/b: no room"]
    );
    assert_eq!(world.warnings(), ["PinFails"]);
    world.report("media", json!({ "pin_failures": {} }));
    world.reconcile("media").await.unwrap();
    assert_eq!(world.condition("media", "PinsCached"), None);
}

#[tokio::test(start_paused = true)]
async fn failing_origin_has_a_condition_without_any_entry() {
    let world = World::new();
    apply(&world, json!({})).await;
    let failures = json!({ "data/*": "no such bucket" });
    world.report("media", json!({ "origin_failures": failures }));
    world.reconcile("media").await.unwrap();
    assert_eq!(
        world.condition("media", "OriginsReachable").unwrap(),
        ["False", "OriginFails", "origin of data/*: no such bucket"]
    );
    assert_eq!(world.warnings(), ["OriginFails"]);
    world.report("media", json!({ "origin_failures": {} }));
    world.reconcile("media").await.unwrap();
    assert_eq!(world.condition("media", "OriginsReachable"), None);
}

#[tokio::test(start_paused = true)]
async fn unfinished_entry_prevents_and_ends_hibernation() {
    let world = World::new();
    world.start_doormen(1);
    for source in ["data/a", "data/b"] {
        let idle = json!({ "hibernateAfter": "1m" });
        apply(
            &world,
            json!({ "preload": [{ "source": source }], "idle": idle }),
        )
        .await;
        idle_for(&world, 60).await;
        assert_eq!(
            (world.pods("proxy").len(), &*verdict(&world)),
            (2, "False Preloading")
        );
        world.report("media", json!({ "preload": [loaded(source)] }));
        world.settle("media").await;
        assert_eq!(
            (world.pods("proxy").len(), &*verdict(&world)),
            (0, "True Hibernated")
        );
    }
}
