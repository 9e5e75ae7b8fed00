//! What a cluster is given for the operator to run.
//!
//! One function writes it for both ways of installing: `deploy/operator`, for kustomize, and
//! `deploy/chart`, for Helm, in which some texts are what Helm fills in. Tests hold the files to it.
//!
//! - [`rights`]: what the operator and the proxies may do;
//! - [`chart`]: the same for Helm.

pub mod chart;
pub mod rights;

use infinicache_manifests::{Map, budget, hosts, map, proxy::ADMIN_PORT};
use serde_json::{Value, json};

use crate::{
    desired::{PROXY_ROLE, doorman::DOORMAN},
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
    let operator = Program::operator();
    let mut documents = operator.documents(place, &rights::operator(), &rights::election());
    documents.extend(needed_by_caches(place));
    documents
}

/// Returns those of [`documents`] that caches need in order to serve.
fn needed_by_caches(place: &Installation) -> Vec<Value> {
    let doorman = Program::doorman();
    let proxy = rights::role(PROXY_ROLE, &rights::proxy(), &labels());
    let mut documents = vec![proxy];
    documents.extend(rights::door_policy(doorman.name, &doorman.labels()));
    documents.extend(doorman.documents(place, &rights::doorman(), &rights::roster()));
    documents
}

/// What the image of the operator is started as.
struct Program {
    name: &'static str,
    component: &'static str,
    /// The limits of its rolling update.
    strategy: Value,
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
            strategy: json!({ "maxUnavailable": 1, "maxSurge": 1 }),
            pod: json!({}),
            container: json!({
                "readinessProbe": probe("/healthz"),
                "livenessProbe": probe("/healthz"),
            }),
        }
    }

    /// It has no need of the operator, and the clients of hibernated caches need it.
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

    /// Returns its documents, with the rights `everywhere` and those in its `own` namespace.
    fn documents(
        &self,
        place: &Installation,
        everywhere: &[rights::Rule],
        own: &[rights::Rule],
    ) -> Vec<Value> {
        let account = json!({
            "apiVersion": "v1",
            "kind": "ServiceAccount",
            "metadata": self.metadata(place),
            // Its pods ask for its token.
            "automountServiceAccountToken": false,
        });
        let cluster_role = rights::role(self.name, everywhere, &self.labels());
        let cluster_binding = self.binding(place, &cluster_role);
        let mut role = rights::role(self.name, own, &self.labels());
        role["kind"] = json!("Role");
        role["metadata"] = self.metadata(place);
        // With another name: users bind the ClusterRole by RoleBindings of its own name.
        role["metadata"]["name"] = json!(format!("{}-leases", self.name));
        let binding = self.binding(place, &role);
        let labels = serde_json::from_value(self.labels()).expect("labels are texts");
        let budget = budget::one_at_a_time(self.name, &place.namespace, &labels, &self.selector());
        let deployment = self.deployment(place);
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
    fn binding(&self, place: &Installation, role: &Value) -> Value {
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
                "namespace": place.namespace,
            }],
        })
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
            "topologySpreadConstraints": hosts::spread(&self.selector()),
            "tolerations": hosts::tolerations(),
        });
        json_patch::merge(&mut pod, &self.pod);
        for (field, value) in place.pod.as_object().into_iter().flatten() {
            pod[field] = value.clone();
        }
        json!({
            "apiVersion": "apps/v1",
            "kind": "Deployment",
            "metadata": self.metadata(place),
            "spec": {
                // On two hosts, so that the loss of one leaves a replica.
                "replicas": 2,
                "strategy": { "type": "RollingUpdate", "rollingUpdate": self.strategy },
                "revisionHistoryLimit": 3,
                "selector": { "matchLabels": self.selector() },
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
                {
                    "name": "POD_NAME",
                    "valueFrom": { "fieldRef": { "fieldPath": "metadata.name" } },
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
        json_patch::merge(&mut container, &self.container);
        container
    }
}
