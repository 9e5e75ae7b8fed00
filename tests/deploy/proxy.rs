//! Checks that the checked-in proxy manifests, which kustomize patches, match the operator's. Both
//! come from the same function and differ only in names and in where the configuration is.

use std::time::Duration;

use infinicache_daemon::ByteSize;
use infinicache_manifests::{
    Map, ProxyManifest, budget, map,
    proxy::{Configuration, ProxySettings, SECRETS},
};
use infinicache_node::config::capacity_within;
use serde_json::{Value, json};

use crate::{
    kustomize::{documents, one},
    repository,
};

fn labels(component: &str) -> Map {
    map([
        ("app.kubernetes.io/part-of", "infinicache"),
        ("app.kubernetes.io/component", component),
    ])
}

fn manifest() -> ProxyManifest {
    let mut named = labels("proxy");
    named.insert("app.kubernetes.io/name".into(), "infinicache".into());
    ProxyManifest {
        name: "infinicache".into(),
        namespace: "infinicache".into(),
        labels: named,
        selector: labels("proxy"),
        account: "infinicache-proxy".into(),
        peers: "infinicache-nodes".into(),
        pool: "default".into(),
        replicas: 2,
        image: format!("dev.local/infinicache-proxy:{}", env!("CARGO_PKG_VERSION")),
        pull_secrets: Vec::new(),
        cpu: "500m".into(),
        memory: "1Gi".into(),
        configuration: Configuration::ConfigMap("infinicache".into()),
        secrets: json!({ "secret": { "secretName": "infinicache", "defaultMode": 288 } }),
    }
}

fn checked_in(file: &str, kind: &str, name: &str) -> Value {
    let all = documents(&repository("deploy/k8s").join(file));
    one(&all, kind, name).clone()
}

#[test]
fn checked_in_proxy_matches_the_operator() {
    let proxy = manifest();
    let deployment = checked_in("proxy.yaml", "Deployment", "infinicache");
    assert_eq!(deployment, proxy.deployment());
    let ports = [("redis", 6379), ("admin", 6380)];
    let service = proxy.client_service("infinicache", &ports);
    let clients = checked_in("services.yaml", "Service", "infinicache");
    assert_eq!(clients, service);
    let peers = checked_in("services.yaml", "Service", "infinicache-nodes");
    assert_eq!(peers, proxy.peer_service());
}

#[test]
fn checked_in_config_matches_the_operator() {
    let settings = ProxySettings {
        data: 10,
        parity: 2,
        idle_window: Duration::from_secs(60),
        node_capacity: ByteSize(capacity_within(1 << 30)),
        buffers: ByteSize(340 << 20),
    };
    let configuration = checked_in("configuration.yaml", "ConfigMap", "infinicache");
    let mut expected = json!(settings.variables());
    // The operator knows whether a cache has a password. The checked-in manifests do not.
    let password = format!("{SECRETS}/./password");
    expected["INFINICACHE_PASSWORD_FILE"] = json!(password);
    expected["INFINICACHE_OPTIONAL_PASSWORD_FILE"] = json!(password);
    assert_eq!(configuration["data"], expected);
}

#[test]
fn checked_in_budgets_match_the_operator() {
    for (name, component) in [("infinicache", "proxy"), ("infinicache-nodes", "node")] {
        let labels = labels(component);
        let made = budget::one_at_a_time(name, "infinicache", &labels, &labels);
        assert_eq!(
            checked_in("disruption.yaml", "PodDisruptionBudget", name),
            made
        );
    }
}
