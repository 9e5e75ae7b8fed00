//! Tests the cache on a minimal fake Kubernetes: real processes configured by the manifests in
//! `deploy/`, and a fake API server that lists them.
//!
//! - [`store`]: API objects and their change history;
//! - [`api`]: the API server;
//! - [`platform`]: runs the manifests as processes; [`proxies`]: a pair of replicas;
//! - [`failover`]: failures of hosts and of the API server;
//! - [`fronts`]: a replica that only follows;
//! - [`growth`]: writes while the operator adds nodes;
//! - [`preemption`]: nodes that leave without a replacement;
//! - [`preload`]: declared content.

mod api;
mod failover;
mod fronts;
mod growth;
mod platform;
mod preemption;
mod preload;
mod proxies;
mod store;

use infinicache_wire::control::NodeState;
use redis::AsyncCommands;
use serde_json::{Value as Json, json};
use tokio::process::Command;

use self::platform::Platform;
use crate::{
    cluster::until, processes::is_running, stored::Stored, traffic::Traffic, values::Value,
};

/// The pool's secret.
const SECRET: &str = "0123456789abcdef0123456789abcdef";

const FAILURES: &str = "infinicache_proxy_watch_failures_total";

async fn stored(platform: &Platform, of_each: u32) -> Stored {
    Stored::through(platform.redis().await, platform.client().await, of_each).await
}

async fn assert_nothing_lost(platform: &Platform) {
    let metrics = platform.metrics().await;
    assert_eq!(metrics.total("infinicache_proxy_objects_lost_total"), 0.0);
}

/// Waits until the proxy has served `more` further commands.
async fn until_served(platform: &Platform, more: f64) {
    let commands = async || {
        let metrics = platform.metrics().await;
        metrics.total("infinicache_proxy_commands_total")
    };
    let mut count = commands().await;
    let end = count + more;
    // The timeout measures lack of progress, because a busy machine may need long for all of them.
    while count < end {
        let before = count;
        count = until("the clients make progress", async || {
            Some(commands().await).filter(|&now| now > before)
        })
        .await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn deleted_pod_is_evacuated_and_replaced() {
    let platform = Platform::start().await;
    let mut stored = stored(&platform, 2).await;
    let node = "infinicache-node-3";
    let before = platform.node(node).await.unwrap();
    assert_eq!(before.state, NodeState::Active);
    assert_eq!(before.host, "host-3");
    assert!(before.chunks > 0);

    let pod = platform.delete_pod(node).await;
    platform.until_empty(&pod).await;
    assert!(is_running(pod.pid), "the pod exited without SIGTERM");
    platform.end_pod(&pod).await;
    // The replacement is only woken when a chunk is placed on it.
    let is_replaced = async || {
        let now = platform.node(node).await.unwrap();
        now.instance.is_some() && now.instance != before.instance && now.state == NodeState::Active
    };
    // Enough values to fill the other nodes.
    let mut numbers = 100..750;
    while !is_replaced().await {
        let number = numbers
            .next()
            .expect("the replacement joins before the pool is full");
        stored.add(Value::new(number, 1_000_000)).await;
    }
    stored.assert_all().await;
    assert_nothing_lost(&platform).await;
    let metrics = platform.metrics().await;
    let direct = metrics.of(
        "infinicache_proxy_evacuated_chunks_total",
        "route",
        "direct",
    );
    assert!(direct > 0.0);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn replaced_nodes_leave_the_view_while_pods_remain() {
    // The proxy only learns about the new pods when it next wakes the nodes.
    let platform = Platform::start_with(&[("INFINICACHE_NODE_IDLE_WINDOW", "6s")]).await;
    let mut stored = stored(&platform, 2).await;
    let traffic = Traffic::start(vec![platform.redis().await, platform.redis().await]);
    let old = platform.revise_all().await;
    for pod in &old {
        platform.until_empty(pod).await;
        assert!(is_running(pod.pid));
    }
    until("the replaced instances leave the view", async || {
        let members = platform
            .metrics()
            .await
            .total("infinicache_proxy_view_members");
        (members == old.len() as f64).then_some(())
    })
    .await;
    let metrics = platform.metrics().await;
    let unsafe_view_changes = metrics.total("infinicache_proxy_unsafe_view_changes");
    assert_eq!(
        unsafe_view_changes, 0.0,
        "departing members should acknowledge the view change"
    );
    // Keep running for longer than a lease.
    until_served(&platform, 1500.0).await;
    traffic.stop().await.assert_clean();
    stored.assert_all().await;
    assert_nothing_lost(&platform).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn added_services_join_and_removed_ones_leave() {
    let platform = Platform::start().await;
    let mut stored = stored(&platform, 2).await;
    // Which nodes have received chunks depends on how quickly they woke.
    let nodes = platform.report().await.nodes;
    let name = nodes.into_iter().find(|it| it.chunks > 0).unwrap().name;
    let old = platform.service(&name);

    platform.api.remove(&old);
    let pod = platform.pod(&name);
    platform.until_empty(&pod).await;
    stored.assert_all().await;
    // Knative removes the pods of a deleted Service.
    platform.end_pod(&pod).await;
    until("the node leaves the pool", async || {
        let node = platform.node(&name).await;
        node.is_none().then_some(())
    })
    .await;

    let mut new = old;
    new["metadata"]["name"] = json!("infinicache-node-14");
    platform.serve(new).await;
    until("the new node joins the pool", async || {
        platform.node("infinicache-node-14").await
    })
    .await;
    stored.assert_all().await;
    assert_nothing_lost(&platform).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn api_server_outage_does_not_affect_clients() {
    let mut platform = Platform::start().await;
    let traffic = Traffic::start(vec![platform.redis().await, platform.redis().await]);
    platform.api.stop().await;
    until("the proxy notices the outage", async || {
        let metrics = platform.metrics().await;
        (metrics.of(FAILURES, "reason", "unreachable") >= 2.0).then_some(())
    })
    .await;
    let mut stored = stored(&platform, 1).await;
    // No watch reports this to the proxy.
    let old = platform.service("infinicache-node-13");
    platform.api.remove(&old);
    let mut new = old;
    new["metadata"]["name"] = json!("infinicache-node-14");
    platform.serve(new).await;
    stored.assert_all().await;
    assert!(platform.node("infinicache-node-13").await.is_some());
    assert!(platform.node("infinicache-node-14").await.is_none());

    platform.api.restart().await;
    until("the proxy learns about the new node", async || {
        platform.node("infinicache-node-14").await
    })
    .await;
    let pod = platform.pod("infinicache-node-13");
    platform.until_empty(&pod).await;
    until("the expired watch is counted", async || {
        (platform.metrics().await.of(FAILURES, "reason", "gone") >= 1.0).then_some(())
    })
    .await;
    until_served(&platform, 1000.0).await;
    traffic.stop().await.assert_clean();
    stored.assert_all().await;
    assert_nothing_lost(&platform).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn restarted_proxy_finds_all_nodes_and_values() {
    let mut platform = Platform::start().await;
    let mut stored = stored(&platform, 2).await;
    let () = platform.redis().await.del("stored-0").await.unwrap();
    platform.kill_proxy().await;
    // The next proxy learns about this deletion at startup.
    let pod = platform.delete_pod("infinicache-node-7").await;
    platform.start_proxy().await;
    stored.reconnect_by(platform.redis().await, platform.client().await);
    assert_eq!(stored.missing().await, ["stored-0"]);
    platform.until_empty(&pod).await;
    platform.end_pod(&pod).await;
    assert_eq!(stored.missing().await, ["stored-0"]);
    assert_nothing_lost(&platform).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn restarted_proxy_wakes_few_nodes_of_an_idle_pool() {
    let mut platform = Platform::start().await;
    platform.kill_proxy().await;
    platform.end_pods().await;
    platform.start_proxy().await;
    // One node is enough to grant a lease. If its pod starts slowly, the proxy tries another.
    let pods = platform.pods();
    assert!((1..=3).contains(&pods), "{pods} nodes were woken");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn deleting_all_services_releases_all_nodes() {
    let platform = Platform::start().await;
    let _stored = stored(&platform, 1).await;
    let pods = platform.remove_all();
    for pod in &pods {
        platform.until_empty(pod).await;
    }
    for pod in &pods {
        platform.end_pod(pod).await;
    }
    assert_nothing_lost(&platform).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn secret_rotation_needs_no_restart() {
    const NEW: &str = "fedcba9876543210fedcba9876543210";
    let platform = Platform::start().await;
    let mut stored = stored(&platform, 1).await;
    let traffic = Traffic::start(vec![platform.redis().await, platform.redis().await]);
    let both = [("pool-secret", NEW), ("pool-secret-previous", SECRET)];
    for (step, keys) in [(1, &both[..]), (2, &both[..1])] {
        platform.mount(keys);
        let processes = platform.pods() + 1;
        until("all processes reload the secret", async || {
            // A process that reads its files during the switch reloads twice.
            let reloads = platform.logged("file_reloaded");
            (reloads >= step * processes).then_some(())
        })
        .await;
    }
    // The replacement pod joins, and receives chunks, with the new secret.
    let pod = platform.delete_pod("infinicache-node-2").await;
    platform.until_empty(&pod).await;
    platform.end_pod(&pod).await;
    traffic.stop().await.assert_clean();
    stored.assert_all().await;
    assert_nothing_lost(&platform).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn replacing_proxy_and_all_nodes_loses_nothing() {
    let mut platform = Platform::start().await;
    let mut stored = stored(&platform, 2).await;
    platform.kill_proxy().await;
    let old = platform.revise_all().await;
    platform.start_proxy().await;
    stored.reconnect_by(platform.redis().await, platform.client().await);
    stored.assert_all().await;
    for pod in &old {
        platform.until_empty(pod).await;
        platform.end_pod(pod).await;
    }
    stored.assert_all().await;
    assert_nothing_lost(&platform).await;
}

/// Runs `infinicache doctor`. Returns whether it succeeded, and the findings that are not good.
async fn run_doctor(platform: &Platform) -> (bool, Vec<String>) {
    let output = Command::new(crate::outside::infinicache())
        .args(["doctor", "--json"])
        .env("KUBECONFIG", platform.api.kubeconfig())
        .output()
        .await
        .unwrap();
    let findings: Vec<Json> = serde_json::from_slice(&output.stdout)
        .unwrap_or_else(|_| panic!("{}", String::from_utf8_lossy(&output.stderr)));
    let problems = findings.iter().filter(|it| it["level"] != "good");
    let text = |it: &Json, field: &str| it[field].as_str().unwrap().to_owned();
    let problems = problems.map(|it| {
        ["level", "subject", "found"]
            .map(|field| text(it, field))
            .join(" ")
    });
    (output.status.success(), problems.collect())
}

/// Adds the objects that an administrator would install: Knative, Kourier and the Secret.
fn install_prerequisites(platform: &Platform) {
    let about = |kind: &str, version: &str, namespace: &str, name: &str| {
        json!({
            "apiVersion": version,
            "kind": kind,
            "metadata": {
                "name": name,
                "namespace": namespace,
                "labels": { "app.kubernetes.io/version": "1.20.3" },
            },
            "status": { "conditions": [{ "type": "Available", "status": "True" }] },
        })
    };
    let version = json!({
        "major": "1", "minor": "32", "gitVersion": "v1.32.1", "gitCommit": "", "goVersion": "",
        "gitTreeState": "", "buildDate": "", "compiler": "", "platform": "",
    });
    platform.api.put("/version", version);
    for name in ["activator", "autoscaler", "controller", "webhook"] {
        platform
            .api
            .apply(about("Deployment", "apps/v1", "knative-serving", name));
    }
    let gateway = "3scale-kourier-gateway";
    platform
        .api
        .apply(about("Deployment", "apps/v1", "kourier-system", gateway));
    for name in ["autoscaler", "defaults", "features", "network"] {
        let mut map = about(
            "ConfigMap",
            "v1",
            "knative-serving",
            &format!("config-{name}"),
        );
        map["data"] = json!({ "ingress-class": "kourier.ingress.networking.knative.dev" });
        platform.api.apply(map);
    }
    let mut secret = about("Secret", "v1", "infinicache", "infinicache");
    secret["data"] = json!({ "pool-secret": "MDEyMzQ1Njc4OWFiY2RlZjAxMjM0NTY3ODlhYmNkZWY=" });
    platform.api.apply(secret);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn doctor_accepts_manifests_and_finds_missing_rights() {
    let platform = Platform::start().await;
    install_prerequisites(&platform);
    let expected = [
        "doubtful secret infinicache no client password is set",
        "unknown wakes skipped for 14 nodes: their names do not resolve outside the cluster",
    ];
    assert_eq!(
        run_doctor(&platform).await,
        (true, expected.map(String::from).to_vec())
    );

    let role = platform.document("rbac.authorization.k8s.io/v1", "Role", "infinicache-proxy");
    platform.api.change(&role, |role| {
        role["rules"][1]["verbs"] = json!(["get", "list"]);
    });
    let (is_good, problems) = run_doctor(&platform).await;
    assert!(!is_good);
    let expected = "bad rights of the proxy not allowed to watch pods";
    assert!(problems.iter().any(|it| it == expected), "{problems:?}");
}
