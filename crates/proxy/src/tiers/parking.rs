//! Parking: round after round the proxy looks at each object, and moves it a tier down if that is due.

use std::{
    cmp::Reverse,
    sync::{Arc, Weak},
    time::Duration,
};

use infinicache_host::{stall_point, task};
use infinicache_tiers::{Log, StoreUsage};
use infinicache_wire::WriteId;
use tokio::time;

use super::backup::Backups;
use crate::{
    cache::Cache,
    metadata::catalog::{Catalog, Object},
    tier_options::TierOptions,
};

/// A round lasts a second, and one more for so many objects.
const OBJECTS_PER_SECOND: usize = 50_000;

/// A value that is at its origin alone is forgotten when it was not read for so long.
const FORGET_AFTER: Duration = Duration::from_secs(60);

/// An object that is to be backed up. It is not held: if it is evicted, its memory is to be freed.
struct DueBackup {
    object: Weak<Object>,
    write: WriteId,
    size: u64,
    lag: Duration,
}

/// How often all objects are looked at.
pub(super) fn round(cache: &Cache) -> Duration {
    Duration::from_secs(1 + (cache.metadata().catalog.len() / OBJECTS_PER_SECOND) as u64)
}

/// Goes round for ever.
pub(crate) async fn run(cache: Cache, options: Arc<TierOptions>) {
    let log = cache.metadata().log.clone();
    let mut store = log.map(|log| {
        (
            Backups::new(&cache, &log, options.store_bytes_per_second.0),
            log,
        )
    });
    loop {
        let end = time::Instant::now() + round(&cache);
        if cache.is_open().is_ok() {
            stall_point("park").await;
            // Every object is looked at: not on a thread that serves clients.
            let (all, by) = (cache.clone(), options.clone());
            let mut due = task::spawn_blocking(move || look(&all, &by))
                .await
                .unwrap_or_default();
            if let Some((backups, log)) = store.as_mut().filter(|(_, log)| !log.is_stalled()) {
                due.retain(|it| !backups.is_under_way(it.write));
                let _ = time::timeout_at(end, back_up(&cache, &options, log, backups, due)).await;
            }
        }
        time::sleep_until(end).await;
    }
}

/// Parks what is due; returns what is to be backed up, the longest overdue first.
fn look(cache: &Cache, options: &TierOptions) -> Vec<DueBackup> {
    let metadata = cache.metadata();
    let (mut due, mut backed_up, mut longest) = (Vec::new(), StoreUsage::default(), Duration::ZERO);
    metadata.catalog.for_each(|object| {
        let (residence, size) = (&object.residence, object.size());
        // It is counted in whole seconds, and may be almost one less.
        let idle = object
            .reference_bit()
            .idle()
            .saturating_sub(Duration::from_secs(1));
        let park_after = metadata.policies.of(object.key(), |it| it.park_after);
        let unread = idle.checked_sub(park_after.unwrap_or(options.park_after));
        if residence.is_backed_up() {
            backed_up.objects += 1;
            backed_up.bytes += size;
            if !residence.is_parked()
                && (unread.is_some() || object.chunks_left() < object.code().data())
            {
                cache.deletes().park(&object);
            }
        } else if residence.is_parked() {
            if idle >= FORGET_AFTER && Catalog::would_free(&object, 1) {
                cache.deletes().discard(&object, "evicted");
            }
        } else if options.has_store() && !object.is_internal() && size <= options.store_max_bytes.0
        {
            let Some(lag) = unread.max(metadata.backup_lag(&object)) else {
                return;
            };
            longest = longest.max(lag);
            if residence.copy().is_none() {
                due.push(DueBackup {
                    object: Arc::downgrade(&object),
                    write: object.write(),
                    size,
                    lag,
                });
            }
        }
    });
    let figures = &cache.metrics().tiers;
    figures.backed_up.set(backed_up.objects);
    figures.backed_up_bytes.set(backed_up.bytes);
    figures.backup_lag.set(longest.as_secs());
    due.sort_by_key(|it| Reverse(it.lag));
    due
}

/// Begins the backups for which the store has room, or parked values make some.
async fn back_up(
    cache: &Cache,
    options: &TierOptions,
    log: &Log,
    backups: &mut Backups,
    due: Vec<DueBackup>,
) {
    let fits_without = |size: u64, gone: StoreUsage| {
        let usage = log.usage();
        usage.objects.saturating_sub(gone.objects) < options.store_max_objects
            && usage.bytes.saturating_sub(gone.bytes) + size <= options.store_max_bytes.0
    };
    let fits = |size| fits_without(size, StoreUsage::default());
    let mut victims = None;
    for DueBackup { object, size, .. } in due {
        if !fits(size) && victims.is_none() {
            let all = cache.clone();
            victims = task::spawn_blocking(move || ParkedValues::of(&all))
                .await
                .ok();
        }
        // Nothing goes for a value that is gone, or would not fit then.
        while !fits(size)
            && object.strong_count() > 0
            && let Some(victims) = victims.as_mut().filter(|it| fits_without(size, it.usage))
            && victims.evict_next(cache)
        {}
        if fits(size) {
            backups.begin(&object, size).await;
        }
    }
}

/// The values that are in the store alone, each with its size, the least recently read last.
struct ParkedValues {
    objects: Vec<(Weak<Object>, u64)>,
    usage: StoreUsage,
}

impl ParkedValues {
    fn of(cache: &Cache) -> Self {
        let mut parked = Vec::new();
        cache.metadata().catalog.for_each(|object| {
            if object.residence.is_parked() && object.residence.backup().is_some() {
                parked.push(object);
            }
        });
        parked.sort_by_cached_key(|it| (it.reference_bit().idle(), Reverse(it.version())));
        Self {
            usage: StoreUsage {
                objects: parked.len() as u64,
                bytes: parked.iter().map(|it| it.size()).sum(),
            },
            objects: parked
                .iter()
                .map(|it| (Arc::downgrade(it), it.size()))
                .collect(),
        }
    }

    /// Whether there was one.
    fn evict_next(&mut self, cache: &Cache) -> bool {
        let Some((object, size)) = self.objects.pop() else {
            return false;
        };
        self.usage.objects -= 1;
        self.usage.bytes -= size;
        if let Some(object) = object.upgrade() {
            cache.deletes().discard(&object, "evicted");
        }
        true
    }
}
