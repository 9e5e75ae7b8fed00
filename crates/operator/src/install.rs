//! What a cluster is given for the operator to run.
//!
//! One function writes it for both ways of installing: `deploy/operator`, for kustomize, and
//! `deploy/chart`, for Helm, in which some texts are what Helm fills in. Tests hold the files to it.
//!
//! - [`rights`]: what the operator and the proxies may do;
//! - [`chart`]: the same for Helm.

pub mod chart;
pub mod rights;

use infinicache_manifests::{budget, map, proxy::ADMIN_PORT};
use serde_json::{Value, json};

use crate::{
    desired::{doorman::DOORMAN, merge::merge},
    resource::crd,
};

/// Where the operator lives, unless the user names another namespace.
pub const NAMESPACE: &str = "infinicache-system";

/// What its Deployment, its account and its rights are called.
pub const NAME: &str = "infinicache-operator";

/// The same of the doorman.
pub const DOORMAN_NAME: &str = "infinicache-doorman";

/// What differs from cluster to cluster.
#[derive(Clone, Debug)]
pub struct Installation {
    /// The namespace.
    pub namespace: String,
    /// The image of the operator.
    pub image: Value,
    /// The images of proxies and of nodes.
    pub cache_images: [Value; 2],
    /// What the operator's container requests, and its limits.
    pub resources: Value,
    /// More fields of its pod.
    pub pod: Value,
}

impl Default for Installation {
    fn default() -> Self {
        let image = |name: &str| json!(format!("dev.local/{name}:{}", env!("CARGO_PKG_VERSION")));
        Self {
            namespace: NAMESPACE.into(),
            image: image("infinicache-operator"),
            cache_images: ["infinicache-proxy", "infinicache-node"].map(image),
            resources: json!({
                "requests": { "cpu": "50m", "memory": "64Mi" },
                "limits": { "memory": "256Mi" },
            }),
            pod: json!({}),
        }
    }
}

/// The definition of the resource, which is there once in a cluster.
pub fn definition() -> Value {
    let mut definition = crd::definition();
    definition["metadata"]["labels"] = labels();
    definition
}

/// All but that.
pub fn documents(place: &Installation) -> Vec<Value> {
    let (operator, doorman) = (Program::operator(), Program::doorman());
    let mut documents = operator.documents(place, &rights::operator());
    documents.push(rights::role(
        crate::desired::PROXY_ROLE,
        &rights::proxy(),
        &operator.labels(),
    ));
    documents.extend(doorman.documents(place, &rights::doorman()));
    // One after the other: those who are held by one are served before it goes.
    documents.push(budget::one_at_a_time(
        doorman.name,
        &place.namespace,
        &serde_json::from_value(doorman.labels()).expect("labels are texts"),
        &map([("app.kubernetes.io/name", doorman.name)]),
    ));
    documents
}

/// What the image of the operator is started as.
struct Program {
    name: &'static str,
    component: &'static str,
    replicas: u32,
    /// Merged into its pod.
    pod: Value,
    /// Merged into its container.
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
            // Caches serve without it, so one is enough. Two would do no harm: each step holds only for
            // what was seen.
            replicas: 1,
            pod: json!({}),
            container: json!({ "livenessProbe": probe("/healthz") }),
        }
    }

    /// It has no need of the operator, and clients need it: so there are two, on two hosts if there are.
    fn doorman() -> Self {
        let selector = json!({ "app.kubernetes.io/name": DOORMAN_NAME });
        Self {
            name: DOORMAN_NAME,
            component: DOORMAN,
            replicas: 2,
            pod: json!({
                "terminationGracePeriodSeconds": 60,
                "topologySpreadConstraints": [{
                    "maxSkew": 1,
                    "topologyKey": "kubernetes.io/hostname",
                    "whenUnsatisfiable": "ScheduleAnyway",
                    "labelSelector": { "matchLabels": selector },
                }],
            }),
            container: json!({
                "args": ["doorman"],
                "readinessProbe": probe("/readyz"),
                "livenessProbe": probe("/healthz"),
            }),
        }
    }

    fn labels(&self) -> Value {
        json!({
            "app.kubernetes.io/name": self.name,
            "app.kubernetes.io/part-of": "infinicache",
            "app.kubernetes.io/component": self.component,
        })
    }

    fn documents(&self, place: &Installation, rights: &[rights::Rule]) -> Vec<Value> {
        let account = json!({
            "apiVersion": "v1",
            "kind": "ServiceAccount",
            "metadata": self.metadata(place),
            // Its pods ask for its token.
            "automountServiceAccountToken": false,
        });
        let binding = json!({
            "apiVersion": "rbac.authorization.k8s.io/v1",
            "kind": "ClusterRoleBinding",
            "metadata": { "name": self.name, "labels": self.labels() },
            "roleRef": {
                "apiGroup": "rbac.authorization.k8s.io",
                "kind": "ClusterRole",
                "name": self.name,
            },
            "subjects": [{
                "kind": "ServiceAccount",
                "name": self.name,
                "namespace": place.namespace,
            }],
        });
        let role = rights::role(self.name, rights, &self.labels());
        vec![account, role, binding, self.deployment(place)]
    }

    fn metadata(&self, place: &Installation) -> Value {
        json!({ "name": self.name, "namespace": place.namespace, "labels": self.labels() })
    }

    fn deployment(&self, place: &Installation) -> Value {
        let mut pod = json!({
            "serviceAccountName": self.name,
            "automountServiceAccountToken": true,
            "enableServiceLinks": false,
            "securityContext": {
                "runAsNonRoot": true,
                "runAsUser": 65532,
                "runAsGroup": 65532,
                "seccompProfile": { "type": "RuntimeDefault" },
            },
            "containers": [self.container(place)],
        });
        merge(&mut pod, &self.pod);
        for (field, value) in place.pod.as_object().into_iter().flatten() {
            pod[field] = value.clone();
        }
        json!({
            "apiVersion": "apps/v1",
            "kind": "Deployment",
            "metadata": self.metadata(place),
            "spec": {
                "replicas": self.replicas,
                "revisionHistoryLimit": 3,
                "selector": { "matchLabels": { "app.kubernetes.io/name": self.name } },
                "template": { "metadata": { "labels": self.labels() }, "spec": pod },
            },
        })
    }

    fn container(&self, place: &Installation) -> Value {
        let [proxy, node] = &place.cache_images;
        let mut container = json!({
            "name": self.component,
            "image": place.image,
            "imagePullPolicy": "IfNotPresent",
            "env": [
                {
                    "name": "POD_NAMESPACE",
                    "valueFrom": { "fieldRef": { "fieldPath": "metadata.namespace" } },
                },
                { "name": "INFINICACHE_PROXY_IMAGE", "value": proxy },
                { "name": "INFINICACHE_NODE_IMAGE", "value": node },
                { "name": "INFINICACHE_LOG", "value": "info,kube_client=off" },
                { "name": "INFINICACHE_LOG_FORMAT", "value": "json" },
            ],
            "ports": [{ "name": "admin", "containerPort": ADMIN_PORT }],
            "resources": place.resources,
            "securityContext": {
                "allowPrivilegeEscalation": false,
                "readOnlyRootFilesystem": true,
                "capabilities": { "drop": ["ALL"] },
            },
        });
        merge(&mut container, &self.container);
        container
    }
}
