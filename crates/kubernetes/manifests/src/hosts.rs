//! How pods spread over hosts, and leave a dead one.

use serde_json::{Value, json};

use crate::service::Map;

/// The taints that Kubernetes puts on a host whose kubelet is silent or unhealthy.
pub const DEAD_HOST_TAINTS: [&str; 2] = [
    "node.kubernetes.io/not-ready",
    "node.kubernetes.io/unreachable",
];

/// How long a pod stays on such a host, in seconds. Kubernetes' default is 300.
pub const DEAD_HOST_SECONDS: i64 = 10;

/// Returns the tolerations by which a pod leaves a dead host after [`DEAD_HOST_SECONDS`].
pub fn tolerations() -> Value {
    json!(DEAD_HOST_TAINTS.map(|key| json!({
        "key": key,
        "operator": "Exists",
        "effect": "NoExecute",
        "tolerationSeconds": DEAD_HOST_SECONDS,
    })))
}

/// Returns the constraints that put the selected pods of a Deployment on different hosts, if there
/// is room on several.
pub fn spread(selector: &Map) -> Value {
    json!([{
        "maxSkew": 1,
        "topologyKey": "kubernetes.io/hostname",
        "whenUnsatisfiable": "ScheduleAnyway",
        "labelSelector": { "matchLabels": selector },
        // Counting the old pods of a rolling update could put all new ones on one host.
        "matchLabelKeys": ["pod-template-hash"],
    }])
}
