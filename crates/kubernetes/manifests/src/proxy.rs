//! The proxy: its Deployment, the Services that lead to it, and its configuration.

use std::time::Duration;

use infinicache_daemon::ByteSize;
use serde_json::{Value, json};

use crate::{
    hosts,
    node::{NON_ROOT, POOL_LABEL},
    service::{Map, map},
};

/// Where Redis clients connect.
pub const REDIS_PORT: u16 = 6379;

/// Where metrics and probes are served.
pub const ADMIN_PORT: u16 = 6380;

/// Where nodes dial in.
pub const NODE_PORT: u16 = 6381;

/// Where the other proxies hear who leads.
pub const PEER_PORT: u16 = 6383;

/// Where the Secrets are mounted.
pub const SECRETS: &str = "/etc/infinicache/secret";

/// The proxy of one pool.
#[derive(Clone, Debug)]
pub struct ProxyManifest {
    /// The name of its Deployment.
    pub name: String,
    /// Where it lives.
    pub namespace: String,
    /// The labels of the Deployment and of its pods.
    pub labels: Map,
    /// Those of them that tell its pods from all others.
    pub selector: Map,
    /// Its ServiceAccount.
    pub account: String,
    /// The Service that nodes dial.
    pub peers: String,
    /// By which name it finds its nodes.
    pub pool: String,
    /// How many there are.
    pub replicas: u32,
    /// Its image.
    pub image: String,
    /// The Secrets that it takes to pull it.
    pub pull_secrets: Vec<String>,
    /// CPU that is requested for it.
    pub cpu: String,
    /// Memory of its container.
    pub memory: String,
    /// How it is configured.
    pub configuration: Configuration,
    /// The volume that is mounted at [`SECRETS`], without its name.
    pub secrets: Value,
}

/// Where the variables of a proxy come from.
#[derive(Clone, Debug)]
pub enum Configuration {
    /// A ConfigMap with this name.
    ConfigMap(String),
    /// The Deployment itself has them, so that a change of them is a rollout.
    Variables(Map),
}

/// What a proxy has to know of its pool and of itself.
#[derive(Clone, Copy, Debug)]
pub struct ProxySettings {
    /// Data chunks of a large value.
    pub data: u8,
    /// Parity chunks of a value.
    pub parity: u8,
    /// For how long a wake keeps a node.
    pub idle_window: Duration,
    /// What a node holds.
    pub node_capacity: ByteSize,
    /// Memory for values that pass through.
    pub buffers: ByteSize,
}

impl ProxySettings {
    /// The same as variables.
    pub fn variables(&self) -> Map {
        let secret = format!("{SECRETS}/pool-secret");
        map([
            // `[::]` is IPv4 and IPv6, whichever the pod has.
            ("INFINICACHE_LISTEN", &format!("[::]:{REDIS_PORT}")),
            ("INFINICACHE_ADMIN_LISTEN", &format!("[::]:{ADMIN_PORT}")),
            ("INFINICACHE_NODE_LISTEN", &format!("[::]:{NODE_PORT}")),
            ("INFINICACHE_PEER_LISTEN", &format!("[::]:{PEER_PORT}")),
            ("INFINICACHE_SECRET_FILE", &secret),
            ("INFINICACHE_DATA", &self.data.to_string()),
            ("INFINICACHE_PARITY", &self.parity.to_string()),
            (
                "INFINICACHE_NODE_IDLE_WINDOW",
                &format!("{}s", self.idle_window.as_secs()),
            ),
            ("INFINICACHE_NODE_MEMORY", &self.node_capacity.to_string()),
            ("INFINICACHE_BUFFER_BYTES", &self.buffers.to_string()),
            // Pods that start all at once on one host take their time.
            ("INFINICACHE_RECOVERY_DEADLINE", "60s"),
            ("INFINICACHE_WAKE_DEADLINE", "15s"),
            // The proxy itself tells what goes wrong with the API.
            ("INFINICACHE_LOG", "info,kube_client=off"),
            ("INFINICACHE_LOG_FORMAT", "json"),
        ])
    }
}

impl ProxyManifest {
    /// Its Deployment.
    pub fn deployment(&self) -> Value {
        json!({
            "apiVersion": "apps/v1",
            "kind": "Deployment",
            "metadata": self.metadata(&self.name),
            "spec": {
                "replicas": self.replicas,
                // One takes over from the other.
                "strategy": {
                    "type": "RollingUpdate",
                    "rollingUpdate": { "maxUnavailable": 0, "maxSurge": 1 },
                },
                "revisionHistoryLimit": 3,
                "selector": { "matchLabels": self.selector },
                "template": {
                    "metadata": {
                        "labels": self.labels,
                        "annotations": {
                            "prometheus.io/scrape": "true",
                            "prometheus.io/port": ADMIN_PORT.to_string(),
                            "prometheus.io/path": "/metrics",
                        },
                    },
                    "spec": self.pod(),
                },
            },
        })
    }

    /// What clients connect to, once the proxy is ready for them: a Service at these ports.
    pub fn client_service(&self, name: &str, ports: &[(&str, u16)]) -> Value {
        json!({
            "apiVersion": "v1",
            "kind": "Service",
            "metadata": self.metadata(name),
            "spec": {
                "type": "ClusterIP",
                "selector": self.selector,
                "ports": service_ports(ports),
            },
        })
    }

    /// What nodes dial, and where proxies find each other. A proxy is not ready before one leads, so
    /// they have to be found before they are: or proxies that all restart would wait for ever.
    pub fn peer_service(&self) -> Value {
        json!({
            "apiVersion": "v1",
            "kind": "Service",
            "metadata": self.metadata(&self.peers),
            "spec": {
                "type": "ClusterIP",
                "clusterIP": "None",
                "publishNotReadyAddresses": true,
                "selector": self.selector,
                "ports": service_ports(&[("nodes", NODE_PORT), ("peers", PEER_PORT)]),
            },
        })
    }

    fn metadata(&self, name: &str) -> Value {
        json!({ "name": name, "namespace": self.namespace, "labels": self.labels })
    }

    fn pod(&self) -> Value {
        let mut pod = json!({
            "serviceAccountName": self.account,
            "automountServiceAccountToken": true,
            // Or a Service named infinicache would set INFINICACHE_PORT and the like.
            "enableServiceLinks": false,
            // Replies under way have 20 s to end.
            "terminationGracePeriodSeconds": 45,
            "securityContext": {
                "runAsNonRoot": true,
                "runAsUser": NON_ROOT,
                "runAsGroup": NON_ROOT,
                "fsGroup": NON_ROOT,
                "seccompProfile": { "type": "RuntimeDefault" },
            },
            "containers": [self.container()],
            "volumes": [self.volume()],
            // The loss of a host is to leave one.
            "topologySpreadConstraints": hosts::spread(&self.selector),
            "tolerations": hosts::tolerations(),
        });
        if !self.pull_secrets.is_empty() {
            let names = self.pull_secrets.iter();
            pod["imagePullSecrets"] = names.map(|name| json!({ "name": name })).collect();
        }
        pod
    }

    fn container(&self) -> Value {
        // Where the proxies are found, be they ready or not.
        let peers = format!("{}.$(POD_NAMESPACE).svc", self.peers);
        let variable = |name: &str, field: &str| json!({ "name": name, "valueFrom": { "fieldRef": { "fieldPath": field } } });
        let mut container = json!({
            "name": "proxy",
            "image": self.image,
            "imagePullPolicy": "IfNotPresent",
            "args": [
                "--discover=kubernetes",
                "--namespace=$(POD_NAMESPACE)",
                format!("--selector={POOL_LABEL}={}", self.pool),
                // The one that wakes a node, and a name for when it is gone: the next one has another
                // address. No brackets: they are invalid around IPv4, and optional around IPv6.
                format!("--advertise=$(POD_IP):{NODE_PORT},{peers}:{NODE_PORT}"),
                format!("--peers={peers}:{PEER_PORT}"),
                // A Lease says which one leads while no node is awake.
                format!("--witness=kubernetes:{}", self.name),
            ],
            "env": [
                variable("POD_NAMESPACE", "metadata.namespace"),
                variable("POD_IP", "status.podIP"),
            ],
            "ports": [
                { "name": "redis", "containerPort": REDIS_PORT },
                { "name": "admin", "containerPort": ADMIN_PORT },
                { "name": "nodes", "containerPort": NODE_PORT },
                { "name": "peers", "containerPort": PEER_PORT },
            ],
            "startupProbe": probe("/healthz", &[("periodSeconds", 1), ("failureThreshold", 60)]),
            // Ready for clients. Nodes dial in long before: they have to be heard first.
            "readinessProbe": probe(
                "/readyz",
                &[("periodSeconds", 2), ("timeoutSeconds", 2), ("failureThreshold", 2)],
            ),
            "livenessProbe": probe(
                "/healthz",
                &[("periodSeconds", 10), ("timeoutSeconds", 5), ("failureThreshold", 6)],
            ),
            "resources": {
                "requests": { "cpu": self.cpu, "memory": self.memory },
                "limits": { "memory": self.memory },
            },
            "securityContext": {
                "allowPrivilegeEscalation": false,
                "readOnlyRootFilesystem": true,
                "capabilities": { "drop": ["ALL"] },
            },
            "volumeMounts": [{ "name": "secret", "mountPath": SECRETS, "readOnly": true }],
        });
        match &self.configuration {
            Configuration::ConfigMap(name) => {
                container["envFrom"] = json!([{ "configMapRef": { "name": name } }]);
            }
            Configuration::Variables(variables) => {
                let variables = variables.iter();
                let variables =
                    variables.map(|(name, value)| json!({ "name": name, "value": value }));
                let all = container["env"].as_array_mut().expect("it is a list");
                all.extend(variables);
            }
        }
        container
    }

    fn volume(&self) -> Value {
        let mut volume = self.secrets.clone();
        volume["name"] = json!("secret");
        volume
    }
}

/// Ports of a Service, each that of a container by the same name.
fn service_ports(ports: &[(&str, u16)]) -> Value {
    let port =
        |(name, port): &(&str, u16)| json!({ "name": name, "port": port, "targetPort": name });
    ports.iter().map(port).collect()
}

fn probe(path: &str, numbers: &[(&str, u32)]) -> Value {
    let mut probe = json!({ "httpGet": { "path": path, "port": "admin" } });
    for (name, number) in numbers {
        probe[*name] = json!(number);
    }
    probe
}
