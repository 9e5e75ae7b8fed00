//! Iterates over objects in the order in which they are evicted or moved.
//!
//! A read takes no lock and only updates its object's stamp. The queues therefore hold each object
//! under the stamp it had when it was queued, and an iteration requeues those that were used since.

use std::{
    collections::{BTreeSet, VecDeque},
    ops::Bound::{self, Excluded, Included, Unbounded},
};

use infinicache_keys::tenant::Prefix;

use crate::{loss::Loss, object::Object};

/// The maximum number of objects that one iteration requeues, which bounds how long it holds the
/// ring lock. Any other used objects are visited last, in their old order.
const MAX_REQUEUED: usize = 50_000;

/// The stamp with which an object was queued, and its slot.
pub(super) type Position = (u64, u32);

/// The most objects that a search for those to move visits, which bounds how long it holds the ring lock. With 128
/// nodes, about 6,000 of as many pages are on any one.
const MAX_VISITED_TO_MOVE: usize = 65_536;

/// One of the queues. They spare eviction a walk past the objects that it cannot take.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Queue {
    Copies,
    Values,
    Kept,
    /// Small values are apart, because millions of them can stay in memory while demotion looks for other objects.
    SmallValues,
    SmallKept,
}

/// The number of variants of [`Queue`].
const QUEUES: usize = 5;

/// Objects on nodes, lowest stamp first in each [`Queue`].
#[derive(Debug, Default)]
pub(super) struct Queues([BTreeSet<Position>; QUEUES]);

/// The set of objects that an iteration visits.
#[derive(Clone, Copy, Debug)]
pub enum Scope<'a> {
    /// The objects in the classes of one level.
    Level(u8),
    /// The objects of a tenant or policy, or all objects if the prefix is empty.
    Prefix(&'a Prefix),
}

/// The order of an iteration.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Order {
    /// All objects by their stamps, or all but the small values.
    Move { with_small_values: bool },
    /// The evictable objects by their stamps, except that recently used values come last. At most
    /// this many of those are visited.
    Evict { max_recent: usize },
    /// The evictable objects whose stamps are `before` this one. At most `max_values` of them are values, which may have
    /// no other copy.
    Colder { before: u64, max_values: usize },
}

impl Default for Order {
    fn default() -> Self {
        Self::Evict {
            max_recent: usize::MAX,
        }
    }
}

/// What an iteration needs to know about the object in a slot.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct LastUse {
    pub(super) stamp: u64,
    pub(super) is_recent: bool,
}

/// The state of an iteration. The ring must stay locked until it is dropped.
pub(super) struct ColdestFirst {
    order: Order,
    /// The position in each kind of queue.
    after: [Bound<Position>; QUEUES],
    requeues_left: usize,
    visited: usize,
    skipped: VecDeque<u32>,
}

/// The ring's next action on a slot.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Step {
    Visit(u32),
    /// The object was used since it was queued.
    Requeue(u32),
}

impl Queue {
    /// Returns the queue of `object`, which has the rank `loss`.
    pub(super) fn of(loss: Loss, object: &Object) -> Self {
        match (loss, loss.is_small_value(object.value_size())) {
            (Loss::Refetchable, _) => Self::Copies,
            (Loss::BackedUp | Loss::OnlyCopy, false) => Self::Values,
            (Loss::BackedUp | Loss::OnlyCopy, true) => Self::SmallValues,
            (Loss::Pinned | Loss::NeverEvicted | Loss::Unflushed, false) => Self::Kept,
            (Loss::Pinned | Loss::NeverEvicted | Loss::Unflushed, true) => Self::SmallKept,
        }
    }
}

impl Queues {
    pub(super) fn of(&self, queue: Queue) -> &BTreeSet<Position> {
        &self.0[queue as usize]
    }

    pub(super) fn of_mut(&mut self, queue: Queue) -> &mut BTreeSet<Position> {
        &mut self.0[queue as usize]
    }
}

impl ColdestFirst {
    /// Starts an iteration over the objects whose stamps are at least `first`.
    pub(super) fn new(order: Order, first: u64) -> Self {
        Self {
            order,
            after: [Included((first, 0)); QUEUES],
            requeues_left: MAX_REQUEUED,
            visited: 0,
            skipped: VecDeque::new(),
        }
    }

    /// Returns the next step through `queues`.
    pub(super) fn next(
        &mut self,
        queues: &[Queues],
        last_use: impl Fn(u32) -> LastUse,
    ) -> Option<Step> {
        loop {
            let head = |queue: Queue| {
                let rest = (self.after[queue as usize], Unbounded);
                let heads = queues
                    .iter()
                    .filter_map(|it| it.of(queue).range(rest).next());
                heads.min().map(|it| (*it, queue as usize))
            };
            let with_small_values = !matches!(
                self.order,
                Order::Move {
                    with_small_values: false
                }
            );
            let head_of_both = |large, small| {
                let small = with_small_values.then(|| head(small)).flatten();
                head(large).into_iter().chain(small).min()
            };
            let mut refetchable = head(Queue::Copies);
            let mut value = head_of_both(Queue::Values, Queue::SmallValues);
            let mut kept = None;
            match &mut self.order {
                Order::Move { .. } if self.visited == MAX_VISITED_TO_MOVE => return None,
                Order::Move { .. } => kept = head_of_both(Queue::Kept, Queue::SmallKept),
                Order::Colder { before, max_values } => {
                    let is_colder = |((queued, _), _): &(Position, usize)| queued < before;
                    refetchable = refetchable.filter(is_colder);
                    value = value.filter(|value| is_colder(value) && *max_values > 0);
                    if value.is_some() && refetchable.is_none_or(|copy| Some(copy) > value) {
                        *max_values -= 1;
                    }
                }
                Order::Evict { max_recent } => {
                    // A value that was used since it was queued may hide older ones.
                    let is_recent = value.is_some_and(|((queued, slot), _)| {
                        let used = last_use(slot);
                        used.is_recent && used.stamp <= queued
                    });
                    if is_recent && (refetchable.is_some() || *max_recent == 0) {
                        value = None;
                    } else if is_recent {
                        *max_recent -= 1;
                    }
                }
            }
            let heads = [refetchable, value, kept].into_iter().flatten();
            let Some(((queued, slot), queue)) = heads.min() else {
                return self.skipped.pop_front().map(Step::Visit);
            };
            self.after[queue] = Excluded((queued, slot));
            if last_use(slot).stamp <= queued {
                self.visited += 1;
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

    fn queues(positions: &[(Queue, Position)]) -> Queues {
        let mut queues = Queues::default();
        for (queue, position) in positions {
            queues.of_mut(*queue).insert(*position);
        }
        queues
    }

    #[test]
    fn used_objects_over_the_requeue_limit_come_last() {
        let values = |positions: [Position; 2]| queues(&positions.map(|it| (Queue::Values, it)));
        let queues = [values([(1, 0), (3, 2)]), values([(2, 1), (4, 3)])];
        let last_use = |slot| LastUse {
            stamp: [9, 2, 8, 4][slot as usize],
            is_recent: false,
        };
        let mut coldest = ColdestFirst {
            requeues_left: 1,
            ..ColdestFirst::new(Order::default(), 0)
        };
        let steps = iter::from_fn(|| coldest.next(&queues, last_use));
        assert_eq!(
            Vec::from_iter(steps),
            [Requeue(0), Visit(1), Visit(3), Visit(2)]
        );
    }

    #[test]
    fn recent_values_are_evicted_last_and_kept_ones_only_move() {
        use Queue::{Copies, Kept, SmallKept, SmallValues, Values};
        let kinds = [Kept, Copies, Values, SmallValues, Copies, Values, SmallKept];
        let positions = (0..).zip(kinds).map(|(at, it)| (it, (u64::from(at), at)));
        let queues = [queues(&Vec::from_iter(positions))];
        let last_use = |slot| LastUse {
            stamp: u64::from(slot),
            is_recent: slot >= 3,
        };
        let steps = |order| {
            let mut coldest = ColdestFirst::new(order, 0);
            Vec::from_iter(iter::from_fn(|| coldest.next(&queues, last_use)))
        };
        let moved = |with_small_values| steps(Order::Move { with_small_values });
        assert_eq!(moved(true), [0, 1, 2, 3, 4, 5, 6].map(Visit));
        assert_eq!(moved(false), [0, 1, 2, 4, 5].map(Visit));
        assert_eq!(steps(Order::default()), [1, 2, 4, 3, 5].map(Visit));
        let limited = steps(Order::Evict { max_recent: 1 });
        assert_eq!(limited, [1, 2, 4, 3].map(Visit));
        let colder = |before, max_values| steps(Order::Colder { before, max_values });
        assert_eq!(colder(4, 9), [1, 2, 3].map(Visit));
        assert_eq!(colder(9, 1), [1, 2, 4].map(Visit));
    }
}
