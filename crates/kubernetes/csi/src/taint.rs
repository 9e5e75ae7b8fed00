//! Removes the taint that keeps pods off a new host until their volumes can be mounted there.

use std::time::Duration;

use infinicache_host::backoff::Backoff;
use k8s_openapi::api::core::v1::Node;
use kube::{
    Api, Client,
    api::{Patch, PatchParams},
};
use serde_json::json;
use tokio::sync::watch;
use tracing::warn;

use crate::{caches::ask, failure::Failure};

/// The checks never end, because an autoscaler may add the taint late. 5,000 hosts make 17 requests a second.
const CHECK_DELAY: Backoff = Backoff::new(Duration::from_millis(500), Duration::from_mins(5));

/// Keeps the taints with `key` off `host`, from the moment that the kubelet has registered the plug-in.
pub(crate) async fn remove(
    api: Client,
    host: String,
    key: String,
    mut is_registered: watch::Receiver<bool>,
) {
    let hosts = Api::all(api);
    let mut backoff = CHECK_DELAY;
    while is_registered.wait_for(|state| *state).await.is_ok() {
        if let Err(error) = remove_once(&hosts, &host, &key).await {
            warn!(event = "taint_remains", key, %error, "cannot remove the startup taint");
        }
        backoff.sleep().await;
    }
}

async fn remove_once(hosts: &Api<Node>, name: &str, key: &str) -> Result<(), Failure> {
    let host = ask(hosts.get(name)).await?;
    let mut taints = host.spec.and_then(|spec| spec.taints).unwrap_or_default();
    if taints.extract_if(.., |taint| taint.key == key).count() > 0 {
        // The patch replaces the whole list, so it must fail if another taint has been added meanwhile.
        let metadata = json!({ "resourceVersion": host.metadata.resource_version });
        let patch = Patch::Merge(json!({ "metadata": metadata, "spec": { "taints": taints } }));
        ask(hosts.patch(name, &PatchParams::default(), &patch)).await?;
    }
    Ok(())
}
