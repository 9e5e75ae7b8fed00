//! Renders the settings that spread pods over hosts and evict them from a dead host.

use serde_json::{Value, json};

use crate::service::Map;

/// The taints that Kubernetes puts on a host whose kubelet is unresponsive or unhealthy.
pub const DEAD_HOST_TAINTS: [&str; 2] = [
    "node.kubernetes.io/not-ready",
    "node.kubernetes.io/unreachable",
];

/// How long a pod stays on a dead host, in seconds. The Kubernetes default is 300.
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

/// The label with the zone of a host.
pub const ZONE_LABEL: &str = "topology.kubernetes.io/zone";

/// Returns the constraints that spread the selected pods of a Deployment over different hosts,
/// where capacity allows.
pub fn spread(selector: &Map) -> Value {
    spread_by(selector, "pod-template-hash")
}

/// Like [`spread`], for pods whose template is identified by `template_label`.
pub fn spread_by(selector: &Map, template_label: &str) -> Value {
    json!([{
        "maxSkew": 1,
        "topologyKey": "kubernetes.io/hostname",
        "whenUnsatisfiable": "ScheduleAnyway",
        "labelSelector": { "matchLabels": selector },
        // Counting the old pods of a rolling update could put all new ones on one host.
        "matchLabelKeys": [template_label],
    }])
}
