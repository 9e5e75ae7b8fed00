//! Tests the creation and deletion of caches.

use infinicache_operator::{
    caches::{self, CacheName, organisation, quota::Quota},
    kinds::Kind,
    resource::CacheSpec,
};
use serde_json::json;

use crate::world::World;

#[tokio::test(start_paused = true)]
async fn caches_in_one_namespace_share_no_secret_or_pod() {
    let world = World::new();
    for name in ["media", "docs"] {
        world.write(name, json!({}));
        world.settle(name).await;
    }
    let secret = |name: &str| world.object(Kind::SECRET, name).unwrap()["data"].clone();
    assert_ne!(secret("media-pool"), secret("docs-pool"));
    assert_ne!(secret("media")["password"], secret("docs")["password"]);
    for kind in [Kind::SERVICE, Kind::DEPLOYMENT, Kind::BUDGET, Kind::POLICY] {
        for name in world.names(kind) {
            let object = world.object(kind, &name).unwrap();
            let spec = &object["spec"];
            let selector = match kind {
                Kind::SERVICE => &spec["selector"],
                Kind::POLICY => &spec["podSelector"]["matchLabels"],
                _ => &spec["selector"]["matchLabels"],
            };
            let (cache, _) = name.split_once('-').unwrap_or((&name, ""));
            assert_eq!(
                selector["infinicache.io/cache"], cache,
                "{} {name}",
                kind.kind
            );
        }
    }
}

#[tokio::test(start_paused = true)]
async fn cli_creates_scales_and_deletes_a_cache() {
    let world = World::new();
    let client = world.api.client();
    let name: CacheName = "acme/media".parse().unwrap();
    let quota = Quota::of(&CacheSpec::default());
    assert!(
        organisation::create_namespace(&client, "acme", quota)
            .await
            .unwrap()
    );
    assert!(
        !organisation::create_namespace(&client, "acme", quota)
            .await
            .unwrap(),
        "an existing namespace is left unchanged"
    );
    caches::create(&client, &name, CacheSpec::default())
        .await
        .unwrap();
    assert!(
        caches::create(&client, &name, CacheSpec::default())
            .await
            .is_err()
    );
    assert!(caches::credentials(&client, &name).await.unwrap().is_none());
    world.settle("media").await;
    let credentials = caches::credentials(&client, &name).await.unwrap().unwrap();
    assert!(credentials.uri.contains(&credentials.password.unwrap()));

    caches::scale(&client, &name, 16).await.unwrap();
    world.settle("media").await;
    assert_eq!(world.names(Kind::NODE).len(), 16);
    let all = caches::list(&client, None).await.unwrap();
    assert_eq!(all[0].spec.nodes.max, 16);
    caches::delete(&client, &name).await.unwrap();
    world.act();
    assert_eq!(world.names(Kind::NODE), [""; 0]);
}
