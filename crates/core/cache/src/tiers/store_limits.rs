//! Eviction from the backing store: for its configured limits, and for a log that has no space.

use std::{
    cmp::Reverse,
    sync::{Arc, Weak},
    time::{Duration, Instant},
};

use infinicache_host::{clock, task};
use infinicache_tiers::{Log, StoreUsage};
use tracing::warn;

use super::round::round;
use crate::{cache::Cache, metadata::catalog::Object, tier_options::TierOptions};

/// The least space that a file takes on a volume.
const BLOCK: u64 = 4096;

/// `--store-max-bytes` and `--store-max-objects`.
pub(super) struct StoreLimits {
    most: StoreUsage,
    /// The last list of parked values, and when it was made. Making it visits every object.
    parked: Option<(Instant, ParkedValues)>,
}

impl StoreLimits {
    pub(super) fn new(options: &TierOptions) -> Self {
        let most = StoreUsage {
            objects: options.store_max_objects,
            bytes: options.store_max_bytes.0,
        };
        Self { most, parked: None }
    }

    /// Evicts parked values until one of `size` bytes fits; returns whether it does. Nothing is evicted
    /// if that would not be enough.
    pub(super) async fn make_room(&mut self, cache: &Cache, log: &Log, size: u64) -> bool {
        let most = self.most;
        let fits_without = |gone: StoreUsage| {
            let usage = log.usage();
            usage.objects.saturating_sub(gone.objects) < most.objects
                && usage.bytes.saturating_sub(gone.bytes) + size <= most.bytes
        };
        let fits = || fits_without(StoreUsage::default());
        if fits() {
            return true;
        }
        let is_usable = |(listed, parked): &(Instant, ParkedValues)| {
            // One that is too short is renewed sooner: values may have been parked since.
            let divisor = if fits_without(parked.usage) { 1 } else { 10 };
            clock::now() < *listed + round(cache) / divisor
        };
        if !self.parked.as_ref().is_some_and(is_usable) {
            let all = cache.clone();
            let listed = task::spawn_blocking(move || ParkedValues::of(&all)).await;
            self.parked = listed.ok().map(|it| (clock::now(), it));
        }
        while !fits()
            && let Some((_, parked)) = &mut self.parked
            && fits_without(parked.usage)
            && parked.evict_next(cache)
        {}
        fits()
    }
}

/// The values that are in the store alone, each with its stamp and size, the least recently used last.
struct ParkedValues {
    objects: Vec<(Weak<Object>, u64, u64)>,
    usage: StoreUsage,
}

impl ParkedValues {
    fn of(cache: &Cache) -> Self {
        let mut objects = Vec::new();
        cache.metadata().catalog.for_each(|it| {
            if it.residence.is_parked() && it.residence.backup().is_some() {
                objects.push((Arc::downgrade(&it), it.reference_bit().stamp(), it.size()));
            }
        });
        objects.sort_by_key(|(_, stamp, _)| Reverse(*stamp));
        let usage = StoreUsage {
            objects: objects.len() as u64,
            bytes: objects.iter().map(|(.., size)| size).sum(),
        };
        Self { objects, usage }
    }

    /// Evicts the next one, unless it was used since it was listed. Returns `false` if none is left.
    fn evict_next(&mut self, cache: &Cache) -> bool {
        let Some((object, stamp, size)) = self.objects.pop() else {
            return false;
        };
        self.usage.objects -= 1;
        self.usage.bytes -= size;
        if let Some(object) = object.upgrade()
            && object.reference_bit().stamp() == stamp
        {
            cache.deletes().discard(&object, "evicted");
        }
        true
    }
}

/// Settles the changes of expiry for which a full store has no space. Never returns.
///
/// A value on nodes gives up its backup. For a parked value, other values free space for a new reserve;
/// if the log stays blocked, that value is evicted, since the store must not keep its old expiry.
pub(crate) async fn unblock_log(cache: Cache, log: Arc<Log>) {
    let mut has_freed_at = None;
    loop {
        let keys = log.blocked_keys().await;
        let catalog = &cache.metadata().catalog;
        let objects = keys.iter().filter_map(|key| catalog.peek(key));
        let (parked, on_nodes): (Vec<_>, Vec<_>) = objects.partition(|it| it.residence.is_parked());
        let mut withdrawn = on_nodes.iter().filter(|it| withdraw(&cache, it)).count();
        // Once for each time that the log blocks: if it did not help, others are taking the space.
        let durable = Some(log.durable_records());
        if !parked.is_empty() && has_freed_at != durable {
            has_freed_at = durable;
            let (all, log) = (cache.clone(), log.clone());
            let freeing = task::spawn_blocking(move || free_reserve(&all, &log));
            withdrawn += freeing.await.unwrap_or(0);
        } else {
            withdrawn += parked.iter().filter(|it| withdraw(&cache, it)).count();
        }
        if withdrawn > 0 {
            warn!(
                event = "store_evicted_for_log",
                values = withdrawn,
                "the backing store has no space for its log; values were removed from it"
            );
            // The writer deletes their blobs and retries meanwhile.
            tokio::time::sleep(Duration::from_millis(500)).await;
        }
    }
}

/// Withdraws as many values as a reserve takes: first those that are also on nodes, and the least
/// recently used first. Returns how many.
fn free_reserve(cache: &Cache, log: &Log) -> usize {
    let mut stored = Vec::new();
    cache.metadata().catalog.for_each(|it| {
        if it.residence.is_backed_up() && log.is_settled(it.key()) {
            let order = (it.residence.is_parked(), it.reference_bit().stamp());
            stored.push((order, Arc::downgrade(&it)));
        }
    });
    stored.sort_by_key(|(order, _)| *order);
    let (mut missing, mut count) = (log.reserve_bytes(), 0);
    for object in stored.iter().filter_map(|(_, it)| it.upgrade()) {
        if missing == 0 {
            break;
        }
        if withdraw(cache, &object) {
            missing = missing.saturating_sub(object.size().max(BLOCK));
            count += 1;
        }
    }
    count
}

/// Removes a value from the store, which evicts it if it is parked. Returns whether it still was current.
///
/// It takes no key lock: a command that waits for the log may hold that.
fn withdraw(cache: &Cache, object: &Arc<Object>) -> bool {
    let catalog = &cache.metadata().catalog;
    if !object.residence.is_parked() {
        return catalog.while_current(object, || {
            if let Some(backup) = object.residence.backup() {
                backup.withdraw(object.key(), object.version());
                object.residence.clear_copy();
            }
        });
    }
    // Earlier values of the key were gone before its backup was recorded.
    let is_evicted = catalog.evict_one(object);
    if is_evicted {
        cache.deletes().delete_in_background(object, "evicted");
    }
    is_evicted
}
