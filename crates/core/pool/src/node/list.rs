//! The append-only list of nodes.
//!
//! All other modules refer to a node by its index. A node that leaves the pool stays in the list,
//! marked as unlisted, so that an index never refers to another node. If its name returns, it gets
//! the same index.

use std::{
    collections::BTreeMap,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering::Relaxed},
    },
    time::Instant,
};

use hyper::Uri;
use infinicache_host::{clock, random, watch};
use infinicache_membership::Epoch;
use infinicache_platform::Site;
use infinicache_wire::{NodeClass, control::NodeState};
use parking_lot::{Mutex, MutexGuard, RwLock};

use super::lifecycle::{Lifecycle, LifecycleTimings};
use crate::{member::Member, settings::NodeAddress, wake::sessions::WakeSessions};

/// The maximum number of distinct node names during one term.
const MAX_NAMES: usize = 4096;

/// A node's name and state.
#[derive(Debug)]
pub(crate) struct NodeEntry {
    pub(crate) name: Arc<str>,
    state: Mutex<NodeEntryState>,
    pub(crate) changed: watch::Sender<()>,
}

#[derive(Debug)]
pub(crate) struct NodeEntryState {
    pub(crate) lifecycle: Lifecycle,
    /// Its wake URL.
    pub(crate) url: Uri,
    /// The class of its next instance.
    pub(crate) class: NodeClass,
    /// True if it is in the pool.
    pub(crate) listed: bool,
    /// True if the platform can start its pod. A connected member is usable regardless.
    pub(crate) ready: bool,
    /// The sessions with which its instances may connect.
    pub(crate) wake_sessions: WakeSessions,
    /// The time of its last wake, or else the time at which it was added.
    pub(crate) last_wake: Instant,
    /// The capacity in bytes that its next instance is configured with, if that is known.
    pub(crate) configured_capacity: Option<u64>,
    /// The capacity that the last instance reported, as an estimate for the next.
    pub(crate) reported_capacity: Option<u64>,
    /// The host and zone of the last instance, as an estimate for the next.
    pub(crate) site: Site,
}

impl NodeEntryState {
    /// Returns its capacity in bytes, given its current `member`. A report wins over the configuration.
    pub(crate) fn capacity(&self, member: Option<&Member>) -> Option<u64> {
        let current = member.map(|member| member.memory.capacity());
        current
            .or(self.reported_capacity)
            .or(self.configured_capacity)
    }

    /// Sets the capacity that its next instance is configured with.
    pub(crate) fn configure_capacity(&mut self, capacity: Option<u64>) {
        // Otherwise a node that was enlarged in its sleep would count as small until something woke it.
        if self
            .configured_capacity
            .is_some_and(|before| Some(before) != capacity)
        {
            self.reported_capacity = None;
        }
        self.configured_capacity = capacity;
    }

    /// Returns whether chunks can be placed on it, possibly after a wake.
    pub(crate) fn is_usable(&self, now: Instant) -> bool {
        let is_active = self.lifecycle.active().is_some();
        self.listed && (self.ready || is_active) && self.lifecycle.is_usable(now)
    }

    /// Returns whether it takes chunks, or is expected to after a wake.
    pub(crate) fn is_viable(&self) -> bool {
        let is_active = self.lifecycle.active().is_some();
        // Assume that a wake will succeed unless the last one failed.
        let can_wake = is_active || !self.lifecycle.is_failing();
        self.listed && (self.ready || is_active) && can_wake
    }

    /// Returns whether it appears in status reports: it is in the pool, or still has a member.
    pub(crate) fn is_reported(&self) -> bool {
        self.listed || self.lifecycle.current().is_some()
    }
}

impl NodeEntry {
    pub(crate) fn state(&self) -> MutexGuard<'_, NodeEntryState> {
        self.state.lock()
    }

    /// Wakes the tasks that wait for this node to change.
    pub(crate) fn notify(&self) {
        self.changed.send_replace(());
    }
}

/// All nodes, by index.
#[derive(Debug)]
pub struct NodeList {
    all: RwLock<Arc<Vec<Arc<NodeEntry>>>>,
    has_classes: AtomicBool,
    timing: LifecycleTimings,
    epoch: Epoch,
}

impl NodeList {
    /// Creates an empty list for the leader with this epoch.
    pub(crate) fn new(timing: LifecycleTimings, epoch: Epoch) -> Self {
        Self {
            all: RwLock::default(),
            has_classes: AtomicBool::new(false),
            timing,
            epoch,
        }
    }

    /// Returns a snapshot of all nodes, including unlisted ones.
    pub(crate) fn all(&self) -> Arc<Vec<Arc<NodeEntry>>> {
        let all = self.all.read();
        all.clone()
    }

    /// Returns the node at `index`. Panics if that is out of range.
    pub(crate) fn at(&self, index: usize) -> Arc<NodeEntry> {
        let all = self.all.read();
        all[index].clone()
    }

    /// Returns the index of a node, whether or not it is listed.
    pub(crate) fn find(&self, name: &str) -> Option<usize> {
        let all = self.all.read();
        all.iter().position(|node| &*node.name == name)
    }

    /// Returns a node's name, class, configured size and current wake URL.
    pub fn address(&self, index: usize) -> NodeAddress {
        let node = self.at(index);
        let state = node.state();
        NodeAddress {
            name: node.name.to_string(),
            class: state.class,
            capacity: state.configured_capacity,
            url: state.url.clone(),
        }
    }

    /// Returns a node's name.
    pub fn name(&self, index: usize) -> Arc<str> {
        self.at(index).name.clone()
    }

    /// Returns the state of each node that is in the pool or still has a member.
    pub fn states(&self) -> Vec<NodeState> {
        let state = |node: &Arc<NodeEntry>| {
            let state = node.state();
            state.is_reported().then(|| state.lifecycle.state())
        };
        self.all().iter().filter_map(state).collect()
    }

    /// Returns the seconds since each node of the pool was last woken, or else added.
    pub fn seconds_since_wake(&self) -> BTreeMap<String, u64> {
        let entry = |node: &Arc<NodeEntry>| {
            let state = node.state();
            let idle = clock::now().saturating_duration_since(state.last_wake);
            state
                .is_reported()
                .then(|| (node.name.to_string(), idle.as_secs()))
        };
        self.all().iter().filter_map(entry).collect()
    }

    /// Returns the indices of the nodes that are no longer in the pool.
    pub fn unlisted(&self) -> Vec<usize> {
        let all = self.all();
        let nodes = all.iter().enumerate();
        let unlisted = nodes.filter(|(_, node)| !node.state().listed);
        unlisted.map(|(index, _)| index).collect()
    }

    /// Wakes the tasks that wait for any node to change.
    pub(crate) fn notify_all(&self) {
        self.all().iter().for_each(|node| node.notify());
    }

    /// Returns the number of nodes per class that take chunks, or are expected to after a wake.
    pub fn viable(&self) -> BTreeMap<NodeClass, usize> {
        self.count(NodeEntryState::is_viable)
    }

    /// Returns whether any node runs, or can start as far as the platform knows.
    pub fn has_ready(&self) -> bool {
        let is_ready = |state: &NodeEntryState| state.listed && state.ready || state.is_viable();
        self.count(is_ready).values().any(|count| *count > 0)
    }

    /// Returns the number of nodes per class that the platform can start. A node whose wakes have only just begun to
    /// fail still counts.
    pub fn startable(&self) -> BTreeMap<NodeClass, usize> {
        let now = clock::now();
        self.count(|state| state.listed && state.ready && !state.lifecycle.keeps_failing(now))
    }

    /// Returns the number of nodes per class in the pool.
    pub fn classes(&self) -> BTreeMap<NodeClass, usize> {
        self.count(|state| state.listed)
    }

    fn count(&self, counts: impl Fn(&NodeEntryState) -> bool) -> BTreeMap<NodeClass, usize> {
        let mut classes = BTreeMap::from([(NodeClass::Memory, 0)]);
        for node in self.all().iter() {
            let state = node.state();
            *classes.entry(state.class).or_default() += usize::from(counts(&state));
        }
        classes
    }

    /// Returns whether the pool has ever had a class other than memory.
    pub fn has_classes(&self) -> bool {
        self.has_classes.load(Relaxed)
    }

    pub(crate) fn record_class(&self, class: NodeClass) {
        self.has_classes.fetch_or(!class.is_memory(), Relaxed);
    }

    /// Returns the number of nodes in the pool.
    pub fn listed(&self) -> usize {
        let all = self.all();
        all.iter().filter(|node| node.state().listed).count()
    }

    /// Appends a new node. Returns `false` if the list is full.
    pub(crate) fn add(&self, address: NodeAddress) -> bool {
        // The seed jitters the node's wake backoff.
        let seed = random::u64().unwrap_or(self.epoch.get());
        let mut all = self.all.write();
        if all.len() >= MAX_NAMES {
            return false;
        }
        self.record_class(address.class);
        let node = NodeEntry {
            name: address.name.into(),
            state: Mutex::new(NodeEntryState {
                lifecycle: Lifecycle::new(self.timing, seed),
                url: address.url,
                class: address.class,
                listed: true,
                ready: true,
                wake_sessions: WakeSessions::default(),
                last_wake: clock::now(),
                configured_capacity: address.capacity,
                reported_capacity: None,
                site: Site::default(),
            }),
            changed: watch::channel(()).0,
        };
        let mut longer = Vec::clone(&all);
        longer.push(Arc::new(node));
        *all = Arc::new(longer);
        true
    }
}
