//! Renders the proxy Deployment, its Services and its configuration, and the DaemonSet of fronts.

use std::time::Duration;

use infinicache_daemon::ByteSize;
use serde_json::{Value, json};

use crate::{
    hosts,
    node::{NON_ROOT, POOL_LABEL},
    service::{Map, map},
};

/// The port for Redis clients.
pub const REDIS_PORT: u16 = 6379;

/// The port for metrics and probes.
pub const ADMIN_PORT: u16 = 6380;

/// The port that nodes connect to.
pub const NODE_PORT: u16 = 6381;

/// The port on which proxies discover the leader from each other.
pub const PEER_PORT: u16 = 6383;

/// The port for S3 clients, if there are buckets.
pub const S3_PORT: u16 = 9000;

/// The port for clients of the mirrors, if there are any.
pub const MIRROR_PORT: u16 = 9001;

/// The mount path of the Secrets.
pub const SECRETS: &str = "/etc/infinicache/secret";

/// The parameters of a pool's proxies.
#[derive(Clone, Debug)]
pub struct ProxyManifest {
    /// The name of the Deployment.
    pub name: String,
    /// The namespace.
    pub namespace: String,
    /// The labels of the Deployment and of its pods.
    pub labels: Map,
    /// The subset of the labels that selects the pods.
    pub selector: Map,
    /// The name of the ServiceAccount.
    pub account: String,
    /// The name of the Service that nodes connect to.
    pub peers: String,
    /// The pool name, by which proxies discover their nodes.
    pub pool: String,
    /// The number of proxies.
    pub replicas: u32,
    /// The proxy image.
    pub image: String,
    /// The names of the image pull Secrets.
    pub pull_secrets: Vec<String>,
    /// The CPU request.
    pub cpu: String,
    /// The memory request and limit.
    pub memory: String,
    /// The source of the environment variables.
    pub configuration: Configuration,
    /// The volume that is mounted at [`SECRETS`], without its name.
    pub secrets: Value,
}

/// The source of a proxy's environment variables.
#[derive(Clone, Debug)]
pub enum Configuration {
    /// A ConfigMap with this name.
    ConfigMap(String),
    /// Variables in the Deployment itself, so that changing them triggers a rollout.
    Variables(Map),
}

/// The proxy settings that depend on the pool.
#[derive(Clone, Copy, Debug)]
pub struct ProxySettings {
    /// The number of data chunks of a large value.
    pub data: u8,
    /// The number of parity chunks of a value.
    pub parity: u8,
    /// How long a wake keeps a node awake.
    pub idle_window: Duration,
    /// The capacity of a node.
    pub node_capacity: ByteSize,
    /// The memory for values in transit.
    pub buffers: ByteSize,
}

impl ProxySettings {
    /// Returns the settings as environment variables.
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
            // Pods start slowly when many start on one host at the same time.
            ("INFINICACHE_RECOVERY_DEADLINE", "60s"),
            ("INFINICACHE_WAKE_DEADLINE", "15s"),
            // The proxy logs API errors itself.
            ("INFINICACHE_LOG", "info,kube_client=off"),
            ("INFINICACHE_LOG_FORMAT", "json"),
        ])
    }
}

impl ProxyManifest {
    /// Returns the Deployment.
    pub fn deployment(&self) -> Value {
        json!({
            "apiVersion": "apps/v1",
            "kind": "Deployment",
            "metadata": self.metadata(&self.name),
            "spec": {
                "replicas": self.replicas,
                // Start the new proxy first, so that it can take over.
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

    /// Returns a DaemonSet of fronts: proxies that only follow, and need no Kubernetes API.
    pub fn daemon_set(&self) -> Value {
        let mut set = self.deployment();
        set["kind"] = json!("DaemonSet");
        let spec = set["spec"].as_object_mut().expect("spec is an object");
        spec.retain(|field, _| !["replicas", "strategy"].contains(&&**field));
        // Start the new front first, so that its host's readers stay local.
        set["spec"]["updateStrategy"] = json!({
            "type": "RollingUpdate",
            "rollingUpdate": { "maxUnavailable": 0, "maxSurge": "25%" },
        });
        let pod = &mut set["spec"]["template"]["spec"];
        let fields = pod.as_object_mut().expect("spec is an object");
        fields.retain(|field, _| !["topologySpreadConstraints", "tolerations"].contains(&&**field));
        pod["automountServiceAccountToken"] = json!(false);
        let container = &mut pod["containers"][0];
        container["name"] = json!("front");
        let peers = format!("--peers={}.$(POD_NAMESPACE).svc:{PEER_PORT}", self.peers);
        container["args"] = json!(["--front-only", peers]);
        let variables = container["env"].as_array_mut().expect("env is an array");
        variables.retain(|it| it["name"] != "POD_IP");
        let ports = container["ports"]
            .as_array_mut()
            .expect("ports is an array");
        ports.retain(|it| it["name"] == "redis" || it["name"] == "admin");
        set
    }

    /// Returns the client Service with `ports`, which routes only to ready proxies.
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

    /// Returns the Service through which nodes and proxies find the proxies. It includes unready
    /// pods: no proxy is ready until one leads, so after a full restart they would wait forever.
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
            // Otherwise a Service named infinicache would set INFINICACHE_PORT and the like.
            "enableServiceLinks": false,
            // After the `preStop` delay, replies in progress get 20 s to finish.
            "terminationGracePeriodSeconds": 50,
            "securityContext": {
                "runAsNonRoot": true,
                "runAsUser": NON_ROOT,
                "runAsGroup": NON_ROOT,
                "fsGroup": NON_ROOT,
                "seccompProfile": { "type": "RuntimeDefault" },
            },
            "containers": [self.container()],
            "volumes": [self.volume()],
            // At least one proxy should survive a host failure.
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
        // This name resolves to all proxies, ready or not.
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
                // The waking proxy's address, then a name as a fallback, because its successor has
                // another address. No brackets: they are invalid for IPv4, and optional for IPv6.
                format!("--advertise=$(POD_IP):{NODE_PORT},{peers}:{NODE_PORT}"),
                format!("--peers={peers}:{PEER_PORT}"),
                // A Lease records the leader while no node is awake.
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
            // Connections keep arriving until every host has removed the pod from the Service.
            "lifecycle": { "preStop": { "sleep": { "seconds": 5 } } },
            "startupProbe": probe("/healthz", &[("periodSeconds", 1), ("failureThreshold", 60)]),
            // Readiness is for clients. Nodes connect earlier, because recovery needs them.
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
                let all = container["env"].as_array_mut().expect("env is an array");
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

/// Returns Service ports that each target the container port of the same name.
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
