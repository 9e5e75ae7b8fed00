//! Periodically visits every object, and backs it up, parks it or drops it when that is due.

use std::{
    sync::{Arc, Weak},
    time::Duration,
};

use infinicache_host::{stall_point, task};
use infinicache_objects::Object;
use infinicache_parking::{Backups, ParkingSweep};
use infinicache_read_through::{UnreadLimits, UnreadSweep};
use tokio::time;
use tracing::warn;

use crate::{cache::Cache, tier_options::TierOptions};

/// Runs a round at regular intervals. Never returns.
pub(crate) async fn run(cache: Cache, options: Arc<TierOptions>, backups: Option<Arc<Backups>>) {
    let mut was_overcommitted = false;
    loop {
        let end = time::Instant::now() + cache.objects.catalog().sweep_interval();
        if cache.objects.check_open().is_ok() {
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
    let kept = cache.features.room.kept();
    if kept.is_overcommitted() && !was_overcommitted {
        let promised = kept.reserved_bytes.saturating_add(kept.pinned_bytes);
        warn!(
            event = "kept_overcommitted",
            room = kept.room_bytes,
            quotas = kept.reserved_bytes,
            pinned = kept.pinned_bytes,
            advice = cache
                .features
                .room
                .advice()
                .to_fit(promised.max(kept.used_bytes)),
            "pins and quotas with evict=never would not fit after the loss of nodes; enlarge the cache, or writes will be refused early"
        );
    }
    kept.is_overcommitted()
}

/// Drops and parks the objects that are due, and returns those that need a backup, most overdue first.
fn park_due(cache: &Cache, options: &TierOptions) -> Vec<Weak<Object>> {
    let limits = UnreadLimits {
        keep_unread: options.keep_unread,
        drop_pages_when_idle: options.drop_pages_when_idle,
    };
    let mut unread = UnreadSweep::new(&cache.features.read_through, limits);
    let mut parking = ParkingSweep::new(&cache.features.parking, options.parking());
    cache.objects.catalog().for_each(|object| {
        if !cache.objects.catalog().is_visible(&object) && !object.has_origin_bytes() {
            return;
        }
        // Idle time has a resolution of one second, so the true value may be almost a second less.
        let idle = object
            .reference_bit()
            .idle()
            .saturating_sub(Duration::from_secs(1));
        if unread.visit(&object, idle) {
            return;
        }
        match object.origin_record() {
            Some(record) => {
                let should_park = parking.overdue(&object, idle).is_some();
                unread.visit_head(&object, record, idle, should_park);
            }
            None => parking.visit(&object, idle),
        }
    });
    unread.finish();
    parking.finish()
}
