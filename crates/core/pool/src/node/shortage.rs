//! Shortage: for how long there have been too few nodes.
//!
//! A node that fails its wakes counts as one that will never be again, until it
//! is: between two attempts it may seem usable for a moment, which says nothing.

use std::{
    collections::BTreeMap,
    time::{Duration, Instant},
};

use infinicache_host::clock;
use infinicache_wire::NodeClass;
use parking_lot::{Mutex, MutexGuard};

/// Whether a class has too few nodes, and for how long.
#[derive(Debug, Default)]
pub struct Shortage(Mutex<BTreeMap<NodeClass, NodeShortage>>);

impl Shortage {
    /// Each class may have so many nodes from now on.
    pub(crate) fn admit(&self, classes: BTreeMap<NodeClass, usize>) {
        let (mut state, now) = (self.state(), clock::now());
        for (class, nodes) in classes {
            state
                .entry(class)
                .or_insert_with(|| NodeShortage::new(nodes, now))
                .admit(nodes, now);
        }
    }

    /// There are so many that take chunks, or may come to.
    pub fn observe(&self, viable: &BTreeMap<NodeClass, usize>) {
        for (class, shortage) in self.state().iter_mut() {
            shortage.observe(viable.get(class).copied().unwrap_or(0), clock::now());
        }
    }

    /// For how long a class has had fewer than `wanted` such nodes.
    pub fn fewer_for(&self, class: NodeClass, wanted: usize) -> Duration {
        self.state()
            .get(&class)
            .map_or(Duration::MAX, |it| it.fewer_for(wanted, clock::now()))
    }

    fn state(&self) -> MutexGuard<'_, BTreeMap<NodeClass, NodeShortage>> {
        self.0.lock()
    }
}

/// When there last were how many nodes.
#[derive(Debug)]
struct NodeShortage {
    /// By number of nodes.
    last: Vec<Instant>,
}

impl NodeShortage {
    /// A pool that may have `nodes` nodes.
    fn new(nodes: usize, now: Instant) -> Self {
        let last = vec![now; nodes + 1];
        Self { last }
    }

    /// The pool may have `nodes` nodes from now on.
    ///
    /// If they become fewer, that is only time without enough: names that are gone may come back.
    fn admit(&mut self, nodes: usize, now: Instant) {
        let length = self.last.len().max(nodes + 1);
        self.last.resize(length, now);
    }

    /// There are so many.
    fn observe(&mut self, nodes: usize, now: Instant) {
        let nodes = nodes.min(self.last.len() - 1);
        self.last[..=nodes].fill(now);
    }

    /// For how long there have been fewer than `wanted`.
    fn fewer_for(&self, wanted: usize, now: Instant) -> Duration {
        let last = self.last.get(wanted);
        last.map_or(Duration::MAX, |last| now.saturating_duration_since(*last))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_time_without_enough_nodes_counts_from_the_last_moment_with_enough() {
        let start = Instant::now();
        let at = |seconds| start + Duration::from_secs(seconds);
        let mut shortage = NodeShortage::new(6, start);
        shortage.observe(6, at(10));
        shortage.observe(5, at(20));
        shortage.observe(4, at(30));
        assert_eq!(shortage.fewer_for(6, at(40)), Duration::from_secs(30));
        assert_eq!(shortage.fewer_for(5, at(40)), Duration::from_secs(20));
        assert_eq!(shortage.fewer_for(4, at(40)), Duration::from_secs(10));
        shortage.observe(6, at(50));
        assert_eq!(shortage.fewer_for(6, at(50)), Duration::ZERO);
        assert_eq!(shortage.fewer_for(7, at(50)), Duration::MAX);
        shortage.admit(7, at(60));
        shortage.admit(3, at(70));
        assert_eq!(shortage.fewer_for(7, at(70)), Duration::from_secs(10));
        assert_eq!(shortage.fewer_for(8, at(70)), Duration::MAX);
    }
}
