//! Evicts values from the backing store to enforce its limits, or to free space for its log.

use std::{
    cmp::Reverse,
    collections::BTreeMap,
    sync::{Arc, Weak},
    time::{Duration, Instant},
};

use infinicache_host::{clock, fail_point, task};
use infinicache_objects::{Loss, Object};
use infinicache_store::{Log, StoreUsage};
use parking_lot::Mutex;
use tokio::time;
use tracing::warn;

use crate::parking::Parking;

/// The minimum space that a file uses on a volume, in bytes.
const BLOCK: u64 = 4096;

/// How much sooner than usual a list of victims is refreshed if it is too short.
const SHORT_LIST_DIVISOR: u32 = 10;

/// How many lists the backup of a value waits for, if copies that they lack could make room.
const RELISTINGS: usize = 10;

/// Enforces `--store-max-bytes` and `--store-max-objects`.
pub(crate) struct StoreLimits {
    limits: StoreUsage,
    /// The cached list of victims and its creation time. Building it visits every object.
    victims: Option<(Instant, Victims)>,
    /// The backups of copies that are being written.
    copies_in_flight: Arc<Mutex<StoreUsage>>,
}

/// Counts the backup of a copy as in flight, until it is dropped.
pub(crate) struct CopyInFlight {
    all: Arc<Mutex<StoreUsage>>,
    size: u64,
}

impl Drop for CopyInFlight {
    fn drop(&mut self) {
        let mut all = self.all.lock();
        all.objects -= 1;
        all.bytes -= self.size;
    }
}

fn add(usage: &mut StoreUsage, size: u64) {
    usage.objects += 1;
    usage.bytes += size;
}

impl StoreLimits {
    pub(crate) fn new(limits: StoreUsage) -> Self {
        Self {
            limits,
            victims: None,
            copies_in_flight: Arc::default(),
        }
    }

    /// Records the start of a backup with the rank `loss`. The caller keeps the result until the backup has ended.
    pub(crate) fn begin_backup(&mut self, size: u64, loss: Loss) -> Option<CopyInFlight> {
        if !loss.has_other_copy() {
            return None;
        }
        add(&mut self.copies_in_flight.lock(), size);
        if let Some((_, victims)) = &mut self.victims {
            add(&mut victims.unlisted_copies, size);
        }
        let all = self.copies_in_flight.clone();
        Some(CopyInFlight { all, size })
    }

    /// Removes content from the store until an object of `size` bytes with the rank `loss` fits, and returns whether it
    /// does. Removes nothing if that would not free enough.
    pub(crate) async fn make_room(
        &mut self,
        cache: &Parking,
        log: &Log,
        size: u64,
        loss: Loss,
    ) -> bool {
        // No backup starts meanwhile, so the copies in flight come to an end.
        for _ in 0..RELISTINGS {
            if self.try_make_room(cache, log, size, loss).await {
                return true;
            }
            let has_unlisted =
                |(_, victims): &(Instant, Victims)| victims.unlisted_copies.objects > 0;
            if loss.has_other_copy() || !self.victims.as_ref().is_some_and(has_unlisted) {
                break;
            }
            time::sleep(cache.objects.catalog().sweep_interval() / SHORT_LIST_DIVISOR).await;
        }
        false
    }

    /// Like [`Self::make_room`], without waiting for copies that are not listed yet.
    async fn try_make_room(&mut self, cache: &Parking, log: &Log, size: u64, loss: Loss) -> bool {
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
        // No value gives way if copies could, even those that only a later list will have.
        let dearest_of = |victims: &Victims| match Victim::dearest_for(loss) {
            Victim::ParkedValue if fits_without(victims.usage_of_copies()) => Victim::BackupOfPin,
            dearest => dearest,
        };
        let is_usable = |(listed, victims): &(Instant, Victims)| {
            // Refresh a list that is too short sooner: more values may have been parked since.
            let divisor = if fits_without(victims.usage(dearest_of(victims))) {
                1
            } else {
                SHORT_LIST_DIVISOR
            };
            clock::now() < *listed + cache.objects.catalog().sweep_interval() / divisor
        };
        if !self.victims.as_ref().is_some_and(is_usable) {
            let (all, in_flight) = (cache.clone(), *self.copies_in_flight.lock());
            let listed = task::spawn_blocking(move || Victims::of(&all, in_flight)).await;
            self.victims = listed.ok().map(|it| (clock::now(), it));
        }
        while !fits()
            && let Some((_, victims)) = &mut self.victims
            && let dearest = dearest_of(victims)
            && fits_without(victims.usage(dearest))
            && victims.remove_next(cache, dearest)
        {}
        fits()
    }
}

/// The kinds of content that the store gives up for a new backup, cheapest first.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Victim {
    /// A parked object that can be fetched again.
    ParkedCopy,
    /// The backup of such an object that is on the nodes.
    BackupOfCopy,
    /// The backup of a pinned object that is on the nodes.
    BackupOfPin,
    /// A parked value that exists nowhere else.
    ParkedValue,
}

impl Victim {
    /// Returns `None` if the store must keep `object`, or does not have it.
    fn of(cache: &Parking, object: &Object) -> Option<Self> {
        object.residence.backup()?;
        let loss = cache.shared.backup_records.loss_without_backup(object);
        match (loss, object.residence.is_parked()) {
            (Loss::Refetchable, true) => Some(Self::ParkedCopy),
            (Loss::OnlyCopy, true) => Some(Self::ParkedValue),
            // A backup that is still being written belongs to its task.
            _ if !object.residence.is_backed_up() => None,
            (Loss::Refetchable, false) => Some(Self::BackupOfCopy),
            (Loss::Pinned, false) => Some(Self::BackupOfPin),
            _ => None,
        }
    }

    /// Returns the last kind that the backup of an object with the rank `loss` may displace.
    ///
    /// A copy must not cost a value. Nor may it displace a backup of its own rank, which would be due again at once.
    fn dearest_for(loss: Loss) -> Self {
        match loss {
            _ if fail_point("copies_cost_no_backup") => Self::ParkedValue,
            Loss::Refetchable => Self::ParkedCopy,
            Loss::Pinned => Self::BackupOfCopy,
            _ => Self::ParkedValue,
        }
    }
}

/// An object as it was when it was listed.
struct Listed {
    object: Weak<Object>,
    stamp: u64,
    size: u64,
}

struct Victims {
    /// The victims of each kind, least recently used last, and their total.
    kinds: BTreeMap<Victim, (Vec<Listed>, StoreUsage)>,
    /// At least the copies in the store that `kinds` lacks, because they are newer or have been used since.
    unlisted_copies: StoreUsage,
}

impl Victims {
    fn of(cache: &Parking, unlisted_copies: StoreUsage) -> Self {
        let mut kinds: BTreeMap<_, (Vec<_>, StoreUsage)> = BTreeMap::new();
        cache.objects.catalog().for_each(|object| {
            if let Some(kind) = Victim::of(cache, &object) {
                let (objects, usage) = kinds.entry(kind).or_default();
                add(usage, object.size());
                objects.push(Listed {
                    object: Arc::downgrade(&object),
                    stamp: object.reference_bit().stamp(),
                    size: object.size(),
                });
            }
        });
        for (objects, _) in kinds.values_mut() {
            objects.sort_by_key(|listed| Reverse(listed.stamp));
        }
        Self {
            kinds,
            unlisted_copies,
        }
    }

    /// Returns the total of all that can be fetched again, listed or not.
    fn usage_of_copies(&self) -> StoreUsage {
        let listed = self.usage(Victim::BackupOfPin);
        StoreUsage {
            objects: listed.objects + self.unlisted_copies.objects,
            bytes: listed.bytes + self.unlisted_copies.bytes,
        }
    }

    /// Returns the total of the kinds up to `dearest`.
    fn usage(&self, dearest: Victim) -> StoreUsage {
        let usages = || self.kinds.range(..=dearest).map(|(_, (_, usage))| usage);
        StoreUsage {
            objects: usages().map(|usage| usage.objects).sum(),
            bytes: usages().map(|usage| usage.bytes).sum(),
        }
    }

    /// Removes the coldest victim of the cheapest kind up to `dearest`, unless it was used or has changed its kind since
    /// it was listed. Returns `false` if there is none.
    fn remove_next(&mut self, cache: &Parking, dearest: Victim) -> bool {
        for (kind, (objects, usage)) in self.kinds.range_mut(..=dearest) {
            let Some(listed) = objects.pop() else {
                continue;
            };
            usage.objects -= 1;
            usage.bytes -= listed.size;
            // A backup that has been parked since then belongs to another object, although a reader may still hold this one.
            let is_removed = listed.object.upgrade().is_some_and(|object| {
                object.reference_bit().stamp() == listed.stamp
                    && Victim::of(cache, &object) == Some(*kind)
                    && remove_from_store(cache, &object)
            });
            if !is_removed && *kind != Victim::ParkedValue {
                add(&mut self.unlisted_copies, listed.size);
            }
            return true;
        }
        false
    }
}

/// Evicts a parked object, or withdraws the backup of any other. Returns `false` if it stays in the store, because it
/// is no longer current or cannot be evicted now, as while its key is locked.
fn remove_from_store(cache: &Parking, object: &Arc<Object>) -> bool {
    if object.residence.is_parked() {
        cache.objects.discard(object, "evicted")
    } else {
        cache.shared.backup_records.withdraw_backup(object)
    }
}

/// Resolves expiry changes that cannot be logged because the store is full. Never returns.
///
/// A value on nodes loses its backup. For a parked value, other values are withdrawn to free space
/// for a new reserve. If the log stays blocked, the parked value is evicted, because the store must
/// not keep its old expiry. One that is never evicted stays, and its key waits for space.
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
            let records = &cache.shared.backup_records;
            withdrawn += parked
                .iter()
                .filter(|it| {
                    !records.loss_without_backup(it).is_irreplaceable()
                        || fail_point("expiry_costs_no_kept_value")
                })
                .filter(|it| records.withdraw_backup(it))
                .count();
        }
        if withdrawn > 0 {
            warn!(
                event = "store_evicted_for_log",
                values = withdrawn,
                "the backing store has no space for its log; values were removed from it"
            );
            // The writer deletes their blobs and retries meanwhile.
            time::sleep(Duration::from_millis(500)).await;
        }
    }
}

/// Withdraws enough values to make space for the log's reserve, and returns how many. Values that
/// are also on nodes come first, and in each group the lower ranks, in LRU order. Parked values that are never evicted stay.
fn free_reserve(cache: &Parking, log: &Log) -> usize {
    let mut stored = Vec::new();
    cache.objects.catalog().for_each(|it| {
        let is_parked = it.residence.is_parked();
        let loss = cache.shared.backup_records.loss_without_backup(&it);
        if it.residence.is_backed_up()
            && log.is_settled(it.key())
            && !(is_parked && loss.is_irreplaceable())
        {
            let order = (is_parked, loss, it.reference_bit().stamp());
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
