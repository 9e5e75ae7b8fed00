//! Renders the DaemonSet of the fronts, which have the proxies' image, configuration and Secrets.

use infinicache_manifests::{ProxyManifest, proxy::Configuration};
use kube::api::DynamicObject;
use serde_json::{Value, json};

use super::{CachePart, Desired, tiers};
use crate::{kinds::Kind, quantity};

/// A label that no host has. A DaemonSet cannot be scaled, so it selects this to have no pods.
const NO_HOST: &str = "infinicache.io/hibernated";

impl Desired<'_> {
    /// Returns the DaemonSet, if the spec has fronts. `store_keys` is the digest of the store's Secret.
    pub fn fronts(
        &self,
        live: Option<&DynamicObject>,
        store_keys: Option<&str>,
        is_awake: bool,
    ) -> Option<CachePart> {
        let store_keys = store_keys.or_else(|| tiers::running_store_keys(live?));
        Some(self.daemon_set(self.front_document(store_keys)?, is_awake))
    }

    /// Returns the DaemonSet with its `live` template, for a version that this operator cannot render.
    pub fn fronts_like(&self, live: &DynamicObject, is_awake: bool) -> Option<CachePart> {
        let mut document = self.front_document(None)?;
        document["spec"]["template"] = live.data["spec"]["template"].clone();
        Some(self.daemon_set(document, is_awake))
    }

    fn daemon_set(&self, mut document: Value, is_awake: bool) -> CachePart {
        let patch = json!({ "nodeSelector": { NO_HOST: (!is_awake).then_some("true") } });
        json_patch::merge(&mut document["spec"]["template"]["spec"], &patch);
        self.part(Kind::DAEMON_SET, document)
    }

    fn front_document(&self, store_keys: Option<&str>) -> Option<Value> {
        let fronts = self.cache.spec.fronts.as_ref()?;
        let manifest = ProxyManifest {
            name: self.names.front(),
            labels: self.names.labels("front"),
            selector: self.names.selector("front"),
            cpu: fronts.cpu.clone(),
            memory: quantity::for_pod(&fronts.memory),
            configuration: Configuration::Variables(self.server_variables(self.front_memory?)),
            ..self.proxy()
        };
        let mut document = manifest.daemon_set();
        let template = &mut document["spec"]["template"];
        self.complete_server(template, store_keys, &fronts.scheduling);
        if let Some(patch) = &fronts.pod_template {
            json_patch::merge(template, &json!(patch));
        }
        Some(document)
    }
}
