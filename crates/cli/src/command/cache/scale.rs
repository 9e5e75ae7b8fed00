//! `infinicache cache scale`: changes the maximum number of nodes of a cache.

use anyhow::Result;
use infinicache_operator::caches::{self, CacheName, Scaling, quota};
use kube::Client;

use super::{quotas, refusal::explain_api_error};
use crate::{exit, human};

/// Sets `nodes.max`, raises the quota that `cache create` created, and prints the effects.
pub(super) async fn run(
    client: &Client,
    cache: &CacheName,
    nodes: i32,
    dry_run: bool,
) -> Result<()> {
    let found = caches::get(client, cache)
        .await
        .map_err(explain_api_error)?;
    // Validate first, so that the quota is not raised for a number that the API rejects.
    caches::check_scale(client, cache, nodes)
        .await
        .map_err(explain_api_error)?;
    let scaling = Scaling::of(&found, nodes);
    let mut text = format!(
        "{cache}: maximum of {} nodes (previously {})\n",
        scaling.to, scaling.from
    );
    if scaling.emptied > 0 {
        text += &format!(
            "{} nodes will be evacuated and then deleted\n",
            scaling.emptied
        );
    }
    if let (true, Some((used, capacity))) = (scaling.evicts(), scaling.fill) {
        let (used, capacity) = (human::bytes(used), human::bytes(capacity));
        text +=
            &format!("{used} stored but only {capacity} will fit: cold values will be evicted\n");
    }
    let mut spec = found.sized_spec();
    spec.nodes.max = nodes;
    let shortfalls = quota::shortfalls(client, cache, &spec).await;
    text += &quotas::fit(client, &cache.namespace, shortfalls, dry_run).await;
    if !dry_run {
        caches::scale(client, cache, nodes)
            .await
            .map_err(explain_api_error)?;
    }
    exit::print(&text)
}
