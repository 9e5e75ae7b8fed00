//! Renders a node as a Deployment, from the pod that its [Knative Service](crate::node) would run.
//!
//! It has one replica while the node is awake, and none otherwise. Unlike a bare pod, it is replaced
//! after an eviction without the operator, and a PodDisruptionBudget can count it.

use infinicache_wire::cache_report::NODE_LABEL;
use serde_json::{Value, json};

use crate::{
    PoolManifest, hosts,
    node::{WAKE_PORT, labels, service},
};

/// Returns the Deployment of node `number`. It omits `replicas`, which is set by scaling.
pub fn deployment(pool: &PoolManifest, number: usize) -> Value {
    let name = pool.name(number);
    let mut pod_labels = labels(pool);
    pod_labels.insert(NODE_LABEL.into(), name.clone());
    json!({
        "apiVersion": "apps/v1",
        "kind": "Deployment",
        "metadata": { "name": name, "namespace": pool.namespace, "labels": labels(pool) },
        "spec": {
            // Start the new pod first, so that the old one can hand its chunks over.
            "strategy": {
                "type": "RollingUpdate",
                "rollingUpdate": { "maxUnavailable": 0, "maxSurge": 1 },
            },
            "revisionHistoryLimit": 1,
            "selector": { "matchLabels": { NODE_LABEL: name } },
            "template": { "metadata": { "labels": pod_labels }, "spec": pod(pool, number) },
        },
    })
}

/// Returns the pod spec, with the settings that Knative would add.
fn pod(pool: &PoolManifest, number: usize) -> Value {
    let revision = service(pool, number).spec.template.spec;
    let mut pod = json!(revision);
    let fields = pod.as_object_mut().expect("spec is an object");
    fields.retain(|field, _| !["containerConcurrency", "timeoutSeconds"].contains(&&**field));
    pod["terminationGracePeriodSeconds"] = json!(revision.timeout_seconds);
    pod["tolerations"] = hosts::tolerations();
    let container = &mut pod["containers"][0];
    container["name"] = json!("node");
    // Proxies find the port by this name.
    container["ports"][0]["name"] = json!("wake");
    let probe = &mut container["readinessProbe"];
    probe["httpGet"]["port"] = json!(WAKE_PORT);
    probe["periodSeconds"] = json!(3);
    probe["timeoutSeconds"] = json!(3);
    let from_field = |name: &str, path: &str| json!({ "name": name, "valueFrom": { "fieldRef": { "fieldPath": path } } });
    let variables = container["env"].as_array_mut().expect("env is an array");
    variables.extend([
        json!({ "name": "PORT", "value": WAKE_PORT.to_string() }),
        from_field("K_SERVICE", &format!("metadata.labels['{NODE_LABEL}']")),
        from_field("INFINICACHE_HOST", "spec.nodeName"),
    ]);
    pod
}
