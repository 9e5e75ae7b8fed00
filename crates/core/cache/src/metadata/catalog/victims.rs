//! Which objects are to be evicted.
//!
//! The least recently used go first, whatever their size. How many go is decided for a whole write at
//! once: if what may go cannot make enough room on every one of its members, nothing does.
//!
//! A small value is on few members, so a write seldom lacks room exactly there, and it would outlive large
//! values that were used later. Therefore some colder values on other full members go with the victims.

use std::sync::Arc;

use infinicache_wire::MemberId;

use super::{
    object::Object,
    ring::{Ring, Scope},
    shortfall::Shortfall,
};

/// The most colder values that go with the victims of one write.
const MOST_COLDER: usize = 256;

/// They go until they have as many bytes as the victims, or this many.
const LEAST_COLDER_BYTES: u64 = 64 << 10;

/// Whether an object may be evicted.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum EvictionClass {
    /// In its turn.
    Now,
    /// In its turn, but only for room that is lacking: its members are not full.
    IfNeeded,
    /// If none of those that may go in their turn will do.
    Last,
    /// If there is no other way, but then before the others, which would not help.
    Replaced,
    /// Not at this moment: its memory would not be freed, or something else keeps it for a while.
    Later,
    Never,
}

/// The room that is to be made.
#[derive(Clone, Debug, Default)]
pub(crate) struct Wanted {
    /// That of the class in which it is.
    pub(crate) level: u8,
    /// What is lacking at this moment.
    pub(crate) now: Shortfall,
    /// What will be lacking in the end: nothing is evicted for something that cannot fit.
    pub(crate) in_all: Shortfall,
    /// The same, if all that readers hold of removed objects comes back.
    pub(crate) at_best: Shortfall,
}

/// What may be evicted does not make enough room.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct NotEnough {
    /// On a member where it does not.
    pub(crate) on: MemberId,
    /// There would be enough if what is held for a while went too.
    pub(crate) soon: bool,
}

/// What may be evicted, least recently used first.
struct Candidates {
    /// Each with whether it may go although its room is not needed.
    in_turn: Vec<(Arc<Object>, bool)>,
    last: Vec<Arc<Object>>,
    replaced: Option<Arc<Object>>,
    in_all: Shortfall,
    at_best: Shortfall,
}

impl Ring {
    /// The victims that have to go so that enough is freed; none if none have to.
    ///
    /// # Errors
    ///
    /// [`NotEnough`]; nothing has changed then.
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
        self.visit_coldest(Scope::Level(wanted.level), |object| {
            if !in_turn.needs(object) && !candidates.at_best.needs(object) {
                colder += 1;
                if colder <= MOST_COLDER && eviction_class(object) == EvictionClass::Now {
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
    /// Returns as many as free what is lacking now, and some of those that are colder.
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
        let bytes: u64 = victims.iter().map(|it| it.size()).sum();
        let mut left = bytes.max(LEAST_COLDER_BYTES);
        for object in passed.into_iter().take(colder.min(MOST_COLDER)) {
            if left == 0 {
                break;
            }
            left = left.saturating_sub(object.size());
            victims.push(object);
        }
        victims
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;
    use crate::{keys::tenant::Prefix, metadata::catalog::fixture};

    fn ring(objects: &[Arc<Object>]) -> Ring {
        let mut ring = Ring::default();
        objects.iter().for_each(|object| ring.insert(object));
        ring
    }

    /// Objects of these sizes, a byte each if not said otherwise, on as many members as told.
    fn objects(sizes: &[(u64, usize)]) -> Vec<Arc<Object>> {
        let object = |(number, &(size, width)): (usize, &(u64, usize))| {
            fixture::object(&number.to_string(), size, (1, width - 1), None)
        };
        sizes.iter().enumerate().map(object).collect()
    }

    /// So much is lacking on members 0, 1 and so on.
    fn lacking(bytes: &[u64]) -> Wanted {
        let lacking = Shortfall::new((0..).map(MemberId).zip(bytes.iter().copied()));
        Wanted {
            level: 0,
            now: lacking.clone(),
            in_all: lacking.clone(),
            at_best: lacking,
        }
    }

    fn names(victims: &[Arc<Object>]) -> Vec<String> {
        let name = |object: &Arc<Object>| String::from_utf8(object.key().to_vec()).unwrap();
        victims.iter().map(name).collect()
    }

    #[test]
    fn the_least_recently_used_goes_first() {
        let objects = objects(&[(10, 1), (100_000, 1), (10, 1), (100_000, 1)]);
        let mut ring = ring(&objects);
        objects[1].reference_bit().set();
        objects[0].reference_bit().set();
        let evict = |()| {
            let victims = ring
                .victims(&lacking(&[1]), |_| EvictionClass::Now)
                .unwrap();
            victims.iter().for_each(|victim| ring.remove(victim));
            names(&victims).concat()
        };
        assert_eq!([(); 4].map(evict), ["2", "3", "1", "0"]);
        assert_eq!((ring.len(), ring.tally(&Prefix::default()).bytes), (0, 0));
        let none = ring.victims(&lacking(&[1]), |_| EvictionClass::Now);
        let (on, soon) = (MemberId(0), false);
        assert_eq!(none.unwrap_err(), NotEnough { on, soon });
    }

    #[test]
    fn small_values_go_before_a_large_one_that_was_used_later() {
        let objects = objects(&[(10, 1), (10, 1), (100_000, 1), (10, 1)]);
        let mut ring = ring(&objects);
        let victims = ring.victims(&lacking(&[100_000]), |_| EvictionClass::Now);
        assert_eq!(names(&victims.unwrap()), ["0", "1", "2"]);
    }

    #[test]
    fn a_colder_value_on_other_members_goes_too_if_they_are_full() {
        let objects = objects(&[(10, 1), (100_000, 2), (10, 1)]);
        let mut ring = ring(&objects);
        let mut victims = |class| names(&ring.victims(&lacking(&[0, 1]), |_| class).unwrap());
        assert_eq!(victims(EvictionClass::Now), ["1", "0"]);
        assert_eq!(victims(EvictionClass::IfNeeded), ["1"]);
    }

    #[test]
    fn nothing_goes_if_one_member_lacks_more_than_may_go() {
        let objects = objects(&[(1000, 1), (1000, 2)]);
        let mut ring = ring(&objects);
        let held = |object: &Arc<Object>| match object.key() {
            b"1" => EvictionClass::Later,
            _ => EvictionClass::Now,
        };
        let lacking = lacking(&[500, 500]);
        let found = ring.victims(&lacking, held).unwrap_err();
        let (on, soon) = (MemberId(1), true);
        assert_eq!(found, NotEnough { on, soon });
        let never = |object: &Arc<Object>| match held(object) {
            EvictionClass::Later => EvictionClass::Never,
            other => other,
        };
        let soon = false;
        let found = ring.victims(&lacking, never).unwrap_err();
        assert_eq!(found, NotEnough { on, soon });
    }

    #[test]
    fn what_is_replaced_goes_only_if_it_must_and_then_first() {
        let objects = objects(&[(1000, 1), (1000, 1), (1000, 1)]);
        let mut ring = ring(&objects);
        let eviction_class = |object: &Arc<Object>| match object.key() {
            b"2" => EvictionClass::Replaced,
            _ => EvictionClass::Now,
        };
        let mut victims = |bytes| {
            let victims = ring.victims(&lacking(&[bytes]), eviction_class).unwrap();
            names(&victims).concat()
        };
        let both = objects[0].footprint(0) + objects[1].footprint(0);
        assert!(!victims(both).contains('2'));
        let wanted = Wanted {
            now: lacking(&[1]).now,
            ..lacking(&[both + 1])
        };
        let victims = ring.victims(&wanted, eviction_class).unwrap();
        assert_eq!(names(&victims), ["2"], "for now it is enough");
    }

    #[test]
    fn what_remote_reads_hold_goes_last() {
        let objects = objects(&[(1000, 1), (1000, 1)]);
        let mut ring = ring(&objects);
        objects[1].reference_bit().set();
        let eviction_class = |object: &Arc<Object>| match object.key() {
            b"0" => EvictionClass::Last,
            _ => EvictionClass::Now,
        };
        let victims = ring.victims(&lacking(&[1]), eviction_class).unwrap();
        assert_eq!(names(&victims), ["1"]);
        let two = objects[0].footprint(0) + 1;
        assert_eq!(
            ring.victims(&lacking(&[two]), eviction_class)
                .unwrap()
                .len(),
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
        fn victims_are_enough_and_each_was_needed_in_its_turn(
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
            let wanted = Wanted { now: lacking(&bytes).now, ..lacking(&all) };
            let meets = |short: &Shortfall, objects: &mut dyn Iterator<Item = &Arc<Object>>| {
                let mut short = short.clone();
                objects.for_each(|object| { short.add(object); });
                short.is_met()
            };
            let going = |object: &&Arc<Object>| matches!(of(object), EvictionClass::IfNeeded | EvictionClass::Last);
            let in_the_end = |object: &&Arc<Object>| of(object) != EvictionClass::Never;
            match ring.victims(&wanted, |object| of(object)) {
                Ok(victims) => {
                    prop_assert!(meets(&wanted.in_all, &mut objects.iter().filter(going)));
                    prop_assert!(victims.iter().all(|victim| going(&victim)));
                    prop_assert!(meets(&wanted.now, &mut victims.iter()));
                    let mut short = wanted.now;
                    prop_assert!(victims.iter().all(|victim| short.add(victim)));
                }
                Err(found) => {
                    prop_assert!(!meets(&wanted.in_all, &mut objects.iter().filter(going)));
                    let at_best = meets(&wanted.at_best, &mut objects.iter().filter(in_the_end));
                    prop_assert_eq!(found.soon, at_best);
                }
            }
        }
    }
}
