//! Evicts values from the backing store to enforce its limits, or to free space for its log.

use std::{
    cmp::Reverse,
    sync::{Arc, Weak},
    time::{Duration, Instant},
};

use infinicache_host::{clock, task};
use infinicache_objects::Object;
use infinicache_store::{Log, StoreUsage};
use tracing::warn;

use crate::parking::Parking;

/// The minimum space that a file uses on a volume, in bytes.
const BLOCK: u64 = 4096;

/// Enforces `--store-max-bytes` and `--store-max-objects`.
pub(crate) struct StoreLimits {
    limits: StoreUsage,
    /// The cached list of parked values and its creation time. Building it visits every object.
    parked: Option<(Instant, ParkedValues)>,
}

impl StoreLimits {
    pub(crate) fn new(limits: StoreUsage) -> Self {
        Self {
            limits,
            parked: None,
        }
    }

    /// Evicts parked values until a value of `size` bytes fits, and returns whether it does. Evicts
    /// nothing if that would not free enough.
    pub(crate) async fn make_room(&mut self, cache: &Parking, log: &Log, size: u64) -> bool {
        let max = self.limits;
        let fits_without = |evicted: StoreUsage| {
            let usage = log.usage();
            usage.objects.saturating_sub(evicted.objects) < max.objects
                && usage.bytes.saturating_sub(evicted.bytes) + size <= max.bytes
        };
        let fits = || fits_without(StoreUsage::default());
        if fits() {
            return true;
        }
        let is_usable = |(listed, parked): &(Instant, ParkedValues)| {
            // Refresh a list that is too short sooner: more values may have been parked since.
            let divisor = if fits_without(parked.usage) { 1 } else { 10 };
            clock::now() < *listed + cache.objects.catalog().sweep_interval() / divisor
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

/// The values that exist only in the store, with their stamps and sizes, least recently used last.
struct ParkedValues {
    objects: Vec<(Weak<Object>, u64, u64)>,
    usage: StoreUsage,
}

impl ParkedValues {
    fn of(cache: &Parking) -> Self {
        let mut objects = Vec::new();
        cache.objects.catalog().for_each(|it| {
            if it.residence.is_parked()
                && it.residence.backup().is_some()
                && !cache.objects.loss(&it).is_kept()
            {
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

    /// Evicts the coldest value, unless it was used since it was listed. Returns `false` if the
    /// list is empty.
    fn evict_next(&mut self, cache: &Parking) -> bool {
        let Some((object, stamp, size)) = self.objects.pop() else {
            return false;
        };
        self.usage.objects -= 1;
        self.usage.bytes -= size;
        if let Some(object) = object.upgrade()
            && object.reference_bit().stamp() == stamp
        {
            cache.objects.discard(&object, "evicted");
        }
        true
    }
}

/// Resolves expiry changes that cannot be logged because the store is full. Never returns.
///
/// A value on nodes loses its backup. For a parked value, other values are withdrawn to free space
/// for a new reserve. If the log stays blocked, the parked value is evicted, because the store must
/// not keep its old expiry.
pub(crate) async fn unblock_log(cache: Parking, log: Arc<Log>) {
    let mut has_freed_at = None;
    loop {
        let keys = log.blocked_keys().await;
        let objects = keys.iter().filter_map(|key| cache.objects.stored(key));
        let (parked, on_nodes): (Vec<_>, Vec<_>) = objects.partition(|it| it.residence.is_parked());
        let mut withdrawn = on_nodes
            .iter()
            .filter(|it| cache.shared.backup_records.withdraw_backup(it))
            .count();
        // Free space only once per blockage. If that did not help, something else is taking the
        // space.
        let durable = Some(log.durable_records());
        if !parked.is_empty() && has_freed_at != durable {
            has_freed_at = durable;
            let (all, log) = (cache.clone(), log.clone());
            let freeing = task::spawn_blocking(move || free_reserve(&all, &log));
            withdrawn += freeing.await.unwrap_or(0);
        } else {
            withdrawn += parked
                .iter()
                .filter(|it| cache.shared.backup_records.withdraw_backup(it))
                .count();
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

/// Withdraws enough values to make space for the log's reserve, and returns how many. Values that
/// are also on nodes come first, each group in LRU order.
fn free_reserve(cache: &Parking, log: &Log) -> usize {
    let mut stored = Vec::new();
    cache.objects.catalog().for_each(|it| {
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
        if cache.shared.backup_records.withdraw_backup(&object) {
            missing = missing.saturating_sub(object.size().max(BLOCK));
            count += 1;
        }
    }
    count
}
