//! Iterates over objects from the least to the most recently used.
//!
//! A read takes no lock and only updates its object's stamp. The queues therefore hold each object
//! under the stamp it had when it was queued, and an iteration requeues those that were used since.

use std::{
    collections::{BTreeSet, VecDeque},
    ops::Bound::{self, Excluded, Unbounded},
};

use crate::keys::tenant::Prefix;

/// The maximum number of objects that one iteration requeues, which bounds how long it holds the
/// ring lock. Any other used objects are visited last, in their old order.
const MAX_REQUEUED: usize = 50_000;

/// The stamp with which an object was queued, and its slot.
pub(super) type Position = (u64, u32);

/// Objects on nodes, least recently used first.
pub(super) type Queue = BTreeSet<Position>;

/// The set of objects that an iteration visits.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Scope<'a> {
    /// The objects in the classes of one level.
    Level(u8),
    /// The objects of a tenant or policy, or all objects if the prefix is empty.
    Prefix(&'a Prefix),
}

/// The state of an iteration. The ring must stay locked until it is dropped.
pub(super) struct ColdestFirst {
    after: Bound<Position>,
    requeues_left: usize,
    skipped: VecDeque<u32>,
}

/// The ring's next action on a slot.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Step {
    Visit(u32),
    /// The object was used since it was queued.
    Requeue(u32),
}

impl ColdestFirst {
    pub(super) fn new() -> Self {
        Self {
            after: Unbounded,
            requeues_left: MAX_REQUEUED,
            skipped: VecDeque::new(),
        }
    }

    /// Returns the next step through `queues`. `stamp` returns the current stamp of a slot's
    /// object.
    pub(super) fn next(&mut self, queues: &[Queue], stamp: impl Fn(u32) -> u64) -> Option<Step> {
        loop {
            let heads = queues
                .iter()
                .filter_map(|it| it.range((self.after, Unbounded)).next());
            let Some(&(queued, slot)) = heads.min() else {
                return self.skipped.pop_front().map(Step::Visit);
            };
            self.after = Excluded((queued, slot));
            if stamp(slot) <= queued {
                return Some(Step::Visit(slot));
            }
            if self.requeues_left > 0 {
                self.requeues_left -= 1;
                return Some(Step::Requeue(slot));
            }
            self.skipped.push_back(slot);
        }
    }
}

#[cfg(test)]
mod tests {
    use std::iter;

    use super::{Step::*, *};

    #[test]
    fn used_objects_over_the_requeue_limit_come_last() {
        let queues = [Queue::from([(1, 0), (3, 2)]), Queue::from([(2, 1), (4, 3)])];
        let stamps = [9, 2, 8, 4];
        let mut coldest = ColdestFirst {
            requeues_left: 1,
            ..ColdestFirst::new()
        };
        let steps = iter::from_fn(|| coldest.next(&queues, |slot| stamps[slot as usize]));
        assert_eq!(
            Vec::from_iter(steps),
            [Requeue(0), Visit(1), Visit(3), Visit(2)]
        );
    }
}
