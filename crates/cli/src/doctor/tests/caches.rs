//! The operator, and what it tells of its caches.

use std::collections::BTreeMap;

use http::StatusCode;
use serde_json::{Value, json};

use super::{
    super::*,
    cluster::{Cluster, list},
};

const PROGRAMS: &str = "/apis/apps/v1/deployments";
const CACHES: &str = "/apis/infinicache.io/v1alpha1/caches";

fn program(name: &str, is_available: bool) -> Value {
    let available = if is_available { "True" } else { "False" };
    json!({
        "metadata": {
            "name": format!("infinicache-{name}"),
            "namespace": "infinicache-system",
            "labels": { "app.kubernetes.io/component": name },
        },
        "status": { "conditions": [{ "type": "Available", "status": available }] },
    })
}

/// A cache whose status has these conditions: aspect, status, reason.
fn cache(told: &[[&str; 3]]) -> Value {
    let condition = |[aspect, status, reason]: &[&str; 3]| json!({ "type": aspect, "status": status, "reason": reason, "message": "why" });
    json!({
        "metadata": { "name": "media", "namespace": "acme", "generation": 2 },
        "spec": { "idle": { "hibernateAfter": "1h" } },
        "status": {
            "observedGeneration": 2,
            "conditions": told.iter().map(condition).collect::<Value>(),
        },
    })
}

async fn complaints(programs: &[Value], caches: &[Value]) -> Vec<String> {
    let mut cluster = Cluster(BTreeMap::new());
    cluster.has(PROGRAMS, list(programs.iter().cloned()));
    cluster.has(CACHES, list(caches.iter().cloned()));
    said(&cluster).await
}

async fn said(cluster: &Cluster) -> Vec<String> {
    let (client, _) = cluster.served();
    let findings = check_caches(&examine_caches(&client).await);
    let told = findings.into_iter().filter(|it| it.level != Level::Good);
    told.map(|it| format!("{} {}: {}", it.level.as_str(), it.subject, it.found))
        .collect()
}

#[tokio::test]
async fn each_cache_is_as_its_operator_says() {
    let programs = ["operator", "doorman"].map(|name| program(name, true));
    let serving = ["Ready", "True", "Serving"];
    let well = cache(&[serving, ["Degraded", "False", "AllWhole"]]);
    assert_eq!(complaints(&programs, &[well]).await, [""; 0]);
    let stalled = cache(&[serving, ["Stalled", "True", "ImagePull"]]);
    assert_eq!(
        complaints(&programs, &[stalled]).await,
        ["bad cache acme/media: does not get better by waiting: ImagePull: why"]
    );
    let down = cache(&[
        ["Ready", "False", "ProxiesDown"],
        ["Full", "True", "Evicting"],
    ]);
    assert_eq!(
        complaints(&programs, &[down]).await,
        [
            "bad cache acme/media: is not ready: ProxiesDown: why",
            "doubtful cache acme/media: Evicting: why",
        ]
    );
    let mut unseen = cache(&[serving]);
    unseen["metadata"]["generation"] = json!(3);
    assert_eq!(
        complaints(&programs, &[unseen]).await,
        ["bad cache acme/media: the operator has not seen its spec"]
    );
}

#[tokio::test]
async fn a_serving_cache_is_bad_if_it_lost_values_its_store_fails_or_its_status_is_stale() {
    let programs = ["operator", "doorman"].map(|name| program(name, true));
    let serving = ["Ready", "True", "Serving"];
    for condition in [
        ["DataLost", "True", "ObjectsLost"],
        ["DataLost", "True", "RestartedEmpty"],
        ["StoreReachable", "False", "StoreFails"],
    ] {
        assert_eq!(
            complaints(&programs, &[cache(&[serving, condition])]).await,
            [format!("bad cache acme/media: {}: why", condition[2])]
        );
    }
    let mut stale = cache(&[serving]);
    stale["status"]["observedAt"] = json!("2020-01-01T00:00:00Z");
    let found = complaints(&programs, &[stale]).await;
    assert!(
        found[0].starts_with("bad cache acme/media: the status is stale"),
        "{found:?}"
    );
}

#[tokio::test]
async fn operator_and_doorman_are_missed_where_they_are_needed() {
    let well = [cache(&[["Ready", "True", "Serving"]])];
    assert_eq!(
        complaints(&[program("operator", true)], &well).await,
        ["bad doorman: is not installed: caches do not hibernate, though some are to"]
    );
    let programs = [program("operator", false), program("doorman", true)];
    let said_of_both = complaints(&programs, &well).await;
    assert!(
        said_of_both[0].starts_with("bad operator: is not available"),
        "{said_of_both:?}"
    );

    let mut cluster = Cluster(BTreeMap::new());
    cluster.has(PROGRAMS, list([]));
    cluster.refuses(CACHES, StatusCode::NOT_FOUND.as_u16());
    assert_eq!(
        said(&cluster).await,
        ["bad caches: the cluster does not know the resource Cache"]
    );
}

#[tokio::test]
async fn an_operator_without_replicas_is_bad_although_kubernetes_calls_it_available() {
    let mut programs = ["operator", "doorman"].map(|name| program(name, true));
    programs[0]["spec"] = json!({ "replicas": 0 });
    let serving = cache(&[["Ready", "True", "Serving"]]);
    assert_eq!(
        complaints(&programs, &[serving]).await,
        ["bad operator: is scaled to 0 replicas"]
    );
}
