//! Periodically visits every object, and backs it up, parks it or drops it when that is due.

use std::{
    collections::BTreeSet,
    sync::{Arc, Weak},
    time::Duration,
};

use bytes::Bytes;
use infinicache_host::{stall_point, task};
use infinicache_objects::Object;
use infinicache_parking::{Backups, ParkingSweep};
use infinicache_read_through::{UnreadLimits, UnreadSweep};
use infinicache_wire::NodeClass;
use tokio::time;
use tracing::{debug, warn};

use super::abandoned_puts::{self, MAX_SEGMENTS_PER_SWEEP};
use crate::{cache::Cache, tier_options::TierOptions};

/// The work that a visit of all objects leaves to be done.
#[derive(Default)]
struct Due {
    /// The objects that need a backup, most overdue first.
    backups: Vec<Weak<Object>>,
    /// The stored keys of segments whose put was abandoned.
    abandoned: Vec<Bytes>,
}

/// Runs a round at regular intervals. Never returns.
pub(crate) async fn run(cache: Cache, options: Arc<TierOptions>, backups: Option<Arc<Backups>>) {
    let mut was_overcommitted = false;
    let mut missing_classes = BTreeSet::new();
    loop {
        let end = time::Instant::now() + cache.objects.catalog().sweep_interval();
        if cache.objects.check_open().is_ok() {
            was_overcommitted = check_kept(&cache, was_overcommitted);
            missing_classes = check_classes(&cache, &missing_classes);
            stall_point("park").await;
            // This visits every object, so it must not run on a thread that serves clients.
            let (all, by) = (cache.clone(), options.clone());
            let due = task::spawn_blocking(move || park_due(&all, &by))
                .await
                .unwrap_or_default();
            if let Some(backups) = &backups {
                let _ = time::timeout_at(end, backups.begin_all(due.backups)).await;
            }
            let deleting = abandoned_puts::delete(&cache.objects, due.abandoned, end.into_std());
            if let Err(error) = deleting.await {
                debug!(%error, "cannot delete the segments of an abandoned put");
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

/// Returns the classes that policies name but no node has, and logs those that are not among `logged`.
/// Any name is a valid class, so only the list of nodes can reveal a misspelt one.
fn check_classes(cache: &Cache, logged: &BTreeSet<NodeClass>) -> BTreeSet<NodeClass> {
    let existing = cache.features.nodes.list().classes();
    let mut missing = BTreeSet::new();
    for policy in cache.features.policies.all() {
        if let Some(class) = policy.class
            && !existing.contains_key(&class)
            && missing.insert(class)
            && !logged.contains(&class)
        {
            warn!(
                event = "class_without_nodes",
                %class,
                prefix = policy.prefix,
                "a policy, bucket or mirror names a class that has no nodes, and so has no effect; check its spelling"
            );
        }
    }
    missing
}

/// Drops and parks the objects that are due, and returns the remaining work.
fn park_due(cache: &Cache, options: &TierOptions) -> Due {
    let limits = UnreadLimits {
        keep_unread: options.keep_unread,
        drop_pages_when_idle: options.drop_pages_when_idle,
    };
    let mut unread = UnreadSweep::new(&cache.features.read_through, limits);
    let mut parking = ParkingSweep::new(&cache.features.parking, options.parking());
    let mut abandoned = Vec::new();
    cache.objects.catalog().for_each(|object| {
        if !cache.objects.catalog().is_visible(&object) && !object.has_origin_bytes() {
            return;
        }
        if abandoned.len() < MAX_SEGMENTS_PER_SWEEP
            && abandoned_puts::is_abandoned(&cache.objects, &object)
        {
            abandoned.push(Bytes::copy_from_slice(object.key()));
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
    Due {
        backups: parking.finish(),
        abandoned,
    }
}
