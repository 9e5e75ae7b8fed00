//! Capacity planning: accounts for the space on each member, and decides when to evict.
//!
//! The leader accounts for each member's memory exactly. Space is reserved one stripe at a time,
//! after the stripe has arrived and before it is sent, so a value that is declared but never sent
//! evicts nothing. All members of a write are checked before anything is evicted, so a write that
//! one member cannot take evicts nothing on the others.
//!
//! A removed value keeps its space until its readers finish. Writes wait for that space instead of
//! evicting more. If the wait times out, the space counts as pinned.

pub(crate) mod backup_requests;
pub(crate) mod growth;
pub(crate) mod open_writes;
pub(crate) mod pressure;
pub(crate) mod promotions;
pub(crate) mod sizing;
pub(crate) mod startup;

use std::sync::Arc;

use infinicache_pool::Member;
use parking_lot::Mutex;

use crate::{
    loss::MayEvict,
    metadata::catalog::{
        Catalog,
        ring::recency::Order,
        shortfall::Shortfall,
        victims::{EvictionClass, NotEnough, Wanted},
    },
    object::Object,
};

/// The minimum bytes per member for which a write waits for space that is being freed. A smaller
/// write evicts instead, which costs little and leaves space for the next one.
const MIN_BYTES_TO_WAIT: u64 = 64 << 10;

/// Serializes reservations, so that checking and reserving space is atomic.
#[derive(Debug, Default)]
pub(crate) struct CapacityPlanner(Mutex<()>);

/// The space that a write needs on one member.
#[derive(Clone, Debug)]
pub struct Share {
    pub(crate) member: Arc<Member>,
    /// Bytes to reserve now.
    pub(crate) bytes: u64,
    /// Bytes to reserve now and later. Nothing is evicted unless all of them can fit.
    pub(crate) total: u64,
}

impl Share {
    /// Returns a share that is reserved in a single step.
    pub fn whole(member: Arc<Member>, bytes: u64) -> Self {
        Self {
            member,
            bytes,
            total: bytes,
        }
    }

    /// Returns whether the member has that much free memory.
    pub fn is_free(&self) -> bool {
        self.member.memory.free() >= self.bytes
    }
}

/// The error for a member without enough space.
#[derive(Debug, thiserror::Error)]
#[error(
    "{needed} bytes needed on a node with {free} of {capacity} free, and too little to evict: \
     {retired} are held by reads of removed values, {previous} by the previous value"
)]
pub(crate) struct InsufficientCapacity {
    pub(crate) member: Arc<Member>,
    pub(crate) needed: u64,
    free: u64,
    capacity: u64,
    retired: u64,
    /// Bytes of the key's previous value, which must stay until the write commits.
    pub(crate) previous: u64,
    pub(crate) outlook: Outlook,
    /// What could have been evicted for the bytes that cannot be stored.
    pub(crate) may_evict: MayEvict,
}

/// The prospect that space will become available.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Outlook {
    /// It will, once removed values are freed.
    BeingFreed,
    /// It will, once the victims are backed up and can be parked.
    BeingBackedUp,
    /// It may, once the pool has grown or its chunks are rebalanced.
    Growing,
    /// It may, if values that are not evictable now become so.
    Uncertain,
    /// It will not, even if everything evictable is evicted.
    None,
}

impl InsufficientCapacity {
    pub(crate) fn on(share: &Share, needed: u64, outlook: Outlook) -> Self {
        let member = share.member.clone();
        Self {
            needed,
            free: member.memory.free(),
            capacity: member.memory.capacity(),
            retired: member.memory.retired(),
            previous: 0,
            may_evict: MayEvict::AnyValue,
            outlook,
            member,
        }
    }

    /// Returns how many more bytes would have to be free.
    pub(crate) fn missing_bytes(&self) -> u64 {
        self.needed.saturating_sub(self.free)
    }

    /// Returns whether the write only has to wait for space to be freed on `member`.
    pub(crate) fn is_being_freed_on(&self, member: &Member) -> bool {
        self.outlook == Outlook::BeingFreed && self.member.id == member.id
    }

    /// Returns the error for `bytes` that exceed a quota, or the limit on open writes.
    pub(crate) fn over_quota(member: &Arc<Member>, bytes: u64, outlook: Outlook) -> Self {
        let share = Share::whole(member.clone(), bytes);
        Self::on(&share, bytes, outlook)
    }

    fn too_little_evictable(shares: &[Share], found: NotEnough) -> Self {
        let is_short = |share: &&Share| share.member.id == found.on;
        let share = shares.iter().find(is_short).unwrap_or(&shares[0]);
        let outlook = if !found.soon {
            Outlook::None
        } else if share.member.memory.being_freed() > 0 {
            Outlook::BeingFreed
        } else {
            Outlook::Uncertain
        };
        Self::on(share, share.total, outlook)
    }
}

impl CapacityPlanner {
    /// Reserves `bytes` on each member if all have that much free. Returns whether it did.
    pub(crate) fn reserve_unused(&self, members: &[Arc<Member>], bytes: u64) -> bool {
        let _one_at_a_time = self.0.lock();
        let is_free = members.iter().all(|member| member.memory.free() >= bytes);
        if is_free {
            members
                .iter()
                .for_each(|member| member.memory.allocate(bytes));
        }
        is_free
    }

    /// Reserves the bytes of each share if its total is free, with `headroom` to spare.
    ///
    /// # Errors
    ///
    /// The first share that does not fit. Nothing is reserved in that case.
    pub(crate) fn reserve_leaving<'a>(
        &self,
        shares: &'a [Share],
        headroom: impl Fn(&Share) -> u64,
    ) -> Result<(), &'a Share> {
        let _one_at_a_time = self.0.lock();
        let does_not_fit = |it: &&Share| it.member.memory.free() < it.total + headroom(it);
        if let Some(share) = shares.iter().find(does_not_fit) {
            return Err(share);
        }
        shares
            .iter()
            .for_each(|it| it.member.memory.allocate(it.bytes));
        Ok(())
    }

    /// Reserves the bytes of each share, evicting if necessary.
    ///
    /// Each victim is passed to `evict`, which removes it from its members.
    ///
    /// # Errors
    ///
    /// [`InsufficientCapacity`], and nothing is reserved. Values were evicted only if the outlook
    /// is [`Outlook::BeingFreed`].
    pub(crate) fn reserve(
        &self,
        catalog: &Catalog,
        shares: &[Share],
        order: Order,
        eviction_class: impl Fn(&Arc<Object>) -> EvictionClass,
        evict: impl FnMut(Arc<Object>),
    ) -> Result<(), InsufficientCapacity> {
        let _one_at_a_time = self.0.lock();
        if shares.iter().any(|it| it.member.memory.free() < it.total) {
            match catalog.victims(&wanted(shares, order), eviction_class) {
                Ok(victims) => victims.into_iter().for_each(evict),
                // The space needed later cannot be freed right now, but this step already fits.
                Err(found) if found.soon && shares.iter().all(Share::is_free) => {}
                Err(found) => {
                    return Err(InsufficientCapacity::too_little_evictable(shares, found));
                }
            }
        }
        if let Some(share) = shares.iter().find(|share| !share.is_free()) {
            return Err(InsufficientCapacity::on(
                share,
                share.bytes,
                Outlook::BeingFreed,
            ));
        }
        shares
            .iter()
            .for_each(|share| share.member.memory.allocate(share.bytes));
        Ok(())
    }
}

/// Returns the shortfall that eviction has to cover. Space that is being freed reduces what is
/// evicted now, but not the total, because it may turn out to be pinned.
fn wanted(shares: &[Share], order: Order) -> Wanted {
    let shortfall = |needed: fn(&Share) -> u64, coming: fn(&Share) -> u64| {
        let on_member = |share: &Share| {
            let available = share.member.memory.free() + coming(share);
            (share.member.id, needed(share).saturating_sub(available))
        };
        Shortfall::new(shares.iter().map(on_member))
    };
    let worth_waiting = |share: &Share| {
        if share.bytes >= MIN_BYTES_TO_WAIT {
            share.member.memory.being_freed()
        } else {
            0
        }
    };
    Wanted {
        level: shares.first().map_or(0, |it| it.member.class.level()),
        order,
        now: shortfall(|share| share.bytes, worth_waiting),
        in_all: shortfall(|share| share.total, |_| 0),
        at_best: shortfall(|share| share.total, |share| share.member.memory.retired()),
    }
}

#[cfg(test)]
mod tests {
    use infinicache_wire::{ChunkId, MemberId};

    use super::*;
    use crate::{
        metadata::{catalog::fixture, key_changes::Change},
        object::ChunkReclaimer,
    };

    /// Sizes are multiples of `K`, so that most are large enough to wait for freed space.
    const CAPACITY: u64 = 100 * K;
    const K: u64 = 10_000;

    /// Three members and a catalog of the values on them.
    struct Pool {
        members: Vec<Arc<Member>>,
        catalog: Catalog,
        capacity: CapacityPlanner,
    }

    /// A reclaimer that only updates the members' memory accounting.
    struct Accounting(Vec<Arc<Member>>);

    impl Accounting {
        fn of(&self, member: MemberId) -> &Member {
            &self.0[member.0 as usize]
        }
    }

    impl ChunkReclaimer for Accounting {
        fn retired(&self, member: MemberId, bytes: u64) {
            self.of(member).memory.retire(bytes);
        }

        fn unretired(&self, member: MemberId, bytes: u64) {
            self.of(member).memory.unretire(bytes);
        }

        fn free(&self, _: ChunkId, member: MemberId, bytes: u64) {
            self.freed(member, bytes);
        }

        fn freed(&self, member: MemberId, bytes: u64) {
            self.of(member).memory.free_retired(bytes);
        }

        fn abandon(&self, _: ChunkId, _: MemberId, _: u64) {}

        fn repair(&self, _: Arc<Object>) {}
    }

    impl Pool {
        fn new() -> Self {
            let member = |id| Arc::new(Member::with_capacity(MemberId(id), CAPACITY));
            Self {
                members: (0..3).map(member).collect(),
                catalog: Catalog::default(),
                capacity: CapacityPlanner::default(),
            }
        }

        /// Stores a value with a full copy on each of the first `width` members.
        fn store(&self, name: &str, size: u64, width: usize) -> Arc<Object> {
            let accounting = Arc::new(Accounting(self.members.clone()));
            let object =
                fixture::object_with_reclaimer(name, size, (1, width - 1), None, accounting);
            object.each_holder(|index, member| {
                self.members[member.0 as usize]
                    .memory
                    .allocate(object.footprint(index));
            });
            self.catalog.insert(object.clone());
            object
        }

        fn take(&self, bytes: &[u64]) -> Result<(), InsufficientCapacity> {
            let share =
                |(member, bytes): (&Arc<Member>, &u64)| Share::whole(member.clone(), *bytes);
            self.reserve_shares(self.members.iter().zip(bytes).map(share).collect())
        }

        fn reserve_shares(&self, shares: Vec<Share>) -> Result<(), InsufficientCapacity> {
            let eviction_class = |object: &Arc<Object>| {
                if object.would_free(0) {
                    EvictionClass::Now
                } else {
                    EvictionClass::Later
                }
            };
            let retire = |victim: Arc<Object>| self.remove(&victim);
            self.capacity.reserve(
                &self.catalog,
                &shares,
                Order::default(),
                eviction_class,
                retire,
            )
        }

        fn remove(&self, object: &Arc<Object>) {
            assert!(self.catalog.remove(object, Change::Deleted));
            object.retire();
        }

        fn free(&self) -> Vec<u64> {
            self.members
                .iter()
                .map(|member| member.memory.free())
                .collect()
        }

        fn has(&self, name: &str) -> bool {
            self.catalog.peek(name.as_bytes()).is_some()
        }
    }

    #[test]
    fn refused_write_evicts_nothing_on_other_members() {
        let pool = Pool::new();
        drop(pool.store("other", 60 * K, 2));
        let before = pool.free();
        pool.members[2].memory.allocate(60 * K);
        let insufficient = pool.take(&[60 * K; 3]).unwrap_err();
        assert_eq!(insufficient.outlook, Outlook::None);
        assert_eq!(insufficient.member.id, MemberId(2));
        assert!(pool.has("other"));
        assert_eq!(pool.free()[..2], before[..2]);
        pool.take(&[60 * K; 2]).unwrap();
        assert!(!pool.has("other"));
    }

    #[test]
    fn space_being_freed_is_awaited_instead_of_evicting() {
        let pool = Pool::new();
        drop(pool.store("other", 40 * K, 1));
        let read = pool.store("read", 40 * K, 1);
        pool.remove(&read);
        let insufficient = pool.take(&[40 * K]).unwrap_err();
        assert_eq!(insufficient.outlook, Outlook::BeingFreed);
        assert!(pool.has("other"));
        drop(read);
        pool.take(&[40 * K]).unwrap();
        assert!(pool.has("other"));
    }

    #[test]
    fn pinned_space_causes_eviction_until_it_is_freed() {
        let pool = Pool::new();
        drop(pool.store("other", 40 * K, 1));
        let read = pool.store("read", 40 * K, 1);
        pool.remove(&read);
        pool.members[0].memory.count_as_pinned();
        pool.take(&[40 * K]).unwrap();
        assert!(!pool.has("other"));
        drop(read);
        assert_eq!(pool.members[0].memory.retired(), 0);
        assert_eq!(pool.members[0].memory.being_freed(), 0);

        pool.members[0].memory.release(40 * K);
        let read = pool.store("read", 40 * K, 1);
        pool.remove(&read);
        assert!(
            pool.members[0].memory.being_freed() > 40 * K,
            "a newly removed value is not pinned"
        );
    }

    #[test]
    fn write_blocked_by_pinned_space_evicts_nothing() {
        let pool = Pool::new();
        drop(pool.store("other", 30 * K, 1));
        let removed = pool.store("removed", 30 * K, 1);
        pool.remove(&removed);
        let read = pool.store("read", 30 * K, 1);
        for outlook in [Outlook::BeingFreed, Outlook::Uncertain] {
            assert_eq!(pool.take(&[80 * K]).unwrap_err().outlook, outlook);
            pool.members[0].memory.count_as_pinned();
        }
        let insufficient = pool.take(&[98 * K]).unwrap_err();
        assert_eq!(insufficient.outlook, Outlook::None);
        assert!(pool.has("other") && pool.has("read"));
        drop((removed, read));
        pool.take(&[80 * K]).unwrap();
    }

    #[test]
    fn step_evicts_nothing_if_the_total_cannot_fit() {
        let pool = Pool::new();
        drop(pool.store("other", 50 * K, 1));
        let read = pool.store("read", 40 * K, 1);
        let step = |bytes, in_all| Share {
            member: pool.members[0].clone(),
            bytes,
            total: in_all,
        };
        let insufficient = pool.reserve_shares(vec![step(10 * K, 70 * K)]).unwrap_err();
        assert_eq!(insufficient.outlook, Outlook::Uncertain);
        assert!(pool.has("other"));
        // This step fits. The next one is checked when it comes.
        pool.reserve_shares(vec![step(K, 70 * K)]).unwrap();
        assert!(pool.has("other"));
        let insufficient = pool.reserve_shares(vec![step(1, 97 * K)]).unwrap_err();
        assert_eq!(insufficient.outlook, Outlook::None);
        drop(read);
        pool.reserve_shares(vec![step(10 * K, 70 * K)]).unwrap();
    }

    #[test]
    fn accounting_balances_for_retired_chunks() {
        let pool = Pool::new();
        let free = pool.free();
        let object = pool.store("key", 10 * K, 2);
        let bytes = object.footprint(0);
        pool.remove(&object);
        object.retire();
        assert_eq!(pool.members[0].memory.retired(), bytes);
        assert_eq!(pool.members[1].memory.retired(), bytes);
        // One chunk moves, and the other is freed before the object is dropped.
        pool.members[2].memory.allocate(bytes);
        assert_eq!(object.move_to(0, MemberId(2)), Some(MemberId(0)));
        pool.members[0].memory.release(bytes);
        object.mark_freed(1, MemberId(1));
        let retired =
            || -> Vec<u64> { pool.members.iter().map(|it| it.memory.retired()).collect() };
        assert_eq!(retired(), [0, 0, bytes]);
        drop(object);
        assert_eq!(retired(), [0, 0, 0]);
        assert_eq!(pool.free(), free);
    }
}
