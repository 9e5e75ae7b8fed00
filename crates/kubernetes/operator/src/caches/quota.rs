//! Computes the memory quota of a namespace, and raises it as its caches grow.

use k8s_openapi::api::core::v1::ResourceQuota;
use kube::{
    Api, Client, Error, ResourceExt,
    api::{ListParams, Patch, PatchParams},
};
use serde_json::{Value, json};

use super::{CacheName, list};
use crate::{
    quantity,
    resource::{Cache, CacheSpec},
};

/// The memory request of a node's sidecar, in bytes.
const SIDECAR: u64 = 32 << 20;

/// The name of the quota that `cache create` creates.
const NAME: &str = "organisation";

/// The annotation with the limit that was computed from the caches, or [`FIXED`]. If the actual
/// limit differs, a user chose it.
const COMPUTED: &str = "infinicache.io/computed-memory";

/// The value of [`COMPUTED`] for a limit that a user chose at creation.
const FIXED: &str = "none";

/// The memory quota of a namespace.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Quota {
    /// The limit on the total memory requests of all pods, in bytes.
    pub memory: u64,
    /// True if the limit was computed from the caches, and so may be raised automatically.
    pub is_computed: bool,
}

impl Quota {
    /// Returns the peak memory of a cache: its proxies, the nodes of all classes, and the extra
    /// pods that exist during a rolling update.
    pub fn of(spec: &CacheSpec) -> Option<Self> {
        let class = |max: i32, memory: &str| {
            let pods = max.max(0) as u64 + spec.code.batch() as u64;
            pods.checked_mul(quantity::bytes(memory)?.checked_add(SIDECAR)?)
        };
        let mut memory = class(spec.nodes.max, &spec.nodes.memory)?;
        for other in spec.classes.iter().flatten() {
            let each = other.memory.as_ref().unwrap_or(&spec.nodes.memory);
            memory = memory.checked_add(class(other.max, each)?)?;
        }
        // Proxies are replaced one at a time.
        let proxies = spec.proxies.replicas.max(0) as u64 + 1;
        let proxies = proxies.checked_mul(quantity::bytes(&spec.proxies.memory)?)?;
        Some(Self {
            memory: memory.checked_add(proxies)?,
            is_computed: true,
        })
    }

    /// Returns the ResourceQuota. It limits only requests, as Knative's sidecars have no limits.
    pub(super) fn document(self) -> Value {
        let memory = self.memory.to_string();
        let computed = if self.is_computed { &memory } else { FIXED };
        json!({
            "apiVersion": "v1",
            "kind": "ResourceQuota",
            "metadata": { "name": NAME, "annotations": { COMPUTED: computed } },
            "spec": { "hard": { "requests.memory": memory } },
        })
    }
}

/// A quota that is too small for the caches of its namespace at their maximum size.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Shortfall {
    /// The name of the ResourceQuota.
    pub quota: String,
    /// The limit, in bytes.
    pub allowed: u64,
    /// The bytes that the caches may request.
    pub needed: u64,
    /// True if `cache create` computed the limit and nobody has changed it since.
    pub may_be_raised: bool,
    resource_version: Option<String>,
}

/// Returns the quotas that are too small if the cache `name` has this spec. It need not exist yet.
///
/// # Errors
///
/// Fails if the quotas or the caches of the namespace cannot be listed.
pub async fn shortfalls(
    client: &Client,
    name: &CacheName,
    spec: &CacheSpec,
) -> Result<Vec<Shortfall>, Error> {
    let caches = list(client, Some(&name.namespace)).await?;
    let before = total(caches.iter().map(Cache::sized_spec));
    let others = caches.iter().filter(|it| it.name_any() != name.name);
    let needed = total(others.map(Cache::sized_spec).chain([spec.clone()]));
    let shortfall = |quota: ResourceQuota| {
        let hard = quota.spec.as_ref()?.hard.as_ref()?;
        let limit = |resource: &str| quantity::bytes(&hard.get(resource)?.0);
        let requests = limit("requests.memory");
        // In a quota, `memory` means the same as `requests.memory`.
        let allowed = requests.into_iter().chain(limit("memory")).min()?;
        // Version 0.1.0 wrote no annotation.
        let computed = quota.annotations().get(COMPUTED);
        let computed = computed.map_or(Some(before), |it| it.parse().ok());
        let is_computed = requests == Some(allowed) && computed == requests;
        (allowed < needed).then(|| Shortfall {
            quota: quota.name_any(),
            allowed,
            needed,
            may_be_raised: quota.name_any() == NAME && is_computed,
            resource_version: quota.resource_version(),
        })
    };
    let quotas = api(client, &name.namespace);
    let quotas = quotas.list(&ListParams::default()).await?;
    Ok(quotas.into_iter().filter_map(shortfall).collect())
}

/// Raises a quota to what the caches need.
///
/// # Errors
///
/// Fails if the API server rejects the change, or the quota changed since it was read.
pub async fn raise(client: &Client, namespace: &str, shortfall: &Shortfall) -> Result<(), Error> {
    let memory = shortfall.needed.to_string();
    let patch = Patch::Merge(json!({
        "metadata": {
            "resourceVersion": shortfall.resource_version,
            "annotations": { COMPUTED: memory },
        },
        "spec": { "hard": { "requests.memory": memory } },
    }));
    let (api, params) = (api(client, namespace), PatchParams::default());
    api.patch(&shortfall.quota, &params, &patch).await.map(drop)
}

fn total(specs: impl Iterator<Item = CacheSpec>) -> u64 {
    let quotas = specs.filter_map(|spec| Quota::of(&spec));
    quotas.fold(0, |sum, it| sum.saturating_add(it.memory))
}

fn api(client: &Client, namespace: &str) -> Api<ResourceQuota> {
    Api::namespaced(client.clone(), namespace)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn quota_covers_all_classes_and_surge_pods() {
        let node = (1 << 30) + SIDECAR;
        let default = 14 * node + 2 * node + 3 * (1 << 30);
        assert_eq!(Quota::of(&CacheSpec::default()).unwrap().memory, default);
        let spec = json!({ "classes": [
            { "name": "disk", "max": 6, "disk": "100Gi" },
            { "name": "far", "max": 3, "memory": "2Gi" },
        ] });
        let quota = Quota::of(&serde_json::from_value(spec).unwrap()).unwrap();
        assert_eq!(quota.memory, default + 8 * node + 5 * (node + (1 << 30)));
    }
}
