//! Checks the reasons and messages with which the status reports problems.

use infinicache_operator::kinds::Kind;
use infinicache_wire::cache_report::StoreReport;
use serde_json::{Value, json};

use crate::{
    api::store::Store,
    world::{World, key},
};

/// Reconciles `spec` in a cluster that `prepare` sets up. Returns the reason of `Ready`, and the
/// reason and message of `Stalled`.
async fn diagnose(spec: Value, prepare: impl FnOnce(&mut Store)) -> [String; 3] {
    let world = World::new();
    prepare(&mut world.api.state().store);
    world.write("media", spec);
    for _ in 0..10 {
        world.reconcile("media").await.unwrap();
        world.act();
    }
    let [_, ready, _] = world.condition("media", "Ready").unwrap_or_default();
    let [_, stalled, message] = world.condition("media", "Stalled").unwrap_or_default();
    [ready, stalled, message]
}

#[tokio::test(start_paused = true)]
async fn each_problem_has_a_reason_and_message() {
    let nothing = |_: &mut Store| {};
    let stranger = |store: &mut Store| {
        let service =
            json!({ "metadata": { "name": "media" }, "spec": { "selector": { "a": "b" } } });
        store.add(key(Kind::SERVICE, "media"), service);
    };
    let without_knative = |store: &mut Store| {
        store.missing.insert("serving.knative.dev".into());
    };
    let cases = [
        (
            diagnose(json!({}), stranger).await,
            ["Serving", "NameTaken"],
            "Service media already exists and does not belong to this cache",
        ),
        (
            diagnose(json!({}), without_knative).await,
            ["KnativeMissing", "KnativeMissing"],
            "install Knative Serving",
        ),
        (
            diagnose(json!({ "images": { "node": "missing:1" } }), nothing).await,
            ["Creating", "ImagePull"],
            "missing:1",
        ),
        (
            diagnose(json!({ "images": { "proxy": "missing:2" } }), nothing).await,
            ["Creating", "ImagePull"],
            "no image missing:2",
        ),
        (
            diagnose(
                json!({ "access": { "passwordSecretRef": { "name": "pw" } } }),
                nothing,
            )
            .await,
            ["Creating", "SecretMissing"],
            "Secret pw is referenced by the spec but does not exist",
        ),
        (
            diagnose(
                json!({ "store": { "url": "s3://b", "secretRef": { "name": "keys" } } }),
                nothing,
            )
            .await,
            ["Serving", "SecretMissing"],
            "Secret keys is referenced",
        ),
        (
            diagnose(json!({ "version": "0.9" }), nothing).await,
            ["Creating", "VersionUnknown"],
            "version 0.9 is not supported; this operator deploys 1.0",
        ),
        (
            diagnose(json!({ "nodes": { "surviveOutage": "1500ms" } }), nothing).await,
            ["", "InvalidSpec"],
            "nodes.surviveOutage: --survive-outage is 1.5s, but must be whole seconds",
        ),
    ];
    for ([ready, stalled, message], expected, fragment) in cases {
        assert_eq!([&*ready, &*stalled], expected, "{message}");
        assert!(message.contains(fragment), "{message}");
    }
}

#[tokio::test(start_paused = true)]
async fn proxy_outage_and_recovery_are_reported() {
    let world = World::new();
    world.write("media", json!({}));
    world.settle("media").await;
    let image = |image: &'static str| {
        move |proxy: &mut Value| {
            proxy["spec"]["template"]["spec"]["containers"][0]["image"] = json!(image);
        }
    };
    world.edit(Kind::DEPLOYMENT, "media-proxy", image("missing:1"));
    // The old pods are lost with their hosts.
    for name in world.names(Kind::POD) {
        if name.starts_with("media-proxy") {
            world.api.state().store.remove(&key(Kind::POD, &name));
        }
    }
    world.act();
    world.act();
    world.reconcile("media").await.unwrap();
    let [status, reason, _] = world.condition("media", "Ready").unwrap();
    assert_eq!([&*status, &*reason], ["False", "ProxiesDown"]);
    assert_eq!(
        world.cache("media").status.unwrap().figures.used,
        None,
        "usage is unknown without a leader"
    );
    world.settle("media").await;
    let [status, reason, _] = world.condition("media", "Ready").unwrap();
    assert_eq!([&*status, &*reason], ["True", "Serving"]);
    let events: Vec<String> = {
        let state = world.api.state();
        let events = state.store.objects.iter();
        let events = events.filter(|(key, _)| key.0.plural == "events");
        events
            .map(|(_, event)| event["reason"].as_str().unwrap().to_owned())
            .collect()
    };
    for reason in ["Serving", "ProxiesDown"] {
        assert!(events.iter().any(|it| it == reason), "{events:?}");
    }
}

#[tokio::test(start_paused = true)]
async fn store_failure_and_recovery_are_reported() {
    let world = World::new();
    world.write("media", json!({ "store": { "url": "s3://bucket" } }));
    for (failure, expected) in [
        (
            Some("refused after 3 ms"),
            ["False", "StoreFails", "s3://bucket: refused after 3 ms"],
        ),
        (
            Some("refused after 4 ms"),
            ["False", "StoreFails", "s3://bucket: refused after 3 ms"],
        ),
        (
            None,
            [
                "True",
                "StoreAnswers",
                "no requests to s3://bucket are failing",
            ],
        ),
    ] {
        let failure = failure.map(str::to_owned);
        world.pools().of("media").backing = Some(StoreReport {
            failure,
            ..StoreReport::default()
        });
        world.settle("media").await;
        assert_eq!(
            world.condition("media", "StoreReachable").unwrap(),
            expected
        );
    }
}
