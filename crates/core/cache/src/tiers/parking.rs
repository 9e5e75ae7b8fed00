//! Periodically visits every object, and backs it up or parks it when that is due.

use std::{
    cmp::Reverse,
    sync::{Arc, Weak},
    time::Duration,
};

use infinicache_host::{stall_point, task};
use infinicache_tiers::StoreUsage;
use tokio::time;

use super::{backup::Backups, heads, round::round};
use crate::{
    cache::Cache, capacity::backup_requests::awaits_backup, metadata::catalog::Object,
    tier_options::TierOptions,
};

/// Runs a parking round at regular intervals. Never returns.
pub(crate) async fn run(cache: Cache, options: Arc<TierOptions>, backups: Option<Arc<Backups>>) {
    loop {
        let end = time::Instant::now() + round(&cache);
        if cache.check_open().is_ok() {
            stall_point("park").await;
            // This visits every object, so it must not run on a thread that serves clients.
            let (all, by) = (cache.clone(), options.clone());
            let due = task::spawn_blocking(move || park_due(&all, &by))
                .await
                .unwrap_or_default();
            if let Some(backups) = &backups {
                let _ = time::timeout_at(end, backups.begin_all(due)).await;
            }
        }
        time::sleep_until(end).await;
    }
}

/// Parks the objects that are due, and returns those that need a backup, most overdue first. The
/// references are weak, so that eviction still frees memory.
fn park_due(cache: &Cache, options: &TierOptions) -> Vec<Weak<Object>> {
    // The nodes of a deleted pool are about to stop.
    let is_pool_deleted = !cache.nodes().platform().empty_for().is_zero();
    let metadata = cache.metadata();
    let (mut due, mut backed_up, mut longest) = (Vec::new(), StoreUsage::default(), Duration::ZERO);
    metadata.catalog.for_each(|object| {
        if !metadata.catalog.is_visible(&object) && !object.is_page() {
            return;
        }
        let (residence, size) = (&object.residence, object.size());
        // Idle time has a resolution of one second, so the true value may be almost a second less.
        let idle = object
            .reference_bit()
            .idle()
            .saturating_sub(Duration::from_secs(1));
        let park_after = metadata.policies.of(object.key(), |it| it.park_after);
        let unread = idle.checked_sub(park_after.unwrap_or(options.park_after));
        if object.origin_record().is_some() {
            heads::maintain(cache, &object, idle, unread.is_some());
        } else if residence.is_backed_up() {
            backed_up.objects += 1;
            backed_up.bytes += size;
            if !residence.is_parked()
                && (unread.is_some() || object.chunks_left() < object.code().data())
            {
                cache.deletes().park(&object);
            }
        } else if !residence.is_parked() && options.has_store() && size <= options.store_max_bytes.0
        {
            let is_urgent = is_pool_deleted && awaits_backup(metadata, &object);
            let lag = unread.max(metadata.backup_lag(&object));
            let Some(lag) = lag.or(is_urgent.then_some(Duration::ZERO)) else {
                return;
            };
            longest = longest.max(lag);
            if residence.backup().is_none() {
                due.push((lag, Arc::downgrade(&object)));
            }
        }
    });
    heads::retire_abandoned(cache);
    let metrics = &cache.metrics().tiers;
    metrics.backed_up.set(backed_up.objects);
    metrics.backed_up_bytes.set(backed_up.bytes);
    metrics.backup_lag.set(longest.as_secs());
    due.sort_by_key(|(lag, _)| Reverse(*lag));
    due.into_iter().map(|(_, object)| object).collect()
}
