//! Patches running pods with the settings that their templates cannot have.
//!
//! A node's pod gets the zone label of its host, which proxies have no permission to read.
//!
//! Kubernetes gives each pod tolerations that keep it on a dead host for 300 s. Knative refuses
//! custom ones in a Service unless a feature flag is set, but `tolerationSeconds` of a running pod
//! is mutable, so the operator shortens the defaults. That restarts nothing, and also covers caches
//! of earlier versions, and proxies whose `podTemplate` replaces the tolerations.

use std::{pin::pin, time::Duration};

use futures_util::TryStreamExt;
use infinicache_host::backoff::Backoff;
use infinicache_manifests::hosts::{DEAD_HOST_SECONDS, DEAD_HOST_TAINTS, ZONE_LABEL};
use kube::{
    Client, ResourceExt,
    api::{DynamicObject, Patch, PatchParams},
    runtime::{WatchStreamExt, watcher},
};
use serde_json::{Value, json};
use tokio::time::Instant;
use tracing::warn;

use crate::{
    client::{unless_changed, watch_config, with_deadline},
    kinds::Kind,
    names::{CACHE_LABEL, COMPONENT},
};

/// The Kubernetes default. Any other value was set on purpose and is left unchanged.
const DEFAULT_SECONDS: i64 = 300;

const LONGEST_WAIT: Duration = Duration::from_mins(2);
const BACKOFF: Backoff = Backoff::new(Duration::from_secs(1), LONGEST_WAIT).with_jitter();

/// Patches all pods of caches in `namespace`, or in the cluster. Never returns.
pub(crate) async fn run(client: &Client, watch_client: &Client, namespace: Option<&str>) {
    let mut backoff = BACKOFF;
    loop {
        let began = Instant::now();
        // A new watch lists all pods, including one whose patch has just failed.
        if let Err(error) = follow(client, watch_client, namespace).await {
            let error = format!("{error:#}");
            warn!(error, "cannot patch running pods");
        }
        if began.elapsed() > LONGEST_WAIT {
            backoff.reset();
        }
        backoff.sleep().await;
    }
}

async fn follow(
    client: &Client,
    watch_client: &Client,
    namespace: Option<&str>,
) -> anyhow::Result<()> {
    let api = Kind::POD.api_in(watch_client, namespace);
    let mut pods = pin!(watcher(api, watch_config(CACHE_LABEL)).applied_objects());
    while let Some(pod) = pods.try_next().await? {
        let mut patch = shortened(&pod);
        if let Some(zone) = missing_zone(client, &pod).await? {
            patch.get_or_insert_default()["metadata"]["labels"][ZONE_LABEL] = json!(zone);
        }
        let Some(patch) = patch else {
            continue;
        };
        let api = Kind::POD.api(client, &pod.namespace().unwrap_or_default());
        let (name, params) = (pod.name_any(), PatchParams::default());
        match unless_changed(api.patch(&name, &params, &Patch::Merge(patch)).await) {
            // After a conflict, the watch delivers the newer pod.
            Ok(_) => {}
            // An admission rule for one namespace must not stop the others.
            Err(kube::Error::Api(status)) if [400, 403, 422].contains(&status.code) => {
                let error = status.message;
                warn!(pod = name, error, "pod patch was rejected");
            }
            Err(error) => return Err(error.into()),
        }
    }
    Ok(())
}

/// Returns the zone of the host, if `pod` runs a node and has no zone label yet.
async fn missing_zone(client: &Client, pod: &DynamicObject) -> Result<Option<String>, kube::Error> {
    let labels = pod.labels();
    let is_node = labels.get(COMPONENT).is_some_and(|it| it == "node");
    let host = pod.data["spec"]["nodeName"].as_str();
    let Some(host) = host.filter(|_| is_node && !labels.contains_key(ZONE_LABEL)) else {
        return Ok(None);
    };
    let hosts = Kind::HOST.api_in(client, None);
    match with_deadline(hosts.get(host)).await {
        // An operator that is restricted to namespaces cannot read hosts.
        Err(kube::Error::Api(status)) if [403, 404].contains(&status.code) => Ok(None),
        host => Ok(host?.labels().get(ZONE_LABEL).cloned()),
    }
}

/// Returns the patch that shortens the default tolerations of `pod`, if it has any.
fn shortened(pod: &DynamicObject) -> Option<Value> {
    let before = pod.data.pointer("/spec/tolerations")?.as_array()?;
    let mut tolerations = before.clone();
    for toleration in &mut tolerations {
        let is_of_dead_host = DEAD_HOST_TAINTS.iter().any(|key| toleration["key"] == *key);
        if is_of_dead_host && toleration["tolerationSeconds"] == DEFAULT_SECONDS {
            toleration["tolerationSeconds"] = json!(DEAD_HOST_SECONDS);
        }
    }
    let is_needed = tolerations != *before && pod.metadata.deletion_timestamp.is_none();
    is_needed.then(|| {
        json!({
            "metadata": { "resourceVersion": pod.resource_version() },
            "spec": { "tolerations": tolerations },
        })
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_default_tolerations_are_shortened() {
        let tolerations = |unreachable: i64| {
            json!([
                { "key": "spot", "tolerationSeconds": 300 },
                { "key": "node.kubernetes.io/not-ready", "tolerationSeconds": 600 },
                { "key": "node.kubernetes.io/not-ready" },
                { "key": "node.kubernetes.io/unreachable", "tolerationSeconds": unreachable },
            ])
        };
        let patch = |seconds| {
            let pod = json!({ "metadata": {}, "spec": { "tolerations": tolerations(seconds) } });
            shortened(&serde_json::from_value(pod).unwrap())
        };
        assert_eq!(patch(300).unwrap()["spec"]["tolerations"], tolerations(10));
        assert_eq!(patch(10), None);
    }
}
