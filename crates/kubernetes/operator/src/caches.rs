//! The cache operations of the command line: the equivalents of `kubectl` commands, and namespace
//! setup.
//!
//! - [`organisation`]: creates an isolated namespace;
//! - [`quota`]: manages its memory quota;
//! - [`rollout`]: waits for a policy change to take effect.

pub mod organisation;
pub mod quota;
pub mod rollout;

use std::time::Duration;

use infinicache_host::backoff::Backoff;
use kube::{
    Api, Client, Error,
    api::{DeleteParams, ListParams, Patch, PatchParams, PostParams},
};
use serde_json::json;

use crate::{
    desired::secrets::entry,
    kinds::Kind,
    quantity,
    resource::{Cache, CacheSpec, tiers::PrefixPolicy},
};

/// The backoff after an edit that conflicts with another.
const CONFLICT_RETRY: Backoff = Backoff::new(Duration::from_millis(20), Duration::from_secs(3));

/// A reference to a cache, written `NAMESPACE/NAME`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct CacheName {
    /// The namespace of the cache.
    pub namespace: String,
    /// The name of the cache.
    pub name: String,
}

impl std::str::FromStr for CacheName {
    type Err = &'static str;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        match text.split_once('/') {
            Some((namespace, name))
                if !(namespace.is_empty() || name.contains('/') || name.is_empty()) =>
            {
                Ok(Self {
                    namespace: namespace.into(),
                    name: name.into(),
                })
            }
            _ => Err("expected NAMESPACE/NAME, such as acme/media"),
        }
    }
}

impl std::fmt::Display for CacheName {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "{}/{}", self.namespace, self.name)
    }
}

fn api(client: &Client, name: &CacheName) -> Api<Cache> {
    Api::namespaced(client.clone(), &name.namespace)
}

/// Creates a cache in an existing namespace.
///
/// # Errors
///
/// Fails if the API server rejects the cache, or the name is taken.
pub async fn create(client: &Client, name: &CacheName, spec: CacheSpec) -> Result<Cache, Error> {
    let cache = Cache::new(&name.name, spec);
    api(client, name)
        .create(&PostParams::default(), &cache)
        .await
}

/// Lists the caches in `namespace`, or in all namespaces.
///
/// # Errors
///
/// Fails if the API request fails.
pub async fn list(client: &Client, namespace: Option<&str>) -> Result<Vec<Cache>, Error> {
    let api: Api<Cache> = match namespace {
        Some(namespace) => Api::namespaced(client.clone(), namespace),
        None => Api::all(client.clone()),
    };
    Ok(api.list(&ListParams::default()).await?.items)
}

/// Fetches a cache.
///
/// # Errors
///
/// Fails if the cache does not exist, or the API request fails.
pub async fn get(client: &Client, name: &CacheName) -> Result<Cache, Error> {
    api(client, name).get(&name.name).await
}

/// The predicted effect of changing the maximum number of nodes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Scaling {
    /// The current maximum.
    pub from: i32,
    /// The new maximum.
    pub to: i32,
    /// The number of nodes that will be drained and deleted.
    pub emptied: i32,
    /// The bytes in use, and the capacity in bytes at the new maximum.
    pub fill: Option<(u64, u64)>,
}

impl Scaling {
    /// Predicts the effect of scaling `cache` to `to` nodes, based on its status.
    pub fn of(cache: &Cache, to: i32) -> Self {
        let status = cache.status.clone().unwrap_or_default();
        let used = status.figures.used.as_deref().and_then(quantity::bytes);
        let nodes = cache.sized_spec().nodes;
        let memory = quantity::bytes(&nodes.memory).unwrap_or(0);
        let each = infinicache_node::config::capacity_within(memory);
        let defined = status.nodes.map_or(0, |nodes| nodes.defined);
        Self {
            from: nodes.max,
            to,
            emptied: defined.saturating_sub(to).max(0),
            fill: used.map(|used| (used, each.saturating_mul(to.max(0) as u64))),
        }
    }

    /// Returns whether scaling will evict values.
    pub fn evicts(&self) -> bool {
        self.fill.is_some_and(|(used, capacity)| used > capacity)
    }
}

/// Sets the maximum number of nodes, like `kubectl scale`.
///
/// # Errors
///
/// Fails if the API server rejects the change.
pub async fn scale(client: &Client, name: &CacheName, nodes: i32) -> Result<(), Error> {
    patch_scale(client, name, nodes, &PatchParams::default()).await
}

/// Validates a [`scale`] request with a server-side dry run.
///
/// # Errors
///
/// Fails if the API server would reject the change.
pub async fn check_scale(client: &Client, name: &CacheName, nodes: i32) -> Result<(), Error> {
    patch_scale(client, name, nodes, &PatchParams::default().dry_run()).await
}

async fn patch_scale(
    client: &Client,
    name: &CacheName,
    nodes: i32,
    params: &PatchParams,
) -> Result<(), Error> {
    let patch = Patch::Merge(json!({ "spec": { "replicas": nodes } }));
    let api = api(client, name);
    api.patch_scale(&name.name, params, &patch).await.map(drop)
}

/// Edits the policies of a cache as the text of a policy file, and retries on conflict.
///
/// # Errors
///
/// Fails if `edit` fails, the API server rejects the change, or conflicts persist.
pub async fn edit_policies<T>(
    client: &Client,
    name: &CacheName,
    edit: impl Fn(&str) -> anyhow::Result<(String, T)>,
) -> anyhow::Result<T> {
    let mut backoff = CONFLICT_RETRY;
    for _ in 0..8 {
        let cache = get(client, name).await?;
        let before = cache.spec.policies.unwrap_or_default();
        let lines = before.iter().map(PrefixPolicy::line);
        let lines = lines.collect::<Result<Vec<_>, _>>()?;
        let (text, outcome) = edit(&lines.concat())?;
        // A policy that was not edited keeps the spelling that its author chose.
        let policy = |line: &str| match lines.iter().position(|it| it.trim_end() == line) {
            Some(index) => before[index].clone(),
            None => PrefixPolicy::from_line(line),
        };
        let policies: Vec<_> = text.lines().map(policy).collect();
        let patch = Patch::Merge(json!({
            "metadata": { "resourceVersion": cache.metadata.resource_version },
            "spec": { "policies": policies },
        }));
        match api(client, name)
            .patch(&name.name, &PatchParams::default(), &patch)
            .await
        {
            Err(Error::Api(status)) if status.code == 409 => backoff.sleep().await,
            patched => return Ok(patched.map(|_| outcome)?),
        }
    }
    anyhow::bail!("cannot update {name}: too many conflicting changes; try again")
}

/// The connection details of a cache. Does not implement `Debug`, because it has a password.
#[derive(Clone, PartialEq, Eq)]
pub struct Credentials {
    /// The connection URI: `redis://default:password@host:port`.
    pub uri: String,
    /// The password, or `None` if authentication is off or uses an ACL file.
    pub password: Option<String>,
}

/// Returns the connection details of a cache, or `None` if its Secret does not exist yet.
///
/// # Errors
///
/// Fails if the API request fails.
pub async fn credentials(client: &Client, name: &CacheName) -> Result<Option<Credentials>, Error> {
    let secrets = Kind::SECRET.api(client, &name.namespace);
    let Some(secret) = secrets.get_opt(&name.name).await? else {
        return Ok(None);
    };
    let password = entry(&secret, "password");
    Ok(entry(&secret, "uri").map(|uri| Credentials { uri, password }))
}

/// Deletes a cache and its data.
///
/// # Errors
///
/// Fails if the cache does not exist, or the API server rejects the request.
pub async fn delete(client: &Client, name: &CacheName) -> Result<(), Error> {
    let (api, params) = (api(client, name), DeleteParams::default());
    api.delete(&name.name, &params).await.map(drop)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::resource::status::{CacheFigures, CacheStatus, NodeCounts};

    #[test]
    fn cache_name_requires_a_namespace() {
        let name: CacheName = "acme/media".parse().unwrap();
        assert_eq!((&*name.namespace, &*name.name), ("acme", "media"));
        for bad in ["media", "/media", "acme/", "a/b/c", ""] {
            assert!(bad.parse::<CacheName>().is_err(), "{bad}");
        }
    }

    #[test]
    fn scaling_predicts_drains_and_evictions() {
        let mut cache = Cache::new("media", CacheSpec::default());
        cache.status = Some(CacheStatus {
            nodes: Some(NodeCounts {
                defined: 14,
                ..NodeCounts::default()
            }),
            figures: CacheFigures {
                used: Some("11Gi".into()),
                ..CacheFigures::default()
            },
            ..CacheStatus::default()
        });
        let more = Scaling::of(&cache, 30);
        assert_eq!((more.emptied, more.evicts()), (0, false));
        let less = Scaling::of(&cache, 12);
        assert_eq!((less.emptied, less.evicts()), (2, true));
        assert_eq!(less.fill, Some((11 << 30, 12 * (868 << 20))));
    }
}
