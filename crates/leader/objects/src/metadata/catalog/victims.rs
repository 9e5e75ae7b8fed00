//! Chooses the objects to evict.
//!
//! Objects are evicted in the [`Order`] of their stamps, regardless of size. The decision covers a whole write: if the
//! evictable objects cannot free enough space on all of its members, nothing is evicted.
//!
//! A small value is stored on few members, so a write rarely needs space exactly there, and the
//! value would outlive large values that were used more recently. To prevent that, some colder
//! values on other full members are evicted along with the victims.

use std::sync::Arc;

use infinicache_wire::MemberId;

use super::{
    ring::{
        Ring,
        recency::{Order, Scope},
    },
    shortfall::Shortfall,
};
use crate::object::Object;

/// The maximum number of colder values that are evicted along with one write's victims.
const MAX_COLDER: usize = 256;

/// Colder values are evicted up to the victims' total size or this many bytes, whichever is more.
const MIN_COLDER_BYTES: u64 = 64 << 10;

/// The conditions under which an object may be evicted, from the weakest to the strictest.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum EvictionClass {
    /// Evicted in LRU order.
    Now,
    /// Evicted in LRU order, but only if its space is needed, because its members are not full.
    IfNeeded,
    /// Evicted only if the `Now` and `IfNeeded` objects are not enough.
    Last,
    /// The value that the write replaces. Evicted only as a last resort, but then before the
    /// others, which would not be enough.
    Replaced,
    /// Not evictable yet: its memory would not be freed, or it is temporarily pinned.
    Later,
    Never,
}

/// The space that eviction must free.
#[derive(Clone, Debug, Default)]
pub(crate) struct Wanted {
    /// The level of the class in which the space is needed.
    pub(crate) level: u8,
    pub(crate) order: Order,
    /// The space that is needed now.
    pub(crate) now: Shortfall,
    /// The space that the whole write needs. Nothing is evicted for a write that cannot fit.
    pub(crate) in_all: Shortfall,
    /// The space that the whole write needs once readers have released all removed objects.
    pub(crate) at_best: Shortfall,
}

/// The error returned when the evictable objects do not free enough space.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct NotEnough {
    /// A member on which space is still missing.
    pub(crate) on: MemberId,
    /// True if there will be enough once temporarily pinned objects are released.
    pub(crate) soon: bool,
}

/// The evictable objects, least recently used first.
struct Candidates {
    /// Each object has a flag that is true if it may be evicted even if its space is not needed.
    in_turn: Vec<(Arc<Object>, bool)>,
    last: Vec<Arc<Object>>,
    replaced: Option<Arc<Object>>,
    in_all: Shortfall,
    at_best: Shortfall,
}

impl Ring {
    /// Returns the objects to evict to free the `wanted` space. Empty if no eviction is needed.
    ///
    /// # Errors
    ///
    /// [`NotEnough`] if the evictable objects would not free enough.
    pub(super) fn victims(
        &mut self,
        wanted: &Wanted,
        eviction_class: impl Fn(&Arc<Object>) -> EvictionClass,
    ) -> Result<Vec<Arc<Object>>, NotEnough> {
        let mut candidates = self.candidates(wanted, eviction_class);
        if candidates.in_all.is_met() {
            candidates.replaced = None;
        } else if let Some(replaced) = &candidates.replaced {
            candidates.in_all.add(replaced);
        }
        if let Some(on) = candidates.in_all.unmet_on() {
            let soon = candidates.at_best.is_met();
            return Err(NotEnough { on, soon });
        }
        Ok(candidates.choose(wanted))
    }

    fn candidates(
        &mut self,
        wanted: &Wanted,
        eviction_class: impl Fn(&Arc<Object>) -> EvictionClass,
    ) -> Candidates {
        let mut candidates = Candidates {
            in_turn: Vec::new(),
            last: Vec::new(),
            replaced: None,
            in_all: wanted.in_all.clone(),
            at_best: wanted.at_best.clone(),
        };
        let (mut in_turn, mut colder) = (wanted.in_all.clone(), 0);
        self.visit_coldest(Scope::Level(wanted.level), wanted.order, |object| {
            if !in_turn.needs(object) && !candidates.at_best.needs(object) {
                colder += 1;
                if colder <= MAX_COLDER && eviction_class(object) == EvictionClass::Now {
                    candidates.in_turn.push((object.clone(), true));
                }
                return !in_turn.is_met();
            }
            match eviction_class(object) {
                EvictionClass::Never => return true,
                EvictionClass::Later => {}
                EvictionClass::Replaced => candidates.replaced = Some(object.clone()),
                class @ (EvictionClass::Now | EvictionClass::IfNeeded) => {
                    candidates.in_all.add(object);
                    in_turn.add(object);
                    let is_crowded = class == EvictionClass::Now;
                    candidates.in_turn.push((object.clone(), is_crowded));
                }
                EvictionClass::Last => {
                    if candidates.in_all.add(object) {
                        candidates.last.push(object.clone());
                    }
                }
            }
            candidates.at_best.add(object);
            !in_turn.is_met()
        });
        candidates
    }
}

impl Candidates {
    /// Returns enough objects to free the space that is needed now, plus some colder ones.
    fn choose(self, wanted: &Wanted) -> Vec<Arc<Object>> {
        let mut short = wanted.now.clone();
        let mut victims = Vec::from_iter(self.replaced.filter(|it| short.add(it)));
        let (mut passed, mut colder) = (Vec::new(), 0);
        for (object, is_crowded) in self.in_turn {
            if short.add(&object) {
                victims.push(object);
                colder = passed.len();
            } else if is_crowded {
                passed.push(object);
            }
        }
        victims.extend(self.last.into_iter().filter(|it| short.add(it)));
        let bytes: u64 = victims.iter().map(|it| it.stored_size()).sum();
        let mut left = bytes.max(MIN_COLDER_BYTES);
        for object in passed.into_iter().take(colder.min(MAX_COLDER)) {
            if left == 0 {
                break;
            }
            left = left.saturating_sub(object.stored_size());
            victims.push(object);
        }
        victims
    }
}

#[cfg(test)]
mod tests {
    use infinicache_keys::tenant::Prefix;
    use proptest::prelude::*;

    use super::*;
    use crate::metadata::catalog::fixture;

    fn ring(objects: &[Arc<Object>]) -> Ring {
        let mut ring = Ring::default();
        objects.iter().for_each(|object| ring.insert(object));
        ring
    }

    /// Returns an object for each pair of size and number of members.
    fn objects(sizes: &[(u64, usize)]) -> Vec<Arc<Object>> {
        let object = |(number, &(size, width)): (usize, &(u64, usize))| {
            fixture::object(number.to_string(), size, (1, width - 1), None)
        };
        sizes.iter().enumerate().map(object).collect()
    }

    /// Returns a request for these numbers of bytes on members 0, 1 and so on.
    fn need(bytes: &[u64]) -> Wanted {
        let need = Shortfall::new((0..).map(MemberId).zip(bytes.iter().copied()));
        Wanted {
            level: 0,
            order: Order::default(),
            now: need.clone(),
            in_all: need.clone(),
            at_best: need,
        }
    }

    fn names(victims: &[Arc<Object>]) -> Vec<String> {
        let name = |object: &Arc<Object>| String::from_utf8(object.key().to_vec()).unwrap();
        victims.iter().map(name).collect()
    }

    #[test]
    fn least_recently_used_is_evicted_first() {
        let objects = objects(&[(10, 1), (100_000, 1), (10, 1), (100_000, 1)]);
        let mut ring = ring(&objects);
        objects[1].reference_bit().set();
        objects[0].reference_bit().set();
        let evict = |()| {
            let victims = ring.victims(&need(&[1]), |_| EvictionClass::Now).unwrap();
            victims.iter().for_each(|victim| ring.remove(victim));
            names(&victims).concat()
        };
        assert_eq!([(); 4].map(evict), ["2", "3", "1", "0"]);
        assert_eq!((ring.len(), ring.tally(&Prefix::default()).bytes), (0, 0));
        let none = ring.victims(&need(&[1]), |_| EvictionClass::Now);
        let (on, soon) = (MemberId(0), false);
        assert_eq!(none.unwrap_err(), NotEnough { on, soon });
    }

    #[test]
    fn small_cold_values_are_evicted_before_large_ones() {
        let objects = objects(&[(10, 1), (10, 1), (100_000, 1), (10, 1)]);
        let mut ring = ring(&objects);
        let victims = ring.victims(&need(&[100_000]), |_| EvictionClass::Now);
        assert_eq!(names(&victims.unwrap()), ["0", "1", "2"]);
    }

    #[test]
    fn colder_value_on_other_full_members_is_evicted() {
        let objects = objects(&[(10, 1), (100_000, 2), (10, 1)]);
        let mut ring = ring(&objects);
        let mut victims = |class| names(&ring.victims(&need(&[0, 1]), |_| class).unwrap());
        assert_eq!(victims(EvictionClass::Now), ["1", "0"]);
        assert_eq!(victims(EvictionClass::IfNeeded), ["1"]);
    }

    #[test]
    fn nothing_is_evicted_if_one_member_falls_short() {
        let objects = objects(&[(1000, 1), (1000, 2)]);
        let mut ring = ring(&objects);
        let held = |object: &Arc<Object>| match object.key() {
            b"1" => EvictionClass::Later,
            _ => EvictionClass::Now,
        };
        let need = need(&[500, 500]);
        let found = ring.victims(&need, held).unwrap_err();
        let (on, soon) = (MemberId(1), true);
        assert_eq!(found, NotEnough { on, soon });
        let never = |object: &Arc<Object>| match held(object) {
            EvictionClass::Later => EvictionClass::Never,
            other => other,
        };
        let soon = false;
        let found = ring.victims(&need, never).unwrap_err();
        assert_eq!(found, NotEnough { on, soon });
    }

    #[test]
    fn replaced_value_is_evicted_only_as_last_resort() {
        let objects = objects(&[(1000, 1), (1000, 1), (1000, 1)]);
        let mut ring = ring(&objects);
        let eviction_class = |object: &Arc<Object>| match object.key() {
            b"2" => EvictionClass::Replaced,
            _ => EvictionClass::Now,
        };
        let mut victims = |bytes| {
            let victims = ring.victims(&need(&[bytes]), eviction_class).unwrap();
            names(&victims).concat()
        };
        let both = objects[0].footprint(0) + objects[1].footprint(0);
        assert!(!victims(both).contains('2'));
        let wanted = Wanted {
            now: need(&[1]).now,
            ..need(&[both + 1])
        };
        let victims = ring.victims(&wanted, eviction_class).unwrap();
        assert_eq!(names(&victims), ["2"], "one object meets the current need");
    }

    #[test]
    fn objects_with_remote_reads_are_evicted_last() {
        let objects = objects(&[(1000, 1), (1000, 1)]);
        let mut ring = ring(&objects);
        objects[1].reference_bit().set();
        let eviction_class = |object: &Arc<Object>| match object.key() {
            b"0" => EvictionClass::Last,
            _ => EvictionClass::Now,
        };
        let victims = ring.victims(&need(&[1]), eviction_class).unwrap();
        assert_eq!(names(&victims), ["1"]);
        let two = objects[0].footprint(0) + 1;
        assert_eq!(
            ring.victims(&need(&[two]), eviction_class).unwrap().len(),
            2
        );
    }

    fn eviction_class() -> impl Strategy<Value = EvictionClass> {
        prop_oneof![
            4 => Just(EvictionClass::IfNeeded),
            1 => Just(EvictionClass::Last),
            1 => Just(EvictionClass::Later),
            1 => Just(EvictionClass::Never),
        ]
    }

    proptest! {
        #[test]
        fn victims_are_sufficient_and_necessary(
            made in prop::collection::vec((1u64..5000, 1usize..4, any::<bool>(), eviction_class()), 0..20),
            bytes in prop::collection::vec(0u64..12_000, 3),
            more in prop::collection::vec(0u64..6_000, 3),
        ) {
            let sizes: Vec<_> = made.iter().map(|it| (it.0, it.1)).collect();
            let objects = objects(&sizes);
            let mut ring = ring(&objects);
            objects.iter().zip(&made).filter(|(_, it)| it.2).for_each(|(object, _)| object.reference_bit().set());
            let of = |object: &Object| {
                let number: usize = str::from_utf8(object.key()).unwrap().parse().unwrap();
                made[number].3
            };
            let all: Vec<u64> = bytes.iter().zip(&more).map(|(now, more)| now + more).collect();
            let wanted = Wanted { now: need(&bytes).now, ..need(&all) };
            let meets = |short: &Shortfall, objects: &mut dyn Iterator<Item = &Arc<Object>>| {
                let mut short = short.clone();
                objects.for_each(|object| { short.add(object); });
                short.is_met()
            };
            let evictable = |object: &&Arc<Object>| matches!(of(object), EvictionClass::IfNeeded | EvictionClass::Last);
            let evictable_later = |object: &&Arc<Object>| of(object) != EvictionClass::Never;
            match ring.victims(&wanted, |object| of(object)) {
                Ok(victims) => {
                    prop_assert!(meets(&wanted.in_all, &mut objects.iter().filter(evictable)));
                    prop_assert!(victims.iter().all(|victim| evictable(&victim)));
                    prop_assert!(meets(&wanted.now, &mut victims.iter()));
                    let mut short = wanted.now;
                    prop_assert!(victims.iter().all(|victim| short.add(victim)));
                }
                Err(found) => {
                    prop_assert!(!meets(&wanted.in_all, &mut objects.iter().filter(evictable)));
                    let at_best = meets(&wanted.at_best, &mut objects.iter().filter(evictable_later));
                    prop_assert_eq!(found.soon, at_best);
                }
            }
        }
    }
}
