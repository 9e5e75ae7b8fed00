//! Checks that `cache scale` and `cache create` raise only quotas that were computed automatically.

use infinicache_operator::{
    caches::{
        self, CacheName, organisation,
        quota::{self, Quota},
    },
    kinds::Kind,
    resource::CacheSpec,
};
use serde_json::{Value, json};

use crate::world::World;

const QUOTA: Kind = Kind {
    group: "",
    version: "v1",
    kind: "ResourceQuota",
    plural: "resourcequotas",
};

fn name(name: &str) -> CacheName {
    format!("acme/{name}").parse().unwrap()
}

fn spec(max: i32) -> CacheSpec {
    let mut spec = CacheSpec::default();
    spec.nodes.max = max;
    spec
}

async fn created(is_computed: bool) -> World {
    let world = World::new();
    let client = world.api.client();
    let quota = Quota::of(&spec(14)).map(|it| Quota { is_computed, ..it });
    organisation::create_namespace(&client, "acme", quota)
        .await
        .unwrap();
    caches::create(&client, &name("media"), spec(14))
        .await
        .unwrap();
    world
}

async fn shortfalls(world: &World, cache: &str, max: i32) -> Vec<quota::Shortfall> {
    let client = world.api.client();
    quota::shortfalls(&client, &name(cache), &spec(max))
        .await
        .unwrap()
}

#[tokio::test(start_paused = true)]
async fn computed_quota_grows_with_the_caches() {
    let world = created(true).await;
    assert_eq!(shortfalls(&world, "media", 12).await, []);
    let memory = |max| Quota::of(&spec(max)).unwrap().memory;
    for (cache, max, needed) in [("media", 20, memory(20)), ("docs", 14, 2 * memory(14))] {
        let found = shortfalls(&world, cache, max).await.remove(0);
        assert_eq!((found.needed, found.may_be_raised), (needed, true));
        quota::raise(&world.api.client(), "acme", &found)
            .await
            .unwrap();
        assert_eq!(shortfalls(&world, cache, max).await, []);
    }
}

#[tokio::test(start_paused = true)]
async fn user_chosen_limit_is_not_raised() {
    let unchanged: fn(&mut Value) = |_| {};
    let edited: fn(&mut Value) = |it| it["spec"]["hard"]["requests.memory"] = json!("21Gi");
    let of_version_0_1: fn(&mut Value) = |it| it["metadata"]["annotations"] = json!({});
    for (is_computed, edit, may_be_raised) in [
        (false, unchanged, false),
        (true, edited, false),
        (true, of_version_0_1, true),
    ] {
        let world = created(is_computed).await;
        world.edit(QUOTA, "organisation", edit);
        let found = shortfalls(&world, "media", 20).await;
        assert_eq!(found[0].may_be_raised, may_be_raised);
    }
}

#[tokio::test(start_paused = true)]
async fn dry_run_validates_and_changes_nothing() {
    let world = created(true).await;
    let (client, name) = (world.api.client(), name("media"));
    let error = caches::check_scale(&client, &name, 8).await.unwrap_err();
    assert!(matches!(error, kube::Error::Api(status) if status.code == 422));
    caches::check_scale(&client, &name, 20).await.unwrap();
    assert_eq!(world.cache("media").spec.nodes.max, 14);
}
