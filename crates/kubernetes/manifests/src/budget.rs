//! Renders the PodDisruptionBudget that limits evictions while hosts are drained.

use serde_json::{Value, json};

use crate::service::Map;

/// Returns a PodDisruptionBudget that allows one of the selected pods to be evicted at a time.
///
/// The next eviction is allowed once the replacement is ready, even if the old pod is still handing
/// over. A cache may have a single proxy, so a stricter budget would block every drain of its host.
pub fn one_at_a_time(name: &str, namespace: &str, labels: &Map, selector: &Map) -> Value {
    json!({
        "apiVersion": "policy/v1",
        "kind": "PodDisruptionBudget",
        "metadata": { "name": name, "namespace": namespace, "labels": labels },
        "spec": { "maxUnavailable": 1, "selector": { "matchLabels": selector } },
    })
}
