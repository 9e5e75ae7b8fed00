//! Tests of discovering and starting nodes that are Deployments.

use http::Uri;

use super::*;

const DEPLOYMENTS: &str = "/apis/apps/v1/namespaces/infinicache/deployments";
const SCALE: &str = "/apis/apps/v1/namespaces/infinicache/deployments/a/scale";
const KNOWN: &str = "http://192.0.2.99:8080/";

fn deployment(replicas: u32, generation: u32) -> Value {
    let rolled_out =
        json!({ "type": "Progressing", "status": "True", "reason": "NewReplicaSetAvailable" });
    json!({
        "metadata": { "name": "a", "generation": generation, "resourceVersion": "2" },
        "spec": { "replicas": replicas },
        "status": { "conditions": [rolled_out] },
    })
}

fn running(year: u32, address: &str, ready: &str) -> Value {
    json!({
        "metadata": {
            "name": format!("a-{}", 3000 - year),
            "resourceVersion": "3",
            "creationTimestamp": format!("{year}-01-01T00:00:00Z"),
            "labels": { NODE_LABEL: "a" },
        },
        "spec": {
            "nodeName": "host-1",
            "containers": [{ "ports": [{ "name": "wake", "containerPort": 8080 }] }],
        },
        "status": { "podIP": address, "conditions": [{ "type": "Ready", "status": ready }] },
    })
}

async fn one_node(replicas: u32) -> (Server, Watch, Watch) {
    let mut server = Server::with(NodeRuntime::Pods);
    let nodes = server
        .listed(DEPLOYMENTS, "1", vec![deployment(replicas, 1)])
        .await;
    let pods = server.listed(PODS, "1", vec![]).await;
    assert!(server.next_observation().await.services["a"].ready);
    (server, nodes, pods)
}

fn activate(server: &Server) -> JoinHandle<io::Result<Uri>> {
    let activator = server.activator.clone().unwrap();
    tokio::spawn(async move {
        time::timeout(TIMEOUT, activator.activate("a", Uri::from_static(KNOWN))).await?
    })
}

#[tokio::test(start_paused = true)]
async fn wake_starts_the_pod_even_if_it_crosses_a_stop() {
    let (mut server, nodes, pods) = one_node(0).await;
    let url = activate(&server);
    server.call(SCALE).await.answer(&json!({}));
    nodes.event("MODIFIED", &deployment(0, 3));
    server.call(SCALE).await.answer(&json!({}));
    nodes.event("MODIFIED", &deployment(1, 4));
    pods.event("ADDED", &running(2020, "2001:db8::1", "True"));
    assert_eq!(url.await.unwrap().unwrap(), "http://[2001:db8::1]:8080/");
}

#[tokio::test(start_paused = true)]
async fn wakes_go_to_the_newest_ready_pod_that_stays() {
    let (mut server, _nodes, pods) = one_node(1).await;
    let mut leaving = running(2021, "192.0.2.2", "True");
    leaving["metadata"]["deletionTimestamp"] = json!("2026-01-01T00:00:00Z");
    for (pod, expected) in [
        (running(2020, "192.0.2.1", "True"), "192.0.2.1"),
        (running(2021, "192.0.2.2", "False"), "192.0.2.1"),
        (running(2021, "192.0.2.2", "True"), "192.0.2.2"),
        (leaving, "192.0.2.1"),
    ] {
        pods.event("MODIFIED", &pod);
        let seen = server.next_observation().await;
        assert_eq!(seen.services["a"].url.host(), Some(expected));
        assert_eq!(
            activate(&server).await.unwrap().unwrap().host(),
            Some(expected)
        );
    }
}

#[tokio::test(start_paused = true)]
async fn refused_start_fails_the_wake() {
    let (mut server, _nodes, _pods) = one_node(0).await;
    let url = activate(&server);
    server.call(SCALE).await.refuse(403, "Forbidden");
    assert_eq!(url.await.unwrap().unwrap_err().kind(), io::ErrorKind::Other);
}

#[tokio::test(start_paused = true)]
async fn inherited_url_is_used_while_the_api_is_down() {
    let server = Server::with(NodeRuntime::Pods);
    assert_eq!(activate(&server).await.unwrap().unwrap(), KNOWN);
}
