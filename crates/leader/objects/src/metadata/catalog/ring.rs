//! Indexes all objects by last use, expiry time and tenant.
//!
//! Each object occupies a slot, and scans iterate over the slots. Objects on nodes are also in
//! eviction queues, one per class level and one per tenant: see `recency`.

pub(crate) mod recency;

use std::{
    collections::BTreeSet,
    slice,
    sync::{Arc, atomic::Ordering::Relaxed},
};

use infinicache_keys::{
    database::Database,
    namespace::Namespace,
    tenant::{PerTenant, Prefix},
};
use infinicache_wire::NodeClass;

use self::recency::{ColdestFirst, LastUse, Order, Queue, Queues, Scope, Step};
use super::{
    chunk_sizes::ChunkSizes,
    flushes::{Flush, Flushes},
    listing::{Listing, STEP},
    ordered::{OrderedKeys, SlotsByKey},
    retention::Retention,
    tally::Tally,
};
use crate::{
    loss::Loss,
    object::{Object, reference_bit::FIRST_ACCEPTED},
};

/// The maximum number of objects that [`Ring::oldest_use`] adds up.
const MAX_OLDEST: usize = 64;

#[derive(Debug, Default)]
pub(super) struct Ring {
    slots: Vec<Option<Arc<Object>>>,
    free: Vec<u32>,
    /// The stamp under which each slot's object is queued.
    queued: Vec<u64>,
    /// The rank under which each slot's object is queued.
    losses: Vec<Loss>,
    /// The queue that has each slot's object.
    queue_kinds: Vec<Queue>,
    levels: [Queues; NodeClass::LEVELS],
    /// The number of chunks that small values have in the classes of each level.
    pub(super) small_chunks: [u64; NodeClass::LEVELS],
    /// How often pinned bytes have been lost with their chunks.
    pub(super) pinned_losses: u64,
    retention: Arc<Retention>,
    pub(super) kept: KeptUsage,
    pub(super) kept_chunks: ChunkSizes,
    /// Expiry times and slots, earliest first.
    expiring: BTreeSet<(u64, u32)>,
    tally: Tally,
    tenants: PerTenant<TenantIndex>,
    ordered: OrderedKeys,
    pub(super) flushes: Arc<Flushes>,
    /// The number of objects that `flushes` cover.
    pub(super) flushed: u64,
}

/// The size of the objects on nodes that are never evicted.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct KeptUsage {
    /// Their size without parity.
    pub(crate) bytes: u64,
    /// The bytes of all their chunks.
    pub(crate) footprint: u64,
    /// The size of the pages and written extents among them.
    pub(crate) pinned_bytes: u64,
}

/// The index of one tenant's objects, which avoids scanning those of other tenants.
#[derive(Debug, Default)]
struct TenantIndex {
    slots: BTreeSet<u32>,
    queues: Queues,
    tally: Tally,
}

impl KeptUsage {
    fn of(object: &Object) -> Self {
        let chunks = 0..object.code().width();
        Self {
            bytes: object.stored_size(),
            footprint: chunks.map(|index| object.footprint(index)).sum(),
            pinned_bytes: if object.has_origin_bytes() {
                object.stored_size()
            } else {
                0
            },
        }
    }
}

/// Returns the number of chunks of `object` if `queue` is for small values, and otherwise 0.
fn small_chunks(object: &Object, queue: Queue) -> u64 {
    if matches!(queue, Queue::SmallValues | Queue::SmallKept) {
        object.code().width() as u64
    } else {
        0
    }
}

impl Ring {
    pub(super) fn insert(&mut self, object: &Arc<Object>) {
        let slot = self.free.pop().unwrap_or_else(|| {
            self.slots.push(None);
            self.queued.push(0);
            self.losses.push(Loss::default());
            self.queue_kinds.push(Queue::Values);
            u32::try_from(self.slots.len() - 1).expect("fewer than 2^32 objects")
        });
        self.slots[slot as usize] = Some(object.clone());
        object.slot.store(slot, Relaxed);
        self.ordered.set(object, slot);
        self.index(object, slot);
    }

    pub(super) fn remove(&mut self, object: &Arc<Object>) {
        let Some(slot) = self.slot_of(object) else {
            return;
        };
        self.ordered.remove(object, slot);
        self.count_loss(object, slot);
        self.vacate(object, slot);
    }

    fn count_loss(&mut self, object: &Object, slot: u32) {
        let was_pinned = self.losses[slot as usize] == Loss::Pinned
            && object.has_origin_bytes()
            && !object.residence.is_parked();
        self.pinned_losses += u64::from(was_pinned && object.is_lost());
    }

    fn vacate(&mut self, object: &Object, slot: u32) {
        self.slots[slot as usize] = None;
        self.free.push(slot);
        self.unindex(object, slot);
    }

    /// Removes `previous` and moves `object`, which must be in the ring, to its slot.
    pub(super) fn replace(&mut self, object: &Arc<Object>, previous: &Arc<Object>) {
        let (Some(from), Some(to)) = (self.slot_of(object), self.slot_of(previous)) else {
            return self.remove(previous);
        };
        self.ordered.set(object, to);
        if object.residence.is_parked() {
            self.count_loss(previous, to);
        }
        self.vacate(previous, to);
        self.unindex(object, from);
        self.free.pop();
        self.slots.swap(from as usize, to as usize);
        self.free.push(from);
        object.slot.store(to, Relaxed);
        self.index(object, to);
    }

    pub(super) fn set_expiry(&mut self, object: &Arc<Object>, at_ms: Option<u64>) {
        let Some(slot) = self.slot_of(object) else {
            return;
        };
        self.unindex(object, slot);
        object.expiration().set(at_ms);
        // A listing may have dropped the key as expired.
        self.ordered.set(object, slot);
        self.index(object, slot);
    }

    /// Queues and counts `object` again.
    pub(super) fn reindex(&mut self, object: &Arc<Object>) {
        if let Some(slot) = self.slot_of(object) {
            self.unindex(object, slot);
            self.index(object, slot);
        }
    }

    /// Adds the object in `slot` to all indexes and counts.
    fn index(&mut self, object: &Object, slot: u32) {
        object.classify();
        if let Some(at) = object.expiration().at_ms() {
            self.expiring.insert((at, slot));
        }
        self.enqueue(object, slot);
        let is_visible = self.flushes.show(object);
        self.flushed += u64::from(self.flushes.cover(object));
        self.tally.add(object, is_visible);
        self.change_tenants(object, |tenant| {
            tenant.slots.insert(slot);
            tenant.tally.add(object, is_visible);
        });
    }

    /// Removes the object in `slot` from all indexes and counts.
    fn unindex(&mut self, object: &Object, slot: u32) {
        if let Some(at) = object.expiration().at_ms() {
            self.expiring.remove(&(at, slot));
        }
        self.dequeue(object, slot);
        let is_visible = self.flushes.show(object);
        self.flushed -= u64::from(self.flushes.cover(object));
        self.tally.subtract(object, is_visible);
        self.change_tenants(object, |tenant| {
            tenant.slots.remove(&slot);
            tenant.tally.subtract(object, is_visible);
        });
    }

    /// Returns whether usage is tracked for `prefix`.
    pub(super) fn is_tracked(&self, prefix: &Prefix) -> bool {
        prefix.is_empty() || self.tenants.get(prefix).is_some()
    }

    /// Starts a flush that covers every object in its scope. Takes time proportional to the number
    /// of tenants, not of objects. Returns the ordered keys that are no longer needed.
    pub(super) fn begin_flush(&mut self, flush: Arc<Flush>) -> Vec<SlotsByKey> {
        let (prefix, database) = (&flush.scope.prefix, flush.scope.database);
        let flushed = self.tally(prefix).only(database);
        self.flushed += flushed.keys_with_hidden();
        self.tally.subtract_keys(&flushed);
        for (tenant, TenantIndex { tally, .. }) in self.tenants.iter_mut() {
            if tenant.overlaps(prefix) {
                let is_within = tenant.len() >= prefix.len();
                let removed = if is_within {
                    tally.only(database)
                } else {
                    flushed
                };
                tally.subtract_keys(&removed);
            }
        }
        let unlisted = self.ordered.flush(&flush.scope);
        self.flushes.change(|all| all.push(flush));
        unlisted
    }

    /// Runs one step of `listing`, or of indexing its prefix.
    pub(super) fn advance(&mut self, listing: &mut Listing, now_ms: u64) {
        let live = |slot: u32| {
            let object = self.slots[slot as usize].as_deref();
            object.filter(|it| !it.expiration().is_expired(now_ms) && !self.flushes.cover(it))
        };
        let (database, prefix) = (listing.database, listing.prefix());
        if let Some(slots) = self.ordered.prepare(database, prefix, &self.slots, STEP) {
            listing.step(slots, live);
        }
    }

    fn enqueue(&mut self, object: &Object, slot: u32) {
        let Some(level) = object.residence.level_on_nodes() else {
            return;
        };
        let position = (object.reference_bit().stamp(), slot);
        let loss = self.retention.base_loss(object);
        let queue = Queue::of(loss, object);
        self.queued[slot as usize] = position.0;
        self.losses[slot as usize] = loss;
        self.queue_kinds[slot as usize] = queue;
        self.levels[usize::from(level)]
            .of_mut(queue)
            .insert(position);
        self.change_tenants(object, |it| _ = it.queues.of_mut(queue).insert(position));
        self.small_chunks[usize::from(level)] += small_chunks(object, queue);
        if loss.is_kept() {
            let usage = KeptUsage::of(object);
            self.kept.bytes += usage.bytes;
            self.kept.footprint += usage.footprint;
            self.kept.pinned_bytes += usage.pinned_bytes;
            self.kept_chunks.add(object.footprint(0));
        }
    }

    fn dequeue(&mut self, object: &Object, slot: u32) {
        let position = (self.queued[slot as usize], slot);
        let loss = self.losses[slot as usize];
        let queue = self.queue_kinds[slot as usize];
        let level = usize::from(object.residence.level());
        let was_queued = self.levels[level].of_mut(queue).remove(&position);
        if was_queued {
            self.small_chunks[level] -= small_chunks(object, queue);
        }
        if was_queued && loss.is_kept() {
            let usage = KeptUsage::of(object);
            self.kept.bytes -= usage.bytes;
            self.kept.footprint -= usage.footprint;
            self.kept.pinned_bytes -= usage.pinned_bytes;
            self.kept_chunks.remove(object.footprint(0));
        }
        self.change_tenants(object, |it| _ = it.queues.of_mut(queue).remove(&position));
    }

    /// Replaces the retention settings, and `moves` the objects whose rank changes.
    pub(super) fn set_retention(&mut self, retention: Arc<Retention>, moves: bool) {
        self.retention = retention;
        if !moves {
            return;
        }
        for slot in 0..self.slots.len() {
            let has_changed = |it: &&Arc<Object>| self.retention.base_loss(it) != self.losses[slot];
            if let Some(object) = self.at(slot).filter(has_changed).cloned() {
                self.dequeue(&object, slot as u32);
                self.enqueue(&object, slot as u32);
            }
        }
    }

    /// Makes `object` the next to be evicted, until it is used again.
    pub(super) fn reject(&mut self, object: &Arc<Object>) {
        if let Some(slot) = self.slot_of(object) {
            object.reference_bit().reject();
            self.requeue(slot);
        }
    }

    /// Returns the stamp of the last use of the least recently used `bytes` within `scope` that a
    /// page may displace, or `None` if there are fewer.
    pub(super) fn oldest_use(&mut self, scope: Scope<'_>, bytes: u64) -> Option<u64> {
        let rejected = loop {
            let queues = self.queues(scope).iter().map(|it| it.of(Queue::Copies));
            let lasts = queues.filter_map(|it| it.range(..(FIRST_ACCEPTED, 0)).next_back());
            let Some(&(queued, slot)) = lasts.max() else {
                break None;
            };
            let used = self.at(slot as usize)?.reference_bit();
            if used.stamp() == queued {
                break Some(used.last_use());
            }
            self.requeue(slot);
        };
        let accepted = self.oldest_accepted_use(scope, bytes);
        rejected.into_iter().chain(accepted).min()
    }

    /// Like [`Self::oldest_use`], but ignores rejected pages.
    pub(super) fn oldest_accepted_use(&mut self, scope: Scope<'_>, bytes: u64) -> Option<u64> {
        // A few small objects may stay for ever, because no write needs their space.
        let (mut left, mut visits, mut accepted) = (bytes, 0, None);
        let coldest = ColdestFirst::new(Order::Evict { max_recent: 0 }, FIRST_ACCEPTED);
        self.iterate(scope, coldest, |object| {
            left = left.saturating_sub(object.stored_size());
            visits += 1;
            if left == 0 || visits == MAX_OLDEST {
                accepted = Some(object.reference_bit().last_use());
            }
            accepted.is_none()
        });
        accepted
    }

    fn change_tenants(&mut self, object: &Object, change: impl FnMut(&mut TenantIndex)) {
        if !self.tenants.is_empty() {
            self.tenants
                .update_matching(Database::key(object.key()), change);
        }
    }

    /// Replaces the set of tracked prefixes, and indexes the existing objects of new ones.
    pub(super) fn set_tenants<T>(&mut self, tenants: &PerTenant<T>) {
        let mut before = std::mem::take(&mut self.tenants);
        let mut is_new = false;
        let kept = tenants.iter().map(|(prefix, _)| {
            let held = before.remove(prefix);
            is_new |= held.is_none();
            (prefix.clone(), held.unwrap_or_default())
        });
        self.tenants = kept.collect();
        if !is_new {
            return;
        }
        for (slot, object) in (0..).zip(&self.slots) {
            let Some(object) = object else { continue };
            let is_visible = self.flushes.show(object);
            self.tenants
                .update_matching(Database::key(object.key()), |tenant| {
                    if tenant.slots.insert(slot) {
                        tenant.tally.add(object, is_visible);
                        if !object.residence.is_parked() {
                            let queue = tenant.queues.of_mut(self.queue_kinds[slot as usize]);
                            queue.insert((self.queued[slot as usize], slot));
                        }
                    }
                });
        }
    }

    /// Visits the objects on nodes within `scope` in `order`, while `visit` returns `true`.
    pub(super) fn visit_coldest(
        &mut self,
        scope: Scope<'_>,
        order: Order,
        visit: impl FnMut(&Arc<Object>) -> bool,
    ) {
        self.iterate(scope, ColdestFirst::new(order, 0), visit);
    }

    fn iterate(
        &mut self,
        scope: Scope<'_>,
        mut coldest: ColdestFirst,
        mut visit: impl FnMut(&Arc<Object>) -> bool,
    ) {
        loop {
            let last_use = |slot| {
                let object = self.at(slot as usize);
                object.map_or_else(LastUse::default, |it| LastUse {
                    stamp: it.last_use(),
                    is_recent: it.reference_bit().idle() < self.retention.recent,
                })
            };
            match coldest.next(self.queues(scope), last_use) {
                Some(Step::Requeue(slot)) => self.requeue(slot),
                Some(Step::Visit(slot)) if self.at(slot as usize).is_some_and(&mut visit) => {}
                _ => return,
            }
        }
    }

    fn queues(&self, scope: Scope<'_>) -> &[Queues] {
        match scope {
            Scope::Level(level) => slice::from_ref(&self.levels[usize::from(level)]),
            Scope::Prefix(prefix) if prefix.is_empty() => &self.levels,
            Scope::Prefix(prefix) => self
                .tenants
                .get(prefix)
                .map_or(&[], |it| slice::from_ref(&it.queues)),
        }
    }

    fn requeue(&mut self, slot: u32) {
        if let Some(object) = self.at(slot as usize).cloned() {
            object.reference_bit().clear();
            self.dequeue(&object, slot);
            self.enqueue(&object, slot);
        }
    }

    /// Counts an eviction for the object's tenants.
    pub(super) fn count_eviction(&mut self, object: &Object) {
        self.change_tenants(object, |tenant| {
            tenant.tally.evicted += 1;
        });
    }

    /// Returns the object in a slot, if any.
    pub(super) fn at(&self, slot: usize) -> Option<&Arc<Object>> {
        self.slots.get(slot)?.as_ref()
    }

    pub(super) fn expired(&self, now_ms: u64, limit: usize) -> Vec<Arc<Object>> {
        let due = self.expiring.range(..=(now_ms, u32::MAX)).take(limit);
        due.filter_map(|(_, slot)| self.slots[*slot as usize].clone())
            .collect()
    }

    /// Returns the number of keys in a namespace that have expired but are not removed yet.
    pub(super) fn count_expired(&self, keys: &Namespace, now_ms: u64) -> u64 {
        let due = self.expiring.range(..=(now_ms, u32::MAX));
        let objects = due.filter_map(|(_, slot)| self.at(*slot as usize));
        let matching =
            objects.filter(|it| keys.decode(it.key()).is_some() && !self.flushes.cover(it));
        matching.count() as u64
    }

    /// Returns a tenant's usage, or the total usage if `prefix` is empty.
    pub(super) fn tally(&self, prefix: &Prefix) -> Tally {
        if prefix.is_empty() {
            return self.tally;
        }
        let tenant = self.tenants.get(prefix);
        tenant.map_or_else(Tally::default, |tenant| tenant.tally)
    }

    pub(super) fn slots(&self) -> usize {
        self.slots.len()
    }

    pub(super) fn walk(
        &self,
        prefix: &Prefix,
        from: usize,
        count: usize,
    ) -> (Vec<Arc<Object>>, Option<usize>) {
        if !prefix.is_empty() {
            return self.walk_tenant(prefix, from, count);
        }
        let to = from.saturating_add(count).min(self.slots.len());
        let objects = self.slots[from.min(to)..to]
            .iter()
            .flatten()
            .cloned()
            .collect();
        (objects, (to < self.slots.len()).then_some(to))
    }

    pub(super) fn len(&self) -> usize {
        self.slots.len() - self.free.len()
    }

    /// Walks the objects of one tenant.
    fn walk_tenant(
        &self,
        prefix: &Prefix,
        from: usize,
        count: usize,
    ) -> (Vec<Arc<Object>>, Option<usize>) {
        let (Some(tenant), Ok(from)) = (self.tenants.get(prefix), u32::try_from(from)) else {
            return (Vec::new(), None);
        };
        let mut ahead = tenant.slots.range(from..).map(|slot| *slot as usize);
        let objects = ahead.by_ref().take(count);
        let objects = objects.filter_map(|slot| self.at(slot).cloned()).collect();
        (objects, ahead.next())
    }

    fn slot_of(&self, object: &Arc<Object>) -> Option<u32> {
        let slot = object.slot.load(Relaxed);
        let held = self.slots.get(slot as usize)?.as_ref()?;
        Arc::ptr_eq(held, object).then_some(slot)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::metadata::catalog::{fixture, tally::KeyCount};

    fn object(name: &str, expires_at: Option<u64>) -> Arc<Object> {
        fixture::object(name, 10, (1, 2), expires_at)
    }

    fn ring(names: &[&str]) -> (Ring, Vec<Arc<Object>>) {
        let mut ring = Ring::default();
        let objects: Vec<_> = names.iter().map(|name| object(name, None)).collect();
        objects.iter().for_each(|object| ring.insert(object));
        (ring, objects)
    }

    #[test]
    fn expiry_is_ordered_and_can_be_changed() {
        let mut ring = Ring::default();
        let (early, late) = (object("early", Some(10)), object("late", Some(20)));
        ring.insert(&late);
        ring.insert(&early);
        assert!(ring.expired(9, 10).is_empty());
        assert_eq!(ring.expired(10, 10)[0].key(), b"early");
        ring.set_expiry(&early, Some(30));
        assert_eq!(ring.expired(25, 10)[0].key(), b"late");
        ring.set_expiry(&late, None);
        assert!(ring.expired(25, 10).is_empty());
        ring.remove(&early);
        assert_eq!(ring.tally.databases[0].expiring, 0);
        assert_eq!(late.expiration().at_ms(), None);
    }

    #[test]
    fn replacement_takes_over_the_slot() {
        let (mut ring, objects) = ring(&["a", "b", "c"]);
        ring.remove(&objects[1]);
        let new = object("a", Some(10));
        ring.insert(&new);
        ring.replace(&new, &objects[0]);
        let (visited, _) = ring.walk(&Prefix::default(), 0, 3);
        let visited: Vec<_> = visited.iter().map(|object| object.key()[0]).collect();
        assert_eq!(visited, b"ac");
        assert!(Arc::ptr_eq(&ring.expired(10, 1)[0], &new));
        let counted = |keys, expiring| KeyCount { keys, expiring };
        assert_eq!(
            (ring.tally.databases[0], ring.tally.bytes),
            (counted(2, 1), 20)
        );
        ring.remove(&new);
        assert_eq!(
            (ring.tally.databases[0], ring.tally.bytes),
            (counted(1, 0), 10)
        );
    }

    #[test]
    fn walk_visits_every_object_once() {
        let (mut ring, objects) = ring(&["a", "b", "c", "d", "e"]);
        ring.remove(&objects[1]);
        let (first, next) = ring.walk(&Prefix::default(), 0, 3);
        let (second, end) = ring.walk(&Prefix::default(), next.unwrap(), 3);
        assert_eq!(end, None);
        let visited: Vec<_> = first
            .iter()
            .chain(&second)
            .map(|object| object.key()[0])
            .collect();
        assert_eq!(visited, b"acde");
    }

    fn prefix(text: &str) -> Prefix {
        Prefix::new(text.as_bytes()).unwrap()
    }

    fn tenants(prefixes: &[&str]) -> PerTenant<()> {
        prefixes.iter().map(|it| (prefix(it), ())).collect()
    }

    #[test]
    fn tenant_usage_includes_preexisting_objects() {
        let (mut ring, objects) = ring(&["a:1", "b:1", "c", "a:2"]);
        ring.set_tenants(&tenants(&["a:"]));
        let last = object("b:2", Some(10));
        ring.insert(&last);
        ring.set_tenants(&tenants(&["a:", "b:"]));
        ring.remove(&objects[0]);
        let new = object("a:2", None);
        ring.insert(&new);
        ring.replace(&new, &objects[3]);
        let usage = |ring: &Ring, text: &str| {
            let tally = ring.tally(&prefix(text));
            let (objects, end) = ring.walk(&prefix(text), 0, 10);
            assert_eq!(end, None);
            let keys = objects.iter().map(|it| it.key().escape_ascii().to_string());
            (tally.keys(), tally.bytes, keys.collect::<Vec<_>>())
        };
        assert_eq!(usage(&ring, "a:"), (1, 10, vec!["a:2".into()]));
        assert_eq!(
            usage(&ring, "b:"),
            (2, 20, vec!["b:1".into(), "b:2".into()])
        );
        assert_eq!(ring.tally(&prefix("b:")).databases[0].expiring, 1);
        let (_, next) = ring.walk(&prefix("b:"), 0, 1);
        let (rest, end) = ring.walk(&prefix("b:"), next.unwrap(), 1);
        assert_eq!((rest[0].key(), end), (&b"b:2"[..], None));
        ring.set_tenants(&tenants(&["a:"]));
        assert_eq!(usage(&ring, "b:"), (0, 0, vec![]));
    }

    #[test]
    fn objects_are_visited_in_lru_order_per_scope() {
        let (mut ring, objects) = ring(&["b:1", "a:1", "b:2", "a:2", "a:3"]);
        ring.set_tenants(&tenants(&["a:", "b:"]));
        let far = object("a:4", None);
        far.residence.set_class(NodeClass::Disk);
        ring.insert(&far);
        for used in [4, 0, 1] {
            objects[used].reference_bit().set();
        }
        let mut order = |scope: Scope<'_>| {
            let mut keys = Vec::new();
            ring.visit_coldest(scope, Order::default(), |it| {
                keys.push(it.key().escape_ascii().to_string());
                true
            });
            keys.join(" ")
        };
        assert_eq!(order(Scope::Prefix(&prefix("a:"))), "a:2 a:4 a:3 a:1");
        assert_eq!(order(Scope::Level(0)), "b:2 a:2 a:3 b:1 a:1");
        assert_eq!(order(Scope::Prefix(&prefix(""))), "b:2 a:2 a:4 a:3 b:1 a:1");
    }
}
