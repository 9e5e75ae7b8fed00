//! What the proxies hear of the backing store, and of policies.
//!
//! The policies are an annotation of their pods, which the kubelet gives them as a file. So a change
//! is a rolling update, and one that a proxy refuses ends none that runs.

use infinicache_manifests::proxy::SECRETS;
use serde_json::{Value, json};

use crate::resource::{CacheSpec, tiers::PrefixPolicy};

pub(crate) const POLICIES: &str = "infinicache.io/policies";

pub(super) fn variables(spec: &CacheSpec) -> impl Iterator<Item = (String, String)> {
    let store = spec.store.clone().into_iter().flat_map(|store| {
        [
            ("INFINICACHE_STORE", Some(store.url)),
            ("INFINICACHE_BACKUP_AFTER", store.backup_after),
            ("INFINICACHE_PARK_AFTER", store.park_after),
            ("INFINICACHE_STORE_MAX_BYTES", store.capacity),
        ]
    });
    let file = spec
        .policies
        .as_ref()
        .map(|_| format!("{SECRETS}/policies"));
    let all = store.chain([("INFINICACHE_POLICY_FILE", file)]);
    all.filter_map(|(name, value)| Some((name.to_owned(), value?)))
}

/// Adds credentials and policies to the template of the proxies' pods.
pub(super) fn equip(spec: &CacheSpec, pod: &mut Value) {
    if let Some(secret) = spec.store.as_ref().and_then(|it| it.secret_ref.as_ref()) {
        pod["spec"]["containers"][0]["envFrom"] = json!([{ "secretRef": secret }]);
    }
    let Some(policies) = &spec.policies else {
        return;
    };
    pod["metadata"]["annotations"][POLICIES] = json!(
        policies
            .iter()
            .cloned()
            .map(PrefixPolicy::into_line)
            .collect::<String>()
    );
    let field =
        json!({ "apiVersion": "v1", "fieldPath": format!("metadata.annotations['{POLICIES}']") });
    let file = json!({ "downwardAPI": { "items": [{ "path": "policies", "fieldRef": field }] } });
    let sources = pod["spec"]["volumes"][0]["projected"]["sources"].as_array_mut();
    sources.expect("it is a list").push(file);
}
