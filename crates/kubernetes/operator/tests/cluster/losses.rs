//! Checks that lost values are counted across leaders, and reported for a day.

use infinicache_operator::{Context, kinds::Kind};
use serde_json::{Value, json};

use crate::{
    growth::serving,
    world::{World, key},
};

/// Reconciles twice, each time by a new operator, and returns the number of lost values.
async fn lost_after(world: &mut World, report: Value) -> Value {
    world.report("media", report);
    for _ in 0..2 {
        let old = world.context.clone();
        world.context = Context::new(old.client, old.proxies, old.settings);
        world.reconcile("media").await.unwrap();
    }
    world.status("media")["losses"]["objects"].take()
}

fn reason(world: &World) -> Option<String> {
    world
        .condition("media", "DataLost")
        .map(|[_, reason, _]| reason)
}

fn count_warnings(world: &World, reason: &str) -> usize {
    world.warnings().iter().filter(|it| *it == reason).count()
}

#[tokio::test(start_paused = true)]
async fn lost_values_add_up_across_leaders_and_operators() {
    let mut world = serving(json!({}), 3).await;
    assert_eq!(reason(&world), None);
    for (report, total) in [
        (json!({ "lost_objects": 13 }), 13),
        (json!({ "lost_objects": 15 }), 15),
        (
            json!({ "closed": "loading", "epoch": 2, "lost_objects": 0 }),
            15,
        ),
        (json!({ "closed": null, "lost_objects": 15 }), 30),
        (json!({ "epoch": 3, "lost_objects": 0 }), 30),
        (json!({ "closed": "no_node", "lost_objects": 1 }), 31),
    ] {
        assert_eq!(lost_after(&mut world, report).await, total);
        assert_eq!(reason(&world).unwrap(), "ObjectsLost");
    }
    assert_eq!(count_warnings(&world, "ObjectsLost"), 4);

    world.edit_cache("media", |cache| {
        cache["status"]["losses"]["lastLossAt"] = json!("2020-01-01T00:00:00Z");
    });
    assert_eq!(lost_after(&mut world, json!({})).await, 31);
    assert_eq!(reason(&world), None);
}

#[tokio::test(start_paused = true)]
async fn losses_without_an_epoch_are_counted_by_pod() {
    let mut world = serving(json!({}), 3).await;
    assert_eq!(
        lost_after(&mut world, json!({ "epoch": 0, "lost_objects": 4 })).await,
        4
    );
    assert_eq!(
        lost_after(&mut world, json!({ "lost_objects": 1 })).await,
        5,
        "it restarted"
    );
    let leader = world.status("media")["proxies"]["leader"].take();
    world
        .api
        .state()
        .store
        .remove(&key(Kind::POD, leader.as_str().unwrap()));
    assert_eq!(lost_after(&mut world, json!({})).await, 6);
}

#[tokio::test(start_paused = true)]
async fn empty_restart_is_reported_until_acknowledged() {
    let mut world = serving(json!({}), 3).await;
    for report in [
        json!({ "epoch": 2, "restarted_empty": true }),
        json!({ "closed": "loading" }),
        json!({ "closed": null }),
        json!({ "epoch": 3, "restarted_empty": false }),
    ] {
        lost_after(&mut world, report).await;
        assert_eq!(reason(&world).unwrap(), "RestartedEmpty");
        assert_eq!(world.status("media")["losses"]["emptyRestarts"], 1);
    }
    assert_eq!(count_warnings(&world, "RestartedEmpty"), 1);

    let acknowledge = |world: &World, value: &str| {
        world.edit_cache("media", |cache| {
            cache["metadata"]["annotations"]["infinicache.io/losses-seen"] = json!(value);
        });
    };
    acknowledge(&world, "monday");
    lost_after(&mut world, json!({})).await;
    assert_eq!(reason(&world), None);
    lost_after(&mut world, json!({ "lost_objects": 1 })).await;
    assert_eq!(
        reason(&world).unwrap(),
        "ObjectsLost",
        "an acknowledgment does not cover later losses"
    );
}

#[tokio::test(start_paused = true)]
async fn first_start_without_quorum_is_not_a_loss() {
    let world = World::new();
    world.report(
        "media",
        json!({ "wanted_nodes": 3, "epoch": 1, "restarted_empty": true }),
    );
    world.write("media", json!({}));
    world.settle("media").await;
    assert_eq!(world.condition("media", "Ready").unwrap()[1], "Serving");
    assert_eq!(reason(&world), None);
}
