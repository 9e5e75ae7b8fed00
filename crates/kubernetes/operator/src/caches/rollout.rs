//! Waits until a change of the policies has reached the proxies of a cache.

use std::time::Duration;

use k8s_openapi::api::{apps::v1::Deployment, core::v1::Pod};
use kube::{
    Api, Client, Error,
    api::{ListParams, ObjectMeta},
};

use super::{CacheName, get};
use crate::{desired::POLICIES, names::Names, resource::tiers::PrefixPolicy};

const POLL: Duration = Duration::from_millis(500);

/// Waits until every running or future proxy has the cache's current policies, or newer ones.
/// The caller is responsible for the timeout.
///
/// # Errors
///
/// Fails if the cache, its Deployment or its pods cannot be read.
pub async fn until_policies_apply(client: &Client, name: &CacheName) -> Result<(), Error> {
    // Each text was in the spec after the caller's change. Other jobs may keep adding to them.
    let mut accepted = Vec::new();
    loop {
        let cache = get(client, name).await?;
        let policies = cache.spec.policies.iter().flatten();
        // The operator does not roll out an invalid policy.
        if let Ok(text) = policies
            .map(PrefixPolicy::line)
            .collect::<Result<String, _>>()
            && accepted.last() != Some(&text)
        {
            accepted.push(text);
        }
        if are_rolled_out(client, &Names::of(&cache), &accepted).await? {
            return Ok(());
        }
        tokio::time::sleep(POLL).await;
    }
}

async fn are_rolled_out(
    client: &Client,
    names: &Names,
    accepted: &[String],
) -> Result<bool, Error> {
    let has_policies = |metadata: &ObjectMeta| {
        let text = metadata
            .annotations
            .as_ref()
            .and_then(|it| it.get(POLICIES));
        text.is_some_and(|it| accepted.contains(it))
    };
    let deployments = Api::<Deployment>::namespaced(client.clone(), &names.namespace);
    let Some(spec) = deployments
        .get_opt(&names.proxy())
        .await?
        .and_then(|it| it.spec)
    else {
        return Ok(false);
    };
    if !spec.template.metadata.as_ref().is_some_and(has_policies) {
        return Ok(false);
    }
    let labels = spec.selector.match_labels.into_iter().flatten();
    let selector: Vec<_> = labels
        .map(|(name, value)| format!("{name}={value}"))
        .collect();
    let selected = ListParams::default().labels(&selector.join(","));
    let pods = Api::<Pod>::namespaced(client.clone(), &names.namespace);
    // A terminating pod counts, because it may still be the leader.
    let has_exited = |pod: &Pod| {
        let phase = pod.status.as_ref().and_then(|it| it.phase.as_deref());
        matches!(phase, Some("Succeeded" | "Failed"))
    };
    let pods = pods.list(&selected).await?.items;
    Ok(pods
        .iter()
        .all(|it| has_exited(it) || has_policies(&it.metadata)))
}
