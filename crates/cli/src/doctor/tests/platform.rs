//! Tests of the checks for Kubernetes, Knative Serving, its ingress and its settings.

use serde_json::json;

use super::cluster::{Cluster, KOURIER, NODES, SERVING, SETTINGS, list, version};

#[tokio::test]
async fn old_versions_are_doubtful() {
    let mut cluster = Cluster::healthy();
    cluster.has("/version", version("v1.31.9"));
    cluster
        .complains("doubtful kubernetes: v1.31.9 is older than 1.32")
        .await;
    let mut cluster = Cluster::healthy();
    let label = "/items/2/metadata/labels/app.kubernetes.io~1version";
    let controller = cluster.0.get_mut(SERVING).unwrap().1.pointer_mut(label);
    *controller.expect("it has a version") = json!("1.19.7");
    cluster
        .complains("doubtful knative serving: 1.19.7 is older than 1.20")
        .await;
}

#[tokio::test]
async fn missing_knative_is_bad() {
    let mut cluster = Cluster::healthy();
    cluster.has(SERVING, list([])).refuses(NODES, 404);
    for name in ["autoscaler", "defaults", "features", "network"] {
        cluster.refuses(&format!("{SETTINGS}/config-{name}"), 404);
    }
    let complaints = cluster.complaints().await;
    let expected = [
        "bad knative serving: is not installed",
        "bad ingress: config-network does not exist",
        "bad config-autoscaler: does not exist",
        "bad config-defaults: does not exist",
        "bad config-features: does not exist",
        "bad nodes: the Knative Service resource type is not installed",
    ];
    assert_eq!(complaints.len(), expected.len(), "{complaints:#?}");
    for (complaint, expected) in complaints.iter().zip(expected) {
        assert!(complaint.starts_with(expected), "{complaint}");
    }
}

#[tokio::test]
async fn unavailable_knative_components_are_bad() {
    let mut cluster = Cluster::healthy();
    let condition =
        json!([{ "type": "Available", "status": "False", "reason": "MinimumReplicasUnavailable" }]);
    cluster.change(SERVING, "/items/0/status/conditions", condition.clone());
    cluster
        .complains("bad knative serving: activator is not available: Minimum")
        .await;
    let mut cluster = Cluster::healthy();
    cluster.change(KOURIER, "/items/0/status/conditions", condition);
    cluster
        .complains("bad ingress: 3scale-kourier-gateway is not available")
        .await;
}

#[tokio::test]
async fn ingress_must_be_configured_and_installed() {
    let network = &format!("{SETTINGS}/config-network");
    let mut cluster = Cluster::healthy();
    cluster.change(network, "/data", json!({}));
    cluster
        .complains("bad ingress: no ingress class is set")
        .await;
    cluster.change(network, "/data", json!({ "ingress-class": "istio" }));
    cluster.complains("doubtful ingress: is istio").await;
    let mut cluster = Cluster::healthy();
    cluster.has(KOURIER, list([]));
    cluster
        .complains("bad ingress: Kourier is configured but not installed")
        .await;
}

#[tokio::test]
async fn incompatible_knative_settings_are_reported() {
    let autoscaler = &format!("{SETTINGS}/config-autoscaler");
    let mut cluster = Cluster::healthy();
    cluster.change(
        autoscaler,
        "/data",
        json!({ "enable-scale-to-zero": "false" }),
    );
    cluster
        .complains("doubtful config-autoscaler: nodes never scale to zero")
        .await;
    let hpa = json!({ "pod-autoscaler-class": "hpa.autoscaling.knative.dev" });
    cluster.change(autoscaler, "/data", hpa);
    cluster
        .complains("bad config-autoscaler: pods are scaled by hpa")
        .await;
    let many = json!({ "container-concurrency-target-default": "1000" });
    cluster.change(autoscaler, "/data", many);
    cluster
        .complains("bad config-autoscaler: requests bypass the activator")
        .await;

    let mut cluster = Cluster::healthy();
    let short = json!({ "max-revision-timeout-seconds": "300" });
    cluster.change(&format!("{SETTINGS}/config-defaults"), "/data", short);
    cluster
        .complains("bad config-defaults: the maximum timeout is 300 s, but nodes request 600 s")
        .await;
}

#[tokio::test]
async fn kourier_is_found_in_knative_serving() {
    let mut cluster = Cluster::healthy();
    let gateway = cluster.0[KOURIER].1["items"][0].clone();
    let (_, serving) = cluster.0.get_mut(SERVING).unwrap();
    serving["items"].as_array_mut().unwrap().push(gateway);
    cluster.has(KOURIER, list([]));
    assert_eq!(cluster.complaints().await, [""; 0]);
    cluster.refuses(KOURIER, 403);
    assert_eq!(cluster.complaints().await, [""; 0]);
}
