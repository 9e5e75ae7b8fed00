//! Renders the NetworkPolicies of a cache.
//!
//! Proxy egress is unrestricted. Proxies need the API server, DNS, Knative's ingress, the store,
//! origins, the upstreams of mirrors and the cloud's identity service. These differ between
//! clusters, so a policy would add little protection and often break. Nodes, which store the
//! values, can only reach each other, their proxies and DNS.

use infinicache_manifests::proxy::{ADMIN_PORT, NODE_PORT, PEER_PORT, REDIS_PORT};
use serde_json::{Value, json};

use super::{CachePart, Desired, doorman::DOORMAN, http::MIRROR};
use crate::kinds::Kind;

/// The port on which nodes transfer units to and from other nodes and smart clients.
const DIRECT_PORT: u16 = 6382;

impl Desired<'_> {
    pub(super) fn policies(&self) -> [CachePart; 2] {
        let specs = [("proxy", proxy_policy(self)), ("node", node_policy(self))];
        specs.map(|(component, spec)| {
            let document = json!({
                "metadata": {
                    "name": format!("{}-{component}", self.names.cache),
                    "namespace": self.names.namespace,
                    "labels": self.names.labels(component),
                },
                "spec": spec,
            });
            self.part(Kind::POLICY, document)
        })
    }
}

fn proxy_policy(it: &Desired<'_>) -> Value {
    let prometheus = pods("monitoring", "app.kubernetes.io/name", "prometheus");
    let operator = pods(
        &it.settings.namespace,
        "app.kubernetes.io/component",
        "operator",
    );
    let doorman = pods(
        &it.settings.namespace,
        "app.kubernetes.io/component",
        DOORMAN,
    );
    let mut client_ports = vec![it.client_port()];
    client_ports.extend(it.http_ports().iter().map(|(_, port)| port));
    let mut spec = json!({
        "podSelector": { "matchLabels": it.names.selector("proxy") },
        "policyTypes": ["Ingress"],
        "ingress": [
            { "from": clients(it), "ports": ports(&client_ports) },
            { "from": [own(it, "node")], "ports": ports(&[NODE_PORT]) },
            // Proxies discover the leader and forward their clients' commands to it.
            { "from": [own(it, "proxy")], "ports": ports(&[REDIS_PORT, PEER_PORT]) },
            { "from": [operator, prometheus], "ports": ports(&[ADMIN_PORT]) },
        ],
    });
    let rules = spec["ingress"].as_array_mut().expect("ingress is an array");
    if let Some(clients) = &it.cache.spec.access.mirror_clients
        && it.http_ports().contains(&MIRROR)
    {
        rules.push(json!({ "from": clients, "ports": ports(&[MIRROR.1]) }));
    }
    if it.hibernate_after.is_some() {
        // The doorman checks a proxy's readiness and forwards client connections.
        client_ports.push(ADMIN_PORT);
        rules.push(json!({ "from": [doorman], "ports": ports(&client_ports) }));
    }
    spec
}

fn node_policy(it: &Desired<'_>) -> Value {
    let mut peers = vec![own(it, "proxy"), own(it, "node")];
    // Clients outside the cluster come through the Service, and never reach a node.
    peers.extend(clients(it).into_iter().filter(|it| it["ipBlock"].is_null()));
    let serving = |app| pods("knative-serving", "app", app);
    json!({
        "podSelector": { "matchLabels": it.names.selector("node") },
        "policyTypes": ["Ingress", "Egress"],
        "ingress": [
            // Wakes arrive through the activator, and the autoscaler probes and scrapes. With
            // Knative's `system-internal-tls`, the activator uses 8112.
            { "from": [serving("activator")], "ports": ports(&[8012, 8112]) },
            { "from": [serving("autoscaler")], "ports": ports(&[8012, 9090]) },
            // Draining nodes hand over to others. Proxies and smart clients connect directly.
            { "from": peers, "ports": ports(&[DIRECT_PORT]) },
        ],
        "egress": [
            { "to": [own(it, "proxy")], "ports": ports(&[NODE_PORT]) },
            { "to": [own(it, "node")], "ports": ports(&[DIRECT_PORT]) },
            // Nodes resolve the proxy's name. The location of DNS differs between clusters.
            { "ports": [{ "protocol": "UDP", "port": 53 }, { "protocol": "TCP", "port": 53 }] },
        ],
    })
}

/// Returns a peer that selects the cache's pods of `component`.
fn own(it: &Desired<'_>, component: &str) -> Value {
    json!({ "podSelector": { "matchLabels": it.names.selector(component) } })
}

/// Returns the client peers, which default to all pods in the namespace.
fn clients(it: &Desired<'_>) -> Vec<Value> {
    match &it.cache.spec.access.clients {
        None => vec![json!({ "podSelector": {} })],
        Some(clients) => clients.iter().map(|pods| json!(pods)).collect(),
    }
}

fn ports(ports: &[u16]) -> Value {
    let port = |port| json!({ "protocol": "TCP", "port": port });
    ports.iter().map(port).collect()
}

/// Returns a peer that selects pods by label in `namespace`.
fn pods(namespace: &str, label: &str, value: &str) -> Value {
    json!({
        "namespaceSelector": { "matchLabels": { "kubernetes.io/metadata.name": namespace } },
        "podSelector": { "matchLabels": { label: value } },
    })
}
