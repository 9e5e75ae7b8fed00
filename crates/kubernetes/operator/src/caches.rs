//! What the command line does with caches: what `kubectl` can do too, and how a namespace becomes
//! that of an organisation.
//!
//! - [`organisation`]: a namespace with what keeps it to itself;
//! - [`quota`]: its memory quota;
//! - [`rollout`]: when a change of the policies is in effect.

pub mod organisation;
pub mod quota;
pub mod rollout;

use std::time::Duration;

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

/// Which cache is meant: `NAMESPACE/NAME`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct CacheName {
    /// The namespace: that of an organisation.
    pub namespace: String,
    /// The cache's own.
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
            _ => Err("NAMESPACE/NAME expected, such as acme/media"),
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

/// Makes a cache in a namespace that there is.
///
/// # Errors
///
/// If the API refuses it, or has one of that name.
pub async fn create(client: &Client, name: &CacheName, spec: CacheSpec) -> Result<Cache, Error> {
    let cache = Cache::new(&name.name, spec);
    api(client, name)
        .create(&PostParams::default(), &cache)
        .await
}

/// The caches of a namespace, or of all.
///
/// # Errors
///
/// If the API does not tell.
pub async fn list(client: &Client, namespace: Option<&str>) -> Result<Vec<Cache>, Error> {
    let api: Api<Cache> = match namespace {
        Some(namespace) => Api::namespaced(client.clone(), namespace),
        None => Api::all(client.clone()),
    };
    Ok(api.list(&ListParams::default()).await?.items)
}

/// A cache.
///
/// # Errors
///
/// If there is none, or the API does not tell.
pub async fn get(client: &Client, name: &CacheName) -> Result<Cache, Error> {
    api(client, name).get(&name.name).await
}

/// What it means to let a cache have so many nodes at most.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Scaling {
    /// How many it may have now.
    pub from: i32,
    /// How many it is to have at most.
    pub to: i32,
    /// Nodes that are emptied and deleted.
    pub emptied: i32,
    /// Bytes that are stored, and bytes that the nodes which are left can hold.
    pub fill: Option<(u64, u64)>,
}

impl Scaling {
    /// What that means for a cache, as its status has it.
    pub fn of(cache: &Cache, to: i32) -> Self {
        let status = cache.status.clone().unwrap_or_default();
        let used = status.figures.used.as_deref().and_then(quantity::bytes);
        let memory = quantity::bytes(&cache.spec.nodes.memory).unwrap_or(0);
        let each = infinicache_node::config::capacity_within(memory);
        let defined = status.nodes.map_or(0, |nodes| nodes.defined);
        Self {
            from: cache.spec.nodes.max,
            to,
            emptied: defined.saturating_sub(to).max(0),
            fill: used.map(|used| (used, each.saturating_mul(to.max(0) as u64))),
        }
    }

    /// Whether values have to go for it.
    pub fn evicts(&self) -> bool {
        self.fill.is_some_and(|(used, capacity)| used > capacity)
    }
}

/// Lets a cache have so many nodes at most, as `kubectl scale` does.
///
/// # Errors
///
/// If the API refuses it.
pub async fn scale(client: &Client, name: &CacheName, nodes: i32) -> Result<(), Error> {
    patch_scale(client, name, nodes, &PatchParams::default()).await
}

/// Asks the API whether it would accept [`scale`], and changes nothing.
///
/// # Errors
///
/// If the API would refuse it.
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

/// Changes the policies of a cache as the lines of a file; anew, if another writer was first.
///
/// # Errors
///
/// If `edit` fails, or the API refuses.
pub async fn edit_policies<T>(
    client: &Client,
    name: &CacheName,
    edit: impl Fn(&str) -> anyhow::Result<(String, T)>,
) -> anyhow::Result<T> {
    for attempt in 0..8 {
        let cache = get(client, name).await?;
        let before = cache.spec.policies.unwrap_or_default();
        let lines = before.iter().map(PrefixPolicy::line);
        let lines = lines.collect::<Result<Vec<_>, _>>()?;
        let (text, outcome) = edit(&lines.concat())?;
        // A policy that was not edited keeps the spelling that its author chose.
        let policy = |line: &str| match lines.iter().position(|it| it.trim_end() == line) {
            Some(index) => before[index].clone(),
            None => PrefixPolicy::of_line(line),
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
            Err(Error::Api(status)) if status.code == 409 => {
                tokio::time::sleep(Duration::from_millis(20 << attempt)).await;
            }
            patched => return Ok(patched.map(|_| outcome)?),
        }
    }
    anyhow::bail!("{name} keeps changing")
}

/// How applications connect to a cache. There is a password in it, so it cannot be printed by mistake.
#[derive(Clone, PartialEq, Eq)]
pub struct Credentials {
    /// What most clients take: `redis://default:password@host:port`.
    pub uri: String,
    /// The password; none, if there is none, or users have their own.
    pub password: Option<String>,
}

/// How applications connect to a cache; none, if nothing tells yet.
///
/// # Errors
///
/// If the API does not tell.
pub async fn credentials(client: &Client, name: &CacheName) -> Result<Option<Credentials>, Error> {
    let secrets = Kind::SECRET.api(client, &name.namespace);
    let Some(secret) = secrets.get_opt(&name.name).await? else {
        return Ok(None);
    };
    let password = entry(&secret, "password");
    Ok(entry(&secret, "uri").map(|uri| Credentials { uri, password }))
}

/// Deletes a cache, and all that it holds.
///
/// # Errors
///
/// If there is none, or the API refuses it.
pub async fn delete(client: &Client, name: &CacheName) -> Result<(), Error> {
    let (api, params) = (api(client, name), DeleteParams::default());
    api.delete(&name.name, &params).await.map(drop)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::resource::status::{CacheFigures, CacheStatus, NodeCounts};

    #[test]
    fn a_cache_is_named_with_its_namespace() {
        let name: CacheName = "acme/media".parse().unwrap();
        assert_eq!((&*name.namespace, &*name.name), ("acme", "media"));
        for bad in ["media", "/media", "acme/", "a/b/c", ""] {
            assert!(bad.parse::<CacheName>().is_err(), "{bad}");
        }
    }

    #[test]
    fn a_scaling_says_beforehand_what_does_not_fit_any_more() {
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
