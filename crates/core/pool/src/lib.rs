//! The leader's pool of nodes: wakes them, tracks which are members, and holds the leader lease.
//!
//! [`Nodes`] is the entry point. Each node has a pure lifecycle state machine that decides what to
//! do, and the other components carry out its actions. Each component has its own state, and holds
//! only the components that it needs. The rules for views and leases are in
//! [`infinicache_membership`].
//!
//! This crate knows nothing about keys, values or client protocols.
//!
//! In reading order:
//!
//! - `settings`, `nodes` and `parts`: the configuration, the public handle and its construction;
//! - `node`: the list of nodes, their lifecycles, and which of them can take chunks;
//! - `wake`: the HTTP request that starts a node or keeps it running;
//! - `listener` and `admit`: the handshake, and which instances may join;
//! - `member` and `members`: the instances that have joined, with their links and memory;
//! - `membership`: replicating the membership view;
//! - `leadership`: the pre-vote, the prepare phase, the lease, the witness and stepping down;
//! - `health`: pings, failure detection and draining;
//! - `platform`: applying the nodes and pods that Kubernetes reports;
//! - `events`: notifying the cache of changes to members;
//! - `routes`: direct access to members for smart clients;
//! - `clock` and `metrics`: the pool's wall clock and its metrics.
#![forbid(unsafe_code)]

mod admit;
mod clock;
mod events;
#[cfg(any(test, feature = "testing"))]
pub mod fixture;
mod health;
mod leadership;
mod listener;
mod member;
mod members;
mod membership;
mod metrics;
mod node;
mod parts;
mod platform;
mod routes;
mod settings;
#[cfg(test)]
mod tests;
mod wake;

use std::sync::Arc;

use infinicache_engine::LatencyTracker;
use prometheus_client::registry::Registry;

use self::{admit::Admission, events::PoolEvents, parts::Records, routes::Routes};
pub use self::{
    events::PoolEvent,
    members::Members,
    membership::{Membership, voters},
    routes::ROUTE_LIFETIME,
    settings::{NodeAddress, Settings},
};
pub use crate::{
    clock::PoolClock,
    leadership::{
        pre_vote::{PreVote, pre_vote},
        step_down::StepDown,
    },
    listener::open as accept_nodes,
    member::{Member, memory::planned_bytes},
    node::{availability::Usable, lifecycle::LifecycleTimings, ticks::HELD_UP},
    platform::observed_state::Observed,
};
use crate::{
    health::{departures::Departures, suspicion::Suspicion},
    leadership::{
        leader_record::LeaderRecord, lease::AnswerLease, prepare_phase::PreparePhase,
        resignation::Resignation, step_down::Termination,
    },
    node::{
        actions::Actions, availability::Availability, list::NodeList, shortage::Shortage,
        ticks::Ticker,
    },
    platform::{observe::PlatformObserver, observed_state::ObservedPlatform},
    wake::attempt::Wakes,
};

/// A handle to the pool and its components. Clones share the same pool.
#[derive(Clone, Debug)]
pub struct Nodes(Arc<PoolParts>);

#[derive(Debug)]
struct PoolParts {
    shared: Records,
    actions: Arc<Actions>,
    observer: Arc<PlatformObserver>,
    admission: Arc<Admission>,
    ticker: Ticker,
    availability: Availability,
    routes: Routes,
    termination: Arc<Termination>,
    resignation: Resignation,
}

impl Nodes {
    /// Creates a pool of the nodes at `addresses`, which are assumed to be asleep.
    pub fn new(settings: Settings, addresses: Vec<NodeAddress>) -> Self {
        let shared = Records::new(settings, addresses, Arc::default(), Arc::default());
        let actions = shared.actions();
        let observer = shared.observer(&actions);
        let termination = Arc::<Termination>::default();
        let leader_record = shared.leader_record(&termination);
        Self(Arc::new(PoolParts {
            admission: shared.admission(&actions, &observer),
            ticker: shared.ticker(&actions, &termination),
            availability: shared.availability(&actions),
            routes: shared.routes(),
            resignation: shared.resignation(&actions, leader_record),
            shared,
            actions,
            observer,
            termination,
        }))
    }

    /// Runs the pool's periodic work until the leader must step down.
    // RENAME live run
    pub async fn live(self) {
        self.0.ticker.run().await;
    }

    /// Adds the pool's metrics to `registry`.
    pub fn register_metrics(&self, registry: &mut Registry) {
        self.0.shared.metrics.register(registry);
    }

    /// Updates the pool's gauges. Call it before encoding the registry.
    pub fn refresh_metrics(&self) {
        self.0.shared.metrics.set_view(self.membership().view());
    }

    /// Counts a Kubernetes watch that failed.
    pub fn record_watch_failure(&self, reason: &'static str) {
        self.0.shared.metrics.watch_failed(reason);
    }

    /// Returns the recent response times of members.
    pub fn latencies(&self) -> &Arc<LatencyTracker> {
        &self.0.shared.latencies
    }

    /// Returns the pool's wall clock.
    pub fn clock(&self) -> &PoolClock {
        &self.0.shared.settings.clock
    }

    /// Returns the list of nodes.
    pub fn list(&self) -> &NodeList {
        &self.0.shared.nodes
    }

    /// Returns the instances that have joined.
    pub fn members(&self) -> &Arc<Members> {
        &self.0.shared.members
    }

    /// Returns the membership view.
    pub fn membership(&self) -> &Arc<Membership> {
        &self.0.shared.membership
    }

    /// Returns the leader lease.
    pub fn lease(&self) -> &AnswerLease {
        &self.0.shared.lease
    }

    /// Returns this leader's record at the witness, if there is a witness.
    pub fn leader_record(&self) -> Option<&Arc<LeaderRecord>> {
        self.0.resignation.record.as_ref()
    }

    /// Resigns leadership permanently. Requests in progress must be answered before this is called.
    pub async fn resign(&self) {
        self.0.resignation.resign().await;
    }

    /// Returns the prepare phase, which collects the previous leader's state during recovery.
    pub fn prepare_phase(&self) -> &PreparePhase {
        &self.0.shared.prepare
    }

    /// Returns the latest state observed in Kubernetes.
    pub fn platform(&self) -> &ObservedPlatform {
        &self.0.shared.platform
    }

    /// Returns the component that applies Kubernetes observations to the pool.
    pub fn observer(&self) -> &PlatformObserver {
        &self.0.observer
    }

    /// Returns the record of how long there have been too few nodes.
    pub fn shortage(&self) -> &Shortage {
        &self.0.shared.shortage
    }

    /// Returns the queue of member events.
    pub fn events(&self) -> &PoolEvents {
        &self.0.shared.events
    }

    /// Returns the component that finds usable nodes.
    pub fn availability(&self) -> &Availability {
        &self.0.availability
    }

    /// Returns the component that issues direct routes to smart clients.
    pub fn routes(&self) -> &Routes {
        &self.0.routes
    }

    /// Returns the component that wakes nodes.
    pub fn wakes(&self) -> &Arc<Wakes> {
        &self.0.actions.wakes
    }

    /// Returns the component that tracks unresponsive members.
    pub fn suspicion(&self) -> &Suspicion {
        &self.0.actions.suspicion
    }

    /// Returns the component that drains and removes members.
    pub fn departures(&self) -> &Departures {
        &self.0.actions.departures
    }

    /// Returns the component that admits instances.
    pub fn admission(&self) -> &Arc<Admission> {
        &self.0.admission
    }

    /// Returns the signal that the leader must step down.
    pub fn termination(&self) -> &Termination {
        &self.0.termination
    }
}
