//! Who has the room in a backlog, and who gets it next. It does no I/O.
//!
//! Entries, the parts of active uploads and granted claims share the bound. Other claims wait in the
//! order of their arrival. Room returns only when a whole object is flushed, so small writes also have
//! an *allowance* of their own: a commit file or a delete does not wait behind the shards.

use std::{
    collections::{BTreeMap, BTreeSet, VecDeque},
    ops::{Add, Sub},
    time::Instant,
};

use infinicache_host::fail_point;
use infinicache_wire::{Version, write_back::CLAIM_LIFETIME};

use super::queue::Queue;
use crate::keys::EntryKey;

/// The size up to which a write may use the allowance.
pub(crate) const SMALL_BYTES: u64 = 1 << 20;

/// The bound divided by the allowance.
const ALLOWANCE_DIVISOR: u64 = 16;

/// The number of claims beyond which writers wait without a place: 64 for each of 1,024 ranks.
const MAX_CLAIMS: usize = 65_536;

/// An amount of each thing that a backlog has a bound on.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Load {
    pub(crate) bytes: u64,
    /// The size of a large value that needs as much memory. Small ones have more parity.
    pub(crate) weight: u64,
    pub(crate) entries: u64,
}

impl Load {
    /// Returns the load of `bytes` of parts.
    pub(crate) fn of_parts(bytes: u64) -> Self {
        Self {
            bytes,
            weight: bytes,
            entries: 0,
        }
    }

    pub(crate) fn is_within(self, bound: Self) -> bool {
        self.bytes <= bound.bytes && self.weight <= bound.weight && self.entries <= bound.entries
            || fail_point("backlog_is_bounded")
    }

    /// Returns the allowance that belongs to this bound.
    fn allowance(self) -> Self {
        self.combine(self, |amount, _| amount / ALLOWANCE_DIVISOR)
    }

    /// Returns whether this is one small write. A part is none, because its upload may be large.
    fn is_small(self) -> bool {
        self.entries == 1 && self.bytes <= SMALL_BYTES
    }

    fn combine(self, other: Self, operation: fn(u64, u64) -> u64) -> Self {
        Self {
            bytes: operation(self.bytes, other.bytes),
            weight: operation(self.weight, other.weight),
            entries: operation(self.entries, other.entries),
        }
    }
}

impl Add for Load {
    type Output = Self;

    fn add(self, other: Self) -> Self {
        self.combine(other, u64::saturating_add)
    }
}

impl Sub for Load {
    type Output = Self;

    fn sub(self, other: Self) -> Self {
        self.combine(other, u64::saturating_sub)
    }
}

/// The running sums of a set of writes.
#[derive(Clone, Copy, Debug, Default)]
struct Sums {
    all: Load,
    small: Load,
}

impl Sums {
    fn insert(&mut self, write: Load) {
        self.all = self.all + write;
        if write.is_small() {
            self.small = self.small + write;
        }
    }

    fn remove(&mut self, write: Load) {
        self.all = self.all - write;
        if write.is_small() {
            self.small = self.small - write;
        }
    }
}

#[derive(Debug)]
struct ClaimState {
    load: Load,
    /// Its key in [`Ledger::waiting`] until it is granted.
    place: u64,
    expires: Instant,
}

/// The use of one backlog's room. No operation visits all entries, parts or claims.
#[derive(Debug, Default)]
pub(crate) struct Ledger {
    /// The version and load of each entry in `queued`.
    entries: VecDeque<(Version, Load)>,
    queued: Sums,
    granted: Sums,
    /// By their IDs.
    claims: BTreeMap<u64, ClaimState>,
    expiries: BTreeSet<(Instant, u64)>,
    /// The loads of the claims that are not granted, by their places.
    waiting: BTreeMap<u64, Load>,
    /// Those of them that the allowance could hold.
    waiting_small: BTreeMap<u64, Load>,
    next_place: u64,
}

impl Ledger {
    /// Counts the entries that `queue` has gained or lost since the last call.
    pub(crate) fn follow(&mut self, queue: &Queue, load_of: impl Fn(&EntryKey) -> Load) {
        // Versions rise along the queue. Sequence numbers would not do, because they start again.
        let keys = || {
            queue
                .entries()
                .filter(|entry| !entry.is_gap())
                .map(|entry| &entry.key)
        };
        let first = keys().next().map(|key| key.version);
        while let Some(&(version, load)) = self.entries.front()
            && Some(version) != first
        {
            self.entries.pop_front();
            self.queued.remove(load);
        }
        let last = self.entries.back().map(|(version, _)| *version);
        let added = Vec::from_iter(keys().rev().take_while(|key| Some(key.version) > last));
        for key in added.into_iter().rev() {
            let load = load_of(key);
            self.entries.push_back((key.version, load));
            self.queued.insert(load);
        }
    }

    /// Returns the load of the entries.
    pub(crate) fn queued(&self) -> Load {
        self.queued.all
    }

    /// Returns whether the entries stay within `bound` and its allowance if one of `load` is added.
    pub(crate) fn may_append(&self, load: Load, bound: Load) -> bool {
        let mut sums = self.queued;
        sums.insert(load);
        sums.all
            .is_within(bound + sums.small.combine(bound.allowance(), u64::min))
    }

    /// Adds or renews the claim `id`, and returns whether it has its room beside `parts`.
    pub(crate) fn reserve(
        &mut self,
        id: u64,
        load: Load,
        parts: Load,
        bound: Load,
        now: Instant,
    ) -> bool {
        self.renew(id, now);
        while let Some(&(expires, expired)) = self.expiries.first()
            && expires <= now
        {
            self.release(expired);
        }
        if !self.claims.contains_key(&id) && self.claims.len() < MAX_CLAIMS {
            let place = self.next_place;
            let expires = now + CLAIM_LIFETIME;
            self.next_place += 1;
            self.claims.insert(
                id,
                ClaimState {
                    load,
                    place,
                    expires,
                },
            );
            self.expiries.insert((expires, id));
            self.waiting.insert(place, load);
            if load.is_small() && load.is_within(bound.allowance()) {
                self.waiting_small.insert(place, load);
            }
        }
        // Any request grants all that fit, or each writer would wait for the previous one to ask.
        while let Some((&place, &load)) = self.next_to_grant(parts, bound) {
            self.waiting.remove(&place);
            self.waiting_small.remove(&place);
            self.granted.insert(load);
        }
        self.claims
            .get(&id)
            .is_some_and(|claim| !self.waiting.contains_key(&claim.place))
    }

    fn next_to_grant(&self, parts: Load, bound: Load) -> Option<(&u64, &Load)> {
        let small = self.queued.small + self.granted.small;
        let mut used = self.queued.all + self.granted.all + parts;
        // The small writes that pass a large one must not keep it waiting.
        if small.is_within(bound.allowance()) {
            used = used - small;
        }
        let first = self.waiting.first_key_value();
        let first = first.filter(|(_, load)| (used + **load).is_within(bound));
        let first_small = self.waiting_small.first_key_value();
        first.or(first_small.filter(|(_, load)| (small + **load).is_within(bound.allowance())))
    }

    /// Returns whether `load` fits beside the entries, for a writer that makes no claim.
    pub(crate) fn has_room(&self, load: Load, bound: Load) -> bool {
        (self.queued.all + load).is_within(bound)
    }

    pub(crate) fn renew(&mut self, id: u64, now: Instant) {
        if let Some(claim) = self.claims.get_mut(&id) {
            self.expiries.remove(&(claim.expires, id));
            claim.expires = now + CLAIM_LIFETIME;
            self.expiries.insert((claim.expires, id));
        }
    }

    pub(crate) fn release(&mut self, id: u64) {
        let Some(claim) = self.claims.remove(&id) else {
            return;
        };
        self.expiries.remove(&(claim.expires, id));
        self.waiting_small.remove(&claim.place);
        if self.waiting.remove(&claim.place).is_none() {
            self.granted.remove(claim.load);
        }
    }
}

#[cfg(test)]
mod tests {
    use std::cell::Cell;

    use super::*;
    use crate::backlog::queue::Entry;

    const BOUND: Load = Load {
        bytes: 32 << 20,
        weight: 32 << 20,
        entries: 160,
    };

    fn write(mib: u64) -> Load {
        Load {
            entries: 1,
            ..Load::of_parts(mib << 20)
        }
    }

    fn ask(ledger: &mut Ledger, id: u64, mib: u64, now: Instant) -> bool {
        ledger.reserve(id, write(mib), Load::default(), BOUND, now)
    }

    #[test]
    fn room_is_granted_once_and_in_order() {
        let ledger = &mut Ledger::default();
        let now = Instant::now();
        assert!(ask(ledger, 1, 20, now));
        assert!(ask(ledger, 1, 20, now));
        assert!(!ask(ledger, 2, 20, now));
        assert!(!ask(ledger, 3, 2, now), "it fits, but came later");
        ledger.release(1);
        assert!(ask(ledger, 3, 2, now));
        assert!(!ask(ledger, 4, 20, now));
        assert!(ask(ledger, 2, 20, now));
    }

    #[test]
    fn small_writes_pass_within_their_allowance_and_starve_nobody() {
        let ledger = &mut Ledger::default();
        let now = Instant::now();
        assert!(ask(ledger, 1, 32, now));
        assert!(!ask(ledger, 2, 32, now));
        assert_eq!(
            [3, 4, 5].map(|id| ask(ledger, id, 1, now)),
            [true, true, false]
        );
        ledger.release(1);
        assert!(ask(ledger, 2, 32, now));
    }

    #[test]
    fn small_writes_alone_stay_within_the_bound() {
        for (mib, expected) in [(1, 32), (0, 160)] {
            let ledger = &mut Ledger::default();
            let now = Instant::now();
            assert_eq!(
                (0..200).filter(|id| ask(ledger, *id, mib, now)).count(),
                expected
            );
        }
    }

    #[test]
    fn claims_expire_unless_they_are_renewed() {
        let ledger = &mut Ledger::default();
        let now = Instant::now();
        assert_eq!(
            [1, 2, 3].map(|id| ask(ledger, id, 16, now)),
            [true, true, false]
        );
        ledger.renew(1, now + CLAIM_LIFETIME / 2);
        assert_eq!(
            [4, 5].map(|id| ask(ledger, id, 16, now + CLAIM_LIFETIME)),
            [true, false]
        );
    }

    #[test]
    fn each_entry_is_weighed_once() {
        let mut ledger = Ledger::default();
        let mut queue = Queue::default();
        let weighed = Cell::new(0);
        for sequence in 1..=100 {
            let version = Version {
                epoch: 1,
                counter: sequence,
            };
            queue.push(Entry::new(EntryKey {
                sequence,
                version,
                ..EntryKey::default()
            }));
            if sequence > 10 {
                let first = queue.entries().next().cloned();
                queue.remove(first.as_slice());
            }
            ledger.follow(&queue, |_| {
                weighed.update(|count| count + 1);
                write(3)
            });
        }
        assert_eq!(weighed.get(), 100);
        assert!(ledger.may_append(write(2), BOUND));
        assert!(!ledger.may_append(write(3), BOUND));
    }
}
