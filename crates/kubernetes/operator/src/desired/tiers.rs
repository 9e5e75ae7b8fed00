//! What the proxies hear of the backing store, and of policies.
//!
//! The policies are an annotation of their pods, which the kubelet gives them as a file. So a change
//! is a rolling update, and one that a proxy refuses ends none that runs.

use infinicache_manifests::proxy::SECRETS;
use kube::api::DynamicObject;
use serde_json::{Value, json};

use crate::resource::{CacheSpec, tiers::PrefixPolicy, units::InvalidField};

pub(crate) const POLICIES: &str = "infinicache.io/policies";

/// The annotation of the proxies' pods with a digest of the store's Secret. Variables are fixed when
/// a container starts, so new keys need a rolling update.
const STORE_KEYS: &str = "infinicache.io/store-keys";

/// Returns the digest of the store's Secret in the pod template of the Deployment `proxies`.
pub(super) fn running_store_keys(proxies: &DynamicObject) -> Option<&str> {
    proxies.data["spec"]["template"]["metadata"]["annotations"][STORE_KEYS].as_str()
}

/// The store and the policies of a spec, as proxies read them.
#[derive(Clone, Debug)]
pub(super) struct TierSettings {
    pub(super) variables: Vec<(String, String)>,
    /// The text of the policy file, if the spec has a list of policies.
    policies: Option<String>,
}

impl TierSettings {
    pub(super) fn new(spec: &CacheSpec) -> Result<Self, InvalidField> {
        let store = spec.store.as_ref().map(|it| it.variables()).transpose()?;
        let mut variables = store.unwrap_or_default();
        let lines = |all: &Vec<PrefixPolicy>| all.iter().map(PrefixPolicy::line).collect();
        let policies: Option<Result<String, _>> = spec.policies.as_ref().map(lines);
        if policies.is_some() {
            variables.push((
                "INFINICACHE_POLICY_FILE".into(),
                format!("{SECRETS}/policies"),
            ));
        }
        Ok(Self {
            variables,
            policies: policies.transpose()?,
        })
    }
}

/// Adds credentials and policies to the template of the proxies' pods.
pub(super) fn equip(
    spec: &CacheSpec,
    settings: &TierSettings,
    store_keys: Option<&str>,
    pod: &mut Value,
) {
    if let Some(secret) = spec.store.as_ref().and_then(|it| it.secret_ref.as_ref()) {
        pod["spec"]["containers"][0]["envFrom"] = json!([{ "secretRef": secret }]);
        if let Some(digest) = store_keys {
            pod["metadata"]["annotations"][STORE_KEYS] = json!(digest);
        }
    }
    let Some(policies) = &settings.policies else {
        return;
    };
    pod["metadata"]["annotations"][POLICIES] = json!(policies);
    let field =
        json!({ "apiVersion": "v1", "fieldPath": format!("metadata.annotations['{POLICIES}']") });
    let file = json!({ "downwardAPI": { "items": [{ "path": "policies", "fieldRef": field }] } });
    let sources = pod["spec"]["volumes"][0]["projected"]["sources"].as_array_mut();
    sources.expect("it is a list").push(file);
}
