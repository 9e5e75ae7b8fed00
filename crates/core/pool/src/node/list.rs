//! The list of nodes: it grows, and a name keeps its place in it.
//!
//! All other modules refer to a node by its index. One that is not in the pool any
//! more stays in the list, unlisted, so that no index ever means another node;
//! if its name comes back it is the same again.

use std::{
    collections::BTreeMap,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering::Relaxed},
    },
    time::Instant,
};

use hyper::Uri;
use infinicache_host::{random, watch};
use infinicache_membership::Epoch;
use infinicache_platform::Site;
use infinicache_wire::{NodeClass, control::NodeState};
use parking_lot::{Mutex, MutexGuard, RwLock};

use super::lifecycle::{Lifecycle, LifecycleTimings};
use crate::{settings::NodeAddress, wake::sessions::WakeSessions};

/// Most names that there may have been in the life of a proxy.
const MOST_NAMES: usize = 4096;

/// A name in the pool, and what is behind it.
#[derive(Debug)]
pub(crate) struct NodeEntry {
    pub(crate) name: Arc<str>,
    state: Mutex<NodeEntryState>,
    pub(crate) changed: watch::Sender<()>,
}

#[derive(Debug)]
pub(crate) struct NodeEntryState {
    pub(crate) lifecycle: Lifecycle,
    /// Where to POST its wakes.
    pub(crate) url: Uri,
    /// That of its next instance.
    pub(crate) class: NodeClass,
    /// Whether it is in the pool.
    pub(crate) listed: bool,
    /// Whether its platform can serve it, as far as it says. What is linked needs no platform.
    pub(crate) ready: bool,
    /// With what its processes may come.
    pub(crate) wake_sessions: WakeSessions,
    /// What the last instance could hold: the best guess for the next.
    pub(crate) capacity: u64,
    /// Where the last instance ran: the best guess for the next.
    pub(crate) site: Site,
}

impl NodeEntryState {
    /// Whether chunks can be placed on it, perhaps after a wake.
    pub(crate) fn is_usable(&self, now: Instant) -> bool {
        let is_there = self.lifecycle.active().is_some();
        self.listed && (self.ready || is_there) && self.lifecycle.is_usable(now)
    }

    /// Whether it takes chunks, or may come to.
    pub(crate) fn is_viable(&self) -> bool {
        let is_there = self.lifecycle.active().is_some();
        // Nothing says that its wakes are in vain.
        let may_come = is_there || !self.lifecycle.is_failing();
        self.listed && (self.ready || is_there) && may_come
    }

    /// Whether there is anything to tell of it.
    pub(crate) fn is_shown(&self) -> bool {
        self.listed || self.lifecycle.current().is_some()
    }
}

impl NodeEntry {
    pub(crate) fn state(&self) -> MutexGuard<'_, NodeEntryState> {
        self.state.lock()
    }

    pub(crate) fn tell(&self) {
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
    /// None yet, for the run of `epoch`.
    pub(crate) fn new(timing: LifecycleTimings, epoch: Epoch) -> Self {
        Self {
            all: RwLock::default(),
            has_classes: AtomicBool::new(false),
            timing,
            epoch,
        }
    }

    /// All nodes as of now, unlisted ones too.
    pub(crate) fn all(&self) -> Arc<Vec<Arc<NodeEntry>>> {
        let all = self.all.read();
        all.clone()
    }

    /// The node at an index that was given out before.
    pub(crate) fn at(&self, index: usize) -> Arc<NodeEntry> {
        let all = self.all.read();
        all[index].clone()
    }

    /// The index of a name, whether it is listed or not.
    pub(crate) fn find(&self, name: &str) -> Option<usize> {
        let all = self.all.read();
        all.iter().position(|node| &*node.name == name)
    }

    /// The name of a node, and where it is woken now.
    pub fn address(&self, index: usize) -> NodeAddress {
        let node = self.at(index);
        let state = node.state();
        NodeAddress {
            name: node.name.to_string(),
            class: state.class,
            url: state.url.clone(),
        }
    }

    /// The name of a node.
    pub fn name(&self, index: usize) -> Arc<str> {
        self.at(index).name.clone()
    }

    /// The state of each node that there is anything to tell of.
    pub fn states(&self) -> Vec<NodeState> {
        let state = |node: &Arc<NodeEntry>| {
            let state = node.state();
            state.is_shown().then(|| state.lifecycle.state())
        };
        self.all().iter().filter_map(state).collect()
    }

    /// The nodes that are not in the pool any more.
    pub fn unlisted(&self) -> Vec<usize> {
        let all = self.all();
        let nodes = all.iter().enumerate();
        let unlisted = nodes.filter(|(_, node)| !node.state().listed);
        unlisted.map(|(index, _)| index).collect()
    }

    /// Who waits for any node looks again.
    pub(crate) fn tell_all(&self) {
        self.all().iter().for_each(|node| node.tell());
    }

    /// How many nodes of each class take chunks, or may come to.
    pub fn viable(&self) -> BTreeMap<NodeClass, usize> {
        self.count(NodeEntryState::is_viable)
    }

    /// How many nodes of each class are in the pool.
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

    /// Whether there ever was another class than memory.
    pub fn has_classes(&self) -> bool {
        self.has_classes.load(Relaxed)
    }

    pub(crate) fn note_class(&self, class: NodeClass) {
        self.has_classes.fetch_or(!class.is_memory(), Relaxed);
    }

    /// How many nodes are in the pool.
    pub fn listed(&self) -> usize {
        let all = self.all();
        all.iter().filter(|node| node.state().listed).count()
    }

    /// Appends a node that has not been there before; `false` if there have been too many.
    pub(crate) fn add(&self, address: NodeAddress) -> bool {
        // It spreads the attempts of nodes.
        let seed = random::u64().unwrap_or(self.epoch.get());
        let mut all = self.all.write();
        if all.len() >= MOST_NAMES {
            return false;
        }
        self.note_class(address.class);
        let node = NodeEntry {
            name: address.name.into(),
            state: Mutex::new(NodeEntryState {
                lifecycle: Lifecycle::new(self.timing, seed),
                url: address.url,
                class: address.class,
                listed: true,
                ready: true,
                wake_sessions: WakeSessions::default(),
                capacity: 0,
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
