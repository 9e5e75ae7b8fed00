//! Renders the fields of a pod that choose its host.

use infinicache_manifests::hosts::ZONE_LABEL;
use serde_json::{Value, json};

use super::Desired;
use crate::resource::scheduling::Scheduling;

impl Desired<'_> {
    /// Adds the cache's zone, and the selector and tolerations of `scheduling`, to a pod spec.
    pub(super) fn schedule(&self, pod: &mut Value, scheduling: &Scheduling) {
        let mut selector = scheduling.node_selector.clone();
        selector.extend(
            self.cache
                .spec
                .zone
                .clone()
                .map(|it| (ZONE_LABEL.into(), it)),
        );
        // Knative refuses these fields without a feature flag, even if they are empty.
        if !selector.is_empty() {
            pod["nodeSelector"] = json!(selector);
        }
        if !scheduling.tolerations.is_empty() {
            // Kubernetes uses the first toleration that matches a taint. One for all taints comes
            // after ours, or it would keep the pod on a dead host forever.
            let users = scheduling.tolerations.iter().map(|it| json!(it));
            let ours = pod["tolerations"].as_array().into_iter().flatten().cloned();
            let mut all: Vec<Value> = users.chain(ours).collect();
            all.sort_by_key(|it| it["key"].as_str().is_none_or(str::is_empty));
            pod["tolerations"] = json!(all);
        }
    }
}
