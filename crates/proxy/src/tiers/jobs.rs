//! Jobs: what a policy asks for of all its keys together. They get a quota, nodes ahead, and an end.

use std::time::Duration;

use infinicache_host::task;
use infinicache_tiers::policy::KeyPolicy;
use tokio::{task::JoinSet, time};
use tracing::{info, warn};

use crate::{cache::Cache, tenant::Prefix};

const LOOK: Duration = Duration::from_millis(250);

/// After values could not be dropped.
const RETRY: Duration = Duration::from_secs(5);

fn counted(cache: &Cache) -> Vec<(Prefix, KeyPolicy)> {
    let all = cache
        .metadata()
        .policies
        .all()
        .into_iter()
        .filter(KeyPolicy::is_counted);
    all.filter_map(|it| Some((Prefix::new(it.prefix.as_bytes())?, it)))
        .collect()
}

/// The quotas are those of the policies as they are now.
pub(crate) fn set_quotas(cache: &Cache) {
    let quotas = counted(cache)
        .into_iter()
        .map(|(prefix, it)| (prefix, it.quota.map(|it| it.0)));
    cache.metadata().set_policy_quotas(quotas.collect());
}

/// Wakes nodes for jobs that begin, and drops the values of those that have ended, for ever.
pub(crate) async fn run(cache: Cache) {
    let (mut known, mut waking) = (Vec::new(), JoinSet::new());
    loop {
        time::sleep(LOOK).await;
        if cache.is_open().is_err() {
            continue;
        }
        while waking.try_join_next().is_some() {}
        let (jobs, metadata) = (counted(&cache), cache.metadata());
        for job @ (prefix, policy) in &jobs {
            let keys = metadata.catalog.tally(prefix).keys();
            match (policy.has_ended(metadata.now()), keys, policy.warm) {
                (true, 1.., _) => end(&cache, prefix, keys).await,
                (false, 0, Some(bytes)) if !known.contains(job) => {
                    waking.spawn(task::scoped(warm(cache.clone(), prefix.clone(), bytes.0)));
                }
                _ => {}
            }
        }
        known = jobs;
    }
}

async fn warm(cache: Cache, prefix: Prefix, bytes: u64) {
    let prefix = prefix.as_str();
    let nodes = cache
        .writes()
        .placement
        .warm(prefix.as_bytes(), bytes)
        .await;
    info!(prefix, ?nodes, "nodes are woken for a job");
}

async fn end(cache: &Cache, prefix: &Prefix, keys: u64) {
    if let Err(error) = cache.clear(prefix, None).await {
        warn!(prefix = prefix.as_str(), %error, "a job has ended, and still has values");
        return time::sleep(RETRY).await;
    }
    info!(prefix = prefix.as_str(), keys, "a job has ended");
}
