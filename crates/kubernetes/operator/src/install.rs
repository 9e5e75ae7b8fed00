//! Generates the manifests that install the operator and the doorman.
//!
//! The same code generates `deploy/operator` for kustomize and `deploy/chart` for Helm, where some
//! values are template expressions. Tests check that the files are up to date.
//!
//! - [`rights`]: the RBAC rules;
//! - `flush_policy`: the admission policy for foreground deletions;
//! - [`chart`]: the Helm chart.

pub mod chart;
mod flush_policy;
pub mod rights;

use infinicache_manifests::{Map, budget, hosts, map, proxy::ADMIN_PORT};
use serde_json::{Value, json};

use crate::{
    desired::{PROXY_ROLE, doorman::DOORMAN, preemption::priority_class},
    resource::crd,
    settings::{KNATIVE_NAMESPACE, MONITORING_NAMESPACE},
};

/// The default namespace of the operator.
pub const NAMESPACE: &str = "infinicache-system";

/// The name of the operator's Deployment, ServiceAccount and ClusterRole.
pub const NAME: &str = "infinicache-operator";

/// The name of the doorman's Deployment, ServiceAccount and ClusterRole.
pub const DOORMAN_NAME: &str = "infinicache-doorman";

/// The configurable parts of an installation.
#[derive(Clone, Debug)]
pub struct Installation {
    /// The namespace.
    pub namespace: String,
    /// The image of the operator.
    pub image: Value,
    /// The images of proxies and of nodes.
    pub cache_images: [Value; 2],
    /// The namespaces of Knative Serving and of Prometheus.
    pub peer_namespaces: [Value; 2],
    /// The resource requests and limits of the container.
    pub resources: Value,
    /// Additional fields of the pod spec.
    pub pod: Value,
}

impl Default for Installation {
    fn default() -> Self {
        let image = |name: &str| json!(format!("dev.local/{name}:{}", env!("CARGO_PKG_VERSION")));
        Self {
            namespace: NAMESPACE.into(),
            image: image("infinicache-operator"),
            cache_images: ["infinicache-proxy", "infinicache-node"].map(image),
            peer_namespaces: [KNATIVE_NAMESPACE, MONITORING_NAMESPACE].map(Value::from),
            resources: json!({
                "requests": { "cpu": "50m", "memory": "64Mi" },
                "limits": { "memory": "512Mi" },
            }),
            pod: json!({}),
        }
    }
}

/// Returns the CustomResourceDefinition, which is shared by the whole cluster.
pub fn definition() -> Value {
    let mut definition = crd::definition();
    definition["metadata"]["labels"] = labels();
    definition
}

/// Returns all manifests except the CustomResourceDefinition.
pub fn documents(installation: &Installation) -> Vec<Value> {
    let operator = Program::operator();
    let mut documents = operator.documents(installation, &rights::operator(), &rights::election());
    documents.extend(needed_by_caches(installation));
    documents
}

/// Returns the subset of [`documents`] that caches need in order to serve clients.
fn needed_by_caches(installation: &Installation) -> Vec<Value> {
    let doorman = Program::doorman();
    let proxy = rights::role(PROXY_ROLE, &rights::proxy(), &labels());
    let mut documents = vec![proxy, priority_class(&labels())];
    documents.extend(flush_policy::documents(&labels()));
    documents.extend(rights::door_policy(doorman.name, &doorman.labels()));
    documents.extend(doorman.documents(installation, &rights::doorman(), &rights::roster()));
    // This closes the ports of all caches. The operator opens each one to its cache's clients.
    documents.push(json!({
        "apiVersion": "networking.k8s.io/v1",
        "kind": "NetworkPolicy",
        "metadata": doorman.metadata(installation),
        "spec": {
            "podSelector": { "matchLabels": doorman.selector() },
            "policyTypes": ["Ingress"],
            "ingress": [{ "ports": [{ "protocol": "TCP", "port": ADMIN_PORT }] }],
        },
    }));
    documents
}

/// A workload that runs the operator's image: the operator or the doorman.
struct Program {
    name: &'static str,
    component: &'static str,
    /// The `rollingUpdate` settings.
    strategy: Value,
    /// A merge patch for the pod spec.
    pod: Value,
    /// A merge patch for the container.
    container: Value,
}

fn probe(path: &str) -> Value {
    json!({ "httpGet": { "path": path, "port": "admin" } })
}

fn labels() -> Value {
    Program::operator().labels()
}

impl Program {
    fn operator() -> Self {
        Self {
            name: NAME,
            component: "operator",
            strategy: json!({ "maxUnavailable": 1, "maxSurge": 1 }),
            pod: json!({}),
            container: json!({
                "readinessProbe": probe("/healthz"),
                "livenessProbe": probe("/healthz"),
            }),
        }
    }

    /// Returns the doorman, which hibernated caches need even while the operator is down.
    fn doorman() -> Self {
        Self {
            name: DOORMAN_NAME,
            component: DOORMAN,
            strategy: json!({ "maxUnavailable": 0, "maxSurge": 1 }),
            pod: json!({ "terminationGracePeriodSeconds": 60 }),
            container: json!({
                "args": ["doorman"],
                "readinessProbe": probe("/readyz"),
                "livenessProbe": probe("/healthz"),
            }),
        }
    }

    fn selector(&self) -> Map {
        map([("app.kubernetes.io/name", self.name)])
    }

    fn labels(&self) -> Value {
        json!({
            "app.kubernetes.io/name": self.name,
            "app.kubernetes.io/part-of": "infinicache",
            "app.kubernetes.io/component": self.component,
        })
    }

    /// Returns the manifests, with cluster-wide rules `everywhere` and namespaced rules `own`.
    fn documents(
        &self,
        installation: &Installation,
        everywhere: &[rights::Rule],
        own: &[rights::Rule],
    ) -> Vec<Value> {
        let account = json!({
            "apiVersion": "v1",
            "kind": "ServiceAccount",
            "metadata": self.metadata(installation),
            // The pods request the token explicitly.
            "automountServiceAccountToken": false,
        });
        let cluster_role = rights::role(self.name, everywhere, &self.labels());
        let cluster_binding = self.binding(installation, &cluster_role);
        let mut role = rights::role(self.name, own, &self.labels());
        role["kind"] = json!("Role");
        role["metadata"] = self.metadata(installation);
        // Use a different name, because users create RoleBindings named after the ClusterRole.
        role["metadata"]["name"] = json!(format!("{}-leases", self.name));
        let binding = self.binding(installation, &role);
        let labels = serde_json::from_value(self.labels()).expect("labels are strings");
        let budget = budget::one_at_a_time(
            self.name,
            &installation.namespace,
            &labels,
            &self.selector(),
        );
        let deployment = self.deployment(installation);
        vec![
            account,
            cluster_role,
            cluster_binding,
            role,
            binding,
            deployment,
            budget,
        ]
    }

    /// Returns the binding of its account to `role`, a Role or a ClusterRole.
    fn binding(&self, installation: &Installation, role: &Value) -> Value {
        let kind = role["kind"].as_str().expect("a role has a kind");
        json!({
            "apiVersion": "rbac.authorization.k8s.io/v1",
            "kind": format!("{kind}Binding"),
            "metadata": role["metadata"],
            "roleRef": {
                "apiGroup": "rbac.authorization.k8s.io",
                "kind": kind,
                "name": role["metadata"]["name"],
            },
            "subjects": [{
                "kind": "ServiceAccount",
                "name": self.name,
                "namespace": installation.namespace,
            }],
        })
    }

    fn metadata(&self, installation: &Installation) -> Value {
        json!({ "name": self.name, "namespace": installation.namespace, "labels": self.labels() })
    }

    fn deployment(&self, installation: &Installation) -> Value {
        let mut pod = json!({
            "serviceAccountName": self.name,
            "automountServiceAccountToken": true,
            "enableServiceLinks": false,
            // The user is that of the image, unless the platform assigns one.
            "securityContext": {
                "runAsNonRoot": true,
                "seccompProfile": { "type": "RuntimeDefault" },
            },
            "containers": [self.container(installation)],
            "topologySpreadConstraints": hosts::spread(&self.selector()),
            "tolerations": hosts::tolerations(),
        });
        json_patch::merge(&mut pod, &self.pod);
        for (field, value) in installation.pod.as_object().into_iter().flatten() {
            pod[field] = value.clone();
        }
        json!({
            "apiVersion": "apps/v1",
            "kind": "Deployment",
            "metadata": self.metadata(installation),
            "spec": {
                // The replicas are spread over two hosts, so one survives a host failure.
                "replicas": 2,
                "strategy": { "type": "RollingUpdate", "rollingUpdate": self.strategy },
                "revisionHistoryLimit": 3,
                "selector": { "matchLabels": self.selector() },
                "template": { "metadata": { "labels": self.labels() }, "spec": pod },
            },
        })
    }

    fn container(&self, installation: &Installation) -> Value {
        let [proxy, node] = &installation.cache_images;
        let [knative, monitoring] = &installation.peer_namespaces;
        let mut container = json!({
            "name": self.component,
            "image": installation.image,
            "imagePullPolicy": "IfNotPresent",
            "env": [
                {
                    "name": "POD_NAMESPACE",
                    "valueFrom": { "fieldRef": { "fieldPath": "metadata.namespace" } },
                },
                {
                    "name": "POD_NAME",
                    "valueFrom": { "fieldRef": { "fieldPath": "metadata.name" } },
                },
                { "name": "INFINICACHE_PROXY_IMAGE", "value": proxy },
                { "name": "INFINICACHE_NODE_IMAGE", "value": node },
                { "name": "INFINICACHE_KNATIVE_NAMESPACE", "value": knative },
                { "name": "INFINICACHE_MONITORING_NAMESPACE", "value": monitoring },
                { "name": "INFINICACHE_LOG", "value": "info,kube_client=off" },
                { "name": "INFINICACHE_LOG_FORMAT", "value": "json" },
            ],
            "ports": [{ "name": "admin", "containerPort": ADMIN_PORT }],
            "resources": installation.resources,
            "securityContext": {
                "allowPrivilegeEscalation": false,
                "readOnlyRootFilesystem": true,
                "capabilities": { "drop": ["ALL"] },
            },
        });
        json_patch::merge(&mut container, &self.container);
        container
    }
}
