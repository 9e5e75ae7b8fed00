//! How many pods may be evicted at once when hosts are drained.

use serde_json::{Value, json};

use crate::service::Map;

/// A budget that lets one of the selected pods go at a time.
///
/// The next eviction is allowed once the replacement is ready, even if the old pod is still handing
/// over. There may be one proxy only: a budget that kept it would block every drain of its host.
pub fn one_at_a_time(name: &str, namespace: &str, labels: &Map, selector: &Map) -> Value {
    json!({
        "apiVersion": "policy/v1",
        "kind": "PodDisruptionBudget",
        "metadata": { "name": name, "namespace": namespace, "labels": labels },
        "spec": { "maxUnavailable": 1, "selector": { "matchLabels": selector } },
    })
}
