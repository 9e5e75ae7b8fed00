//! What the platform showed last. Until something else is said, that holds.

use std::{
    collections::{BTreeMap, BTreeSet},
    time::{Duration, Instant},
};

use infinicache_host::{clock, watch};
use infinicache_platform::{Observation, ObservedPod};
use parking_lot::{Mutex, MutexGuard};

use crate::member::Member;

/// The pods and names of the platform, as far as they were observed.
#[derive(Debug)]
pub struct ObservedPlatform {
    /// Of the names that were configured: they are in the pool whatever the platform says.
    fixed: BTreeSet<String>,
    state: Mutex<ObservedState>,
}

#[derive(Debug, Default)]
struct ObservedState {
    pods: BTreeMap<String, ObservedPod>,
    observed: watch::Sender<Observed>,
    /// Whether the names are those of the previous leader, as the platform has not listed any yet.
    is_inherited: bool,
    /// Since when there have been no names, as far as is known.
    empty_since: Option<Instant>,
    max_nodes: usize,
}

/// How much of the platform has been observed.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub enum Observed {
    #[default]
    Nothing,
    /// All names in the pool.
    Services,
    /// And all pods behind them.
    Pods,
}

impl ObservedPlatform {
    /// Nothing was observed yet beside the names that are configured.
    pub(crate) fn new(configured: impl IntoIterator<Item = String>) -> Self {
        Self {
            fixed: configured.into_iter().collect(),
            state: Mutex::default(),
        }
    }

    /// The names that were configured.
    pub(crate) fn fixed(&self) -> &BTreeSet<String> {
        &self.fixed
    }

    /// This was observed, and by that there are so many names in the pool.
    pub(crate) fn set(&self, seen: Observation, listed: usize) {
        let mut state = self.state();
        let limits = seen.services.values().filter_map(|it| it.max_nodes);
        state.max_nodes = limits.max().unwrap_or(0);
        state.pods = seen.pods;
        state.is_inherited = false;
        let observed = if seen.all_pods {
            Observed::Pods
        } else {
            Observed::Services
        };
        state.observed.send_replace(observed);
        state.empty_since = match listed {
            0 => state.empty_since.or(Some(clock::now())),
            _ => None,
        };
    }

    /// Returns how many memory nodes an operator may create in all, or 0 if there is no operator.
    pub fn max_nodes(&self) -> usize {
        self.state().max_nodes
    }

    /// Records that the names come from the previous leader.
    pub(crate) fn inherit(&self) {
        self.state().is_inherited = true;
    }

    /// Returns whether the names come from the previous leader, and may be out of date.
    pub fn is_inherited(&self) -> bool {
        self.state().is_inherited
    }

    /// For how long there have been no names in the pool, as the platform tells.
    pub fn empty_for(&self) -> Duration {
        let since = self.state().empty_since;
        since.map_or(Duration::ZERO, |since| clock::now() - since)
    }

    /// Waits until so much of the platform has been observed.
    pub async fn until_observed(&self, much: Observed) {
        let mut observed = self.state().observed.subscribe();
        // It lives as long as the nodes do.
        let _ = observed.wait_for(|observed| *observed >= much).await;
    }

    /// The pod that a member runs in, if it is known.
    pub(crate) fn pod(&self, member: &Member) -> Option<ObservedPod> {
        self.state().pods.get(&member.pod).cloned()
    }

    /// Whether the platform, which knows of the pods, knows of a member's no more.
    pub(crate) fn is_pod_gone(&self, member: &Member) -> bool {
        let state = self.state();
        let is_observed = state.observed.borrow() == Observed::Pods;
        is_observed && !member.pod.is_empty() && !state.pods.contains_key(&member.pod)
    }

    fn state(&self) -> MutexGuard<'_, ObservedState> {
        // Replaced as a whole.
        self.state.lock()
    }
}
