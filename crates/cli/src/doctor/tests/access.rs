//! Tests of the checks for permissions, the Secret and network policies.

use serde_json::json;

use super::{
    super::{Level, check, merge_findings},
    cluster::{Cluster, KOURIER, NODE_SERVICE, POLICIES, REVIEWS, SECRET, SERVING, SETTINGS, list},
};

#[tokio::test]
async fn proxy_permissions_are_reviewed_in_and_outside() {
    let (facts, reviews) = Cluster::healthy().examined(false).await;
    assert_eq!(reviews.len(), 6);
    assert_eq!(facts.rights.len(), 6);
    let user = "system:serviceaccount:cache:infinicache-proxy";
    for review in &reviews {
        assert_eq!(review["kind"], "LocalSubjectAccessReview");
        assert_eq!(review["metadata"]["namespace"], "cache");
        assert_eq!(review["spec"]["user"], user);
    }
    let asked = &reviews[2]["spec"]["resourceAttributes"];
    let expected = json!({
        "namespace": "cache", "group": "serving.knative.dev", "resource": "services", "verb": "watch",
    });
    assert_eq!(*asked, expected);

    let (_, inside) = Cluster::healthy().examined(true).await;
    assert_eq!(inside, reviews);
}

#[tokio::test]
async fn invalid_secret_is_reported_but_not_printed() {
    let mut cluster = Cluster::healthy();
    cluster.refuses(SECRET, 404);
    cluster
        .complains("bad secret infinicache: does not exist")
        .await;
    let mut cluster = Cluster::healthy();
    cluster.change(SECRET, "/data/pool-secret", json!("c2hvcnQK"));
    cluster
        .complains(
            "bad secret infinicache: pool-secret: secret is 5 bytes long, but must be at least 16",
        )
        .await;
    cluster.change(SECRET, "/data", json!({ "password": "aHVudGVyMg==" }));
    cluster
        .complains("bad secret infinicache: has no key pool-secret")
        .await;

    let mut cluster = Cluster::healthy();
    cluster.change(SECRET, "/data/pool-secret-previous", json!("b2xk"));
    cluster
        .complains("bad secret infinicache: pool-secret-previous: secret is 3 bytes long")
        .await;
    let previous = json!("MDEyMzQ1Njc4OWFiY2RlZjAxMjM0NTY3ODlhYmNkZWY=");
    cluster.change(SECRET, "/data/pool-secret-previous", previous);
    cluster
        .complains("doubtful secret infinicache: the secret is being rotated")
        .await;
    let mut cluster = Cluster::healthy();
    cluster.change(SECRET, "/data/password", json!("Cg=="));
    cluster
        .complains("bad secret infinicache: the password is empty")
        .await;
}

#[tokio::test]
async fn missing_proxy_permissions_are_bad() {
    let mut cluster = Cluster::healthy();
    cluster.change(REVIEWS, "/status/allowed", json!(false));
    let complaints = cluster.complaints().await;
    assert_eq!(complaints.len(), 6, "{complaints:#?}");
    assert_eq!(
        complaints[2],
        "bad rights of the proxy: not allowed to watch services.serving.knative.dev"
    );
}

#[tokio::test]
async fn unreadable_objects_are_unknown() {
    let mut cluster = Cluster::healthy();
    for path in [SECRET, REVIEWS, POLICIES] {
        cluster.refuses(path, 403);
    }
    let complaints = cluster.complaints().await;
    let expected = [
        "secret infinicache",
        "rights of the proxy",
        "network policies",
    ];
    let expected = expected.map(|subject| format!("unknown {subject}: no permission to check"));
    assert_eq!(complaints, expected);
    let mut cluster = Cluster::healthy();
    cluster.refuses(NODE_SERVICE, 500);
    cluster
        .complains("unknown service that nodes dial: API request failed: 500 no")
        .await;
}

#[tokio::test]
async fn forbidden_objects_merge_into_one_finding() {
    let mut cluster = Cluster::healthy();
    let hidden = ["autoscaler", "defaults", "features", "network"];
    let hidden = hidden.map(|name| format!("{SETTINGS}/config-{name}"));
    for path in hidden
        .iter()
        .map(String::as_str)
        .chain([SERVING, KOURIER, SECRET])
    {
        cluster.refuses(path, 403);
    }
    let (facts, _) = cluster.examined(true).await;
    let findings = merge_findings(check(&facts));
    let problems = findings.iter().filter(|it| it.level != Level::Good);
    let problems: Vec<_> = problems
        .map(|it| (it.level, &*it.subject, &*it.found))
        .collect();
    let subjects = "knative serving, ingress, config-autoscaler, config-defaults, \
                    config-features, secret infinicache";
    let expected = [
        (Level::Unknown, subjects, "no permission to check"),
        (
            Level::Unknown,
            "wakes",
            "skipped for 14 nodes: --no-wake was given",
        ),
    ];
    assert_eq!(problems, expected);
}

#[tokio::test]
async fn unprotected_pods_are_doubtful() {
    let mut cluster = Cluster::healthy();
    cluster.change(POLICIES, "/items/1/spec/policyTypes", json!(["Egress"]));
    cluster
        .complains("doubtful network policies: no ingress policy protects: node")
        .await;
    cluster.has(POLICIES, list([]));
    cluster
        .complains("doubtful network policies: no ingress policy protects: proxy, node")
        .await;
}
