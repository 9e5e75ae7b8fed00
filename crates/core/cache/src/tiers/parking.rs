//! Periodically visits every object, and backs it up, parks it or drops it when that is due.

use std::{
    cmp::Reverse,
    sync::{Arc, Weak},
    time::Duration,
};

use infinicache_host::{stall_point, task};
use infinicache_tiers::StoreUsage;
use tokio::time;

use tracing::warn;

use super::{backup::Backups, heads, round::round, unread::UnreadSweep};
use crate::{
    cache::Cache, capacity::backup_requests::awaits_backup, keys::database::Database,
    metadata::catalog::Object, tier_options::TierOptions,
};

/// Runs a parking round at regular intervals. Never returns.
pub(crate) async fn run(cache: Cache, options: Arc<TierOptions>, backups: Option<Arc<Backups>>) {
    let mut was_overcommitted = false;
    loop {
        let end = time::Instant::now() + round(&cache);
        if cache.check_open().is_ok() {
            was_overcommitted = check_kept(&cache, was_overcommitted);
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

/// Updates the limit on what is never evicted, and returns whether more than that is promised.
fn check_kept(cache: &Cache, was_overcommitted: bool) -> bool {
    let kept = cache.kept();
    if kept.is_overcommitted() && !was_overcommitted {
        warn!(
            event = "kept_overcommitted",
            room = kept.room_bytes,
            quotas = kept.reserved_bytes,
            pinned = kept.pinned_bytes,
            "pins and quotas with evict=never would not fit after the loss of nodes; add nodes, or writes will be refused early"
        );
    }
    kept.is_overcommitted()
}

/// Parks the objects that are due, and returns those that need a backup, most overdue first. The
/// references are weak, so that eviction still frees memory.
fn park_due(cache: &Cache, options: &TierOptions) -> Vec<Weak<Object>> {
    // The nodes of a deleted pool are about to stop.
    let is_pool_deleted = !cache.nodes().platform().empty_for().is_zero();
    let metadata = cache.metadata();
    let (mut due, mut backed_up, mut longest) = (Vec::new(), StoreUsage::default(), Duration::ZERO);
    let (collections, retention) = (&cache.metrics().collections, metadata.catalog.retention());
    let mut stored = vec![0; collections.all().len()];
    let mut sweep = UnreadSweep::new(cache, options);
    metadata.catalog.for_each(|object| {
        if !metadata.catalog.is_visible(&object) && !object.has_origin_bytes() {
            return;
        }
        // The key of an extent can be in the database of uploads, or from before a rename.
        let owner = object.as_extent().and_then(|extent| extent.owners().pop());
        let key = owner.as_ref().map_or(object.key(), |owner| &owner.key[..]);
        let (residence, size) = (&object.residence, object.size());
        // Idle time has a resolution of one second, so the true value may be almost a second less.
        let idle = object
            .reference_bit()
            .idle()
            .saturating_sub(Duration::from_secs(1));
        if sweep.visit(&object, key, idle) {
            return;
        }
        if let Some(index) = collections.index_of(key).filter(|_| !residence.is_parked()) {
            stored[index] += object.quota_bytes();
        }
        let park_after = metadata.policies.of(object.key(), |it| it.park_after);
        let unread = idle.checked_sub(park_after.unwrap_or(options.park_after));
        let unread = unread.filter(|_| !retention.is_pinned(object.key()));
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
        } else if !residence.is_parked()
            && options.has_store()
            && metadata.catalog.may_back_up(&object)
            && size <= options.store_max_bytes.0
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
    sweep.finish();
    heads::retire_abandoned(cache);
    metadata.probation.sweep();
    collections.set_sizes(stored);
    let metrics = &cache.metrics().tiers;
    metrics.backed_up.set(backed_up.objects);
    metrics.backed_up_bytes.set(backed_up.bytes);
    metrics.backup_lag.set(longest.as_secs());
    due.sort_by_key(|(lag, _)| Reverse(*lag));
    due.into_iter().map(|(_, object)| object).collect()
}

impl Cache {
    /// Returns whether each byte of the current version of a paged object is on the nodes or parked.
    pub fn has_all_pages(&self, database: Database, key: &[u8]) -> bool {
        let metadata = self.metadata();
        let origin = metadata.origin_records.current(&database.encode(key));
        origin.is_some_and(|origin| {
            metadata
                .catalog
                .has_range(&origin, &(0..origin.record.size))
        })
    }
}
