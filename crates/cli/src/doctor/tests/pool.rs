//! Tests of the checks for the proxy and its nodes.

use serde_json::json;

use super::{
    super::*,
    cluster::{CONFIGURATION, Cluster, NODE_SERVICE, NODES, PROXY, list, node},
};

#[tokio::test]
async fn proxy_misconfigurations_are_reported() {
    const ARGUMENTS: &str = "/spec/template/spec/containers";
    let peers = json!([{ "args": ["--peers=infinicache-nodes:6383"] }]);
    let mut cluster = Cluster::healthy();
    cluster.change(PROXY, "/spec/replicas", json!(2));
    cluster.complains("bad proxy: 2 replicas").await;
    cluster.change(PROXY, ARGUMENTS, peers);
    cluster
        .complains("doubtful proxy: an update stops all replicas")
        .await;
    let mut cluster = Cluster::healthy();
    cluster.change(PROXY, "/spec/strategy/type", json!("RollingUpdate"));
    cluster
        .complains("doubtful proxy: an update starts a new proxy before")
        .await;
    let mut cluster = Cluster::healthy();
    cluster.change(PROXY, "/status/conditions", json!([]));
    cluster.complains("bad proxy: is not available").await;
    let mut cluster = Cluster::healthy();
    cluster.change(NODE_SERVICE, "/spec/publishNotReadyAddresses", json!(false));
    cluster
        .complains("bad service that nodes dial: routes only to a ready proxy")
        .await;
}

#[tokio::test]
async fn too_few_nodes_are_reported() {
    let mut cluster = Cluster::healthy();
    cluster.has(NODES, list((0..2).map(node)));
    cluster
        .complains("bad nodes: 2 found, but at least 3")
        .await;
    cluster.has(NODES, list((0..5).map(node)));
    cluster
        .complains("doubtful nodes: 5 found: the 10+2 code requires 12")
        .await;
}

#[tokio::test]
async fn node_misconfigurations_are_reported() {
    let template = "/items/3/spec/template";
    let annotation =
        |name| format!("{template}/metadata/annotations/autoscaling.knative.dev~1{name}");
    for (pointer, value, expected) in [
        (
            annotation("max-scale"),
            json!("3"),
            "bad node infinicache-node-3: can scale to more than one pod",
        ),
        (
            annotation("min-scale"),
            json!("1"),
            "doubtful node infinicache-node-3: never scales to zero",
        ),
        (
            format!("{template}/spec/timeoutSeconds"),
            json!(45),
            "bad node infinicache-node-3: has only 45 s to evacuate, of which Knative uses 30 s",
        ),
        (
            format!("{template}/spec/containerConcurrency"),
            json!(1),
            "bad node infinicache-node-3: limits concurrent requests",
        ),
        (
            "/items/3/status/conditions".into(),
            json!([{ "type": "Ready", "status": "False", "reason": "RevisionMissing", "message": "why" }]),
            "bad node infinicache-node-3: is not ready: RevisionMissing why",
        ),
        (
            "/items/3/metadata/labels".into(),
            json!({}),
            "doubtful node infinicache-node-3: is reachable from outside",
        ),
    ] {
        let mut cluster = Cluster::healthy();
        let nodes = &mut cluster.0.get_mut(NODES).unwrap().1;
        *nodes.pointer_mut(&pointer).expect(&pointer) = value;
        cluster.complains(expected).await;
    }
}

#[tokio::test]
async fn preemptible_node_may_have_a_short_timeout() {
    let container = json!({ "env": [{ "name": "INFINICACHE_PREEMPTIBLE", "value": "true" }] });
    let mut cluster = Cluster::healthy();
    cluster
        .change(
            NODES,
            "/items/3/spec/template/spec/timeoutSeconds",
            json!(10),
        )
        .change(
            NODES,
            "/items/3/spec/template/spec/containers",
            json!([container]),
        );
    let complaints = cluster.complaints().await;
    assert!(
        !complaints.concat().contains("to evacuate"),
        "{complaints:?}"
    );
}

#[tokio::test]
async fn each_wake_outcome_is_reported() {
    let (mut facts, _) = Cluster::healthy().examined(false).await;
    let seen = [
        ("a", WakeOutcome::RequiresAuth),
        ("b", WakeOutcome::Answered(200, "hello".into())),
        (
            "c",
            WakeOutcome::Answered(503, "no healthy upstream".into()),
        ),
        ("d", WakeOutcome::Unreachable("connection refused".into())),
    ];
    facts.wakes = seen.map(|(node, seen)| (node.into(), seen)).into();
    let findings = check(&facts).into_iter();
    let of_wakes: Vec<_> = findings
        .filter(|it| it.subject.starts_with("wake of"))
        .map(|it| (it.level, it.found))
        .collect();
    let levels = [Level::Good, Level::Bad, Level::Bad, Level::Bad];
    assert_eq!(
        of_wakes.iter().map(|(level, _)| *level).collect::<Vec<_>>(),
        levels
    );
    assert_eq!(of_wakes[2].1, "returned HTTP 503: no healthy upstream");
}

#[tokio::test]
async fn idle_window_longer_than_retention_is_bad() {
    let mut cluster = Cluster::healthy();
    let window = "/data/INFINICACHE_NODE_IDLE_WINDOW";
    cluster.change(CONFIGURATION, window, json!("90s"));
    cluster
        .complains("bad how long nodes are kept: 60s, but the proxy assumes 90s")
        .await;
    let retention = "autoscaling.knative.dev/scale-to-zero-pod-retention-period";
    let nodes = (0..14).map(|index| {
        let mut node = node(index);
        node["spec"]["template"]["metadata"]["annotations"][retention] = json!("600s");
        node
    });
    cluster.has(NODES, list(nodes));
    assert_eq!(cluster.complaints().await, Vec::<String>::new());
    cluster.refuses(CONFIGURATION, 404);
    cluster
        .complains("unknown how long nodes are kept: the proxy's ConfigMap does not exist")
        .await;
}
