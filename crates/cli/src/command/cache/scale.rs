//! `infinicache cache scale`.

use anyhow::Result;
use infinicache_operator::caches::{self, CacheName, Scaling, quota};
use kube::Client;

use super::{quotas, refusal::explained};
use crate::{exit, human};

/// Sets `nodes.max` of a cache, raises the quota that `cache create` made, and prints the effects.
pub(super) async fn run(
    client: &Client,
    cache: &CacheName,
    nodes: i32,
    dry_run: bool,
) -> Result<()> {
    let found = caches::get(client, cache).await.map_err(explained)?;
    // The quota must not change for a number that the API refuses.
    caches::check_scale(client, cache, nodes)
        .await
        .map_err(explained)?;
    let scaling = Scaling::of(&found, nodes);
    let mut text = format!(
        "{cache}: at most {} nodes, {} until now\n",
        scaling.to, scaling.from
    );
    if scaling.emptied > 0 {
        text += &format!("{} nodes are emptied, then deleted\n", scaling.emptied);
    }
    if let (true, Some((used, capacity))) = (scaling.evicts(), scaling.fill) {
        let (used, capacity) = (human::bytes(used), human::bytes(capacity));
        text += &format!("{used} are stored, {capacity} fit: values that are not used go\n");
    }
    let mut spec = found.spec;
    spec.nodes.max = nodes;
    let shortfalls = quota::shortfalls(client, cache, &spec).await;
    text += &quotas::fit(client, &cache.namespace, shortfalls, dry_run).await;
    if !dry_run {
        caches::scale(client, cache, nodes)
            .await
            .map_err(explained)?;
    }
    exit::print(&text)
}
