//! The pool of nodes: which are awake, which are members, and how to reach them.
//!
//! A `Lifecycle` decides, one for each node; the parts of this module carry its
//! decisions out. Each has its own state, and is given the parts that it needs (`parts`): none
//! knows the whole, which is [`Nodes`]. From those that need no other part down:
//!
//! - `settings`, `lifecycle` (the pure state machine), `member`, `member_link` and `member_memory` (one
//!   instance while its chunks count), `events` (what happens to members, for the rest of the proxy),
//!   `step_down` (the end of this run), `lease` (whether it may answer);
//! - `node_list`: a lifecycle for each name; `members`: by number, and how they are asked;
//! - `observed_state`: what the platform showed last; `shortage`: for how long there have been too
//!   few nodes;
//! - `membership`: whose chunks count; `prepare_phase`: what is known of the run before;
//! - `wake`: the POST; `wake_attempt`: what becomes of the life that wanted it; `ping`: signs of
//!   life, asked for, and how long they are waited for;
//! - `pre_vote`: whether another run may lead, before this one begins;
//! - `leader_record`: what the witness says of this run; `resignation`: it gives up the lead;
//! - `departures`: members go; `suspicion`: who is silent, and can be done without; `predecessors`:
//!   who was replaced, and is still there;
//! - `actions`: what a lifecycle decided is done; `ticks`: time passes for all;
//! - `listener`: the listener and the handshake; `admit`: who may come in; `wake_sessions`: with
//!   what; `observe`: the pool follows its platform; `inherit`: or the previous leader, until that answers;
//! - `availability`: which nodes can be used; `routes`: how smart clients reach them.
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

/// The nodes of the pool, by their parts. Clones are handles to the same.
#[derive(Clone, Debug)]
pub struct Nodes(Arc<PoolParts>);

#[derive(Debug)]
struct PoolParts {
    records: Records,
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
    /// The nodes at `addresses`, all asleep as far as is known.
    pub fn new(settings: Settings, addresses: Vec<NodeAddress>) -> Self {
        let records = Records::new(settings, addresses, Arc::default(), Arc::default());
        let actions = records.actions();
        let observer = records.observer(&actions);
        let termination = Arc::<Termination>::default();
        let leader_record = records.leader_record(&termination);
        Self(Arc::new(PoolParts {
            admission: records.admission(&actions, &observer),
            ticker: records.ticker(&actions, &termination),
            availability: records.availability(&actions),
            routes: records.routes(),
            resignation: records.resignation(&actions, leader_record),
            records,
            actions,
            observer,
            termination,
        }))
    }

    /// Tells the time to all of it, until this run has to end.
    pub async fn live(self) {
        self.0.ticker.run().await;
    }

    /// Adds the pool's metrics to `registry`.
    pub fn register_metrics(&self, registry: &mut Registry) {
        self.0.records.metrics.register(registry);
    }

    /// Updates the pool's gauges. Call it before encoding the registry.
    pub fn refresh_metrics(&self) {
        self.0.records.metrics.set_view(self.membership().view());
    }

    /// Counts a Kubernetes watch that failed.
    pub fn record_watch_failure(&self, reason: &'static str) {
        self.0.records.metrics.watch_failed(reason);
    }

    /// Returns the recent response times of members.
    pub fn latencies(&self) -> &Arc<LatencyTracker> {
        &self.0.records.latencies
    }

    /// The pool's clock.
    pub fn clock(&self) -> &PoolClock {
        &self.0.records.settings.clock
    }

    /// The names, and what is behind them.
    pub fn list(&self) -> &NodeList {
        &self.0.records.nodes
    }

    /// The members by number, and how they are asked.
    pub fn members(&self) -> &Arc<Members> {
        &self.0.records.members
    }

    /// Whose chunks count.
    pub fn membership(&self) -> &Arc<Membership> {
        &self.0.records.membership
    }

    /// Whether this run may answer.
    pub fn lease(&self) -> &AnswerLease {
        &self.0.records.lease
    }

    /// What the witness says of this run, if there is one.
    pub fn leader_record(&self) -> Option<&Arc<LeaderRecord>> {
        self.0.resignation.record.as_ref()
    }

    /// Gives up the lead for good. What is being answered has to be answered before.
    pub async fn resign(&self) {
        self.0.resignation.resign().await;
    }

    /// What is known of the run before, while this one finds out what there is.
    pub fn prepare_phase(&self) -> &PreparePhase {
        &self.0.records.prepare
    }

    /// What the platform showed last.
    pub fn platform(&self) -> &ObservedPlatform {
        &self.0.records.platform
    }

    /// What takes in what the platform shows.
    pub fn observer(&self) -> &PlatformObserver {
        &self.0.observer
    }

    /// For how long there have been too few nodes.
    pub fn shortage(&self) -> &Shortage {
        &self.0.records.shortage
    }

    /// What happens to members.
    pub fn events(&self) -> &PoolEvents {
        &self.0.records.events
    }

    /// Which nodes can be used.
    pub fn availability(&self) -> &Availability {
        &self.0.availability
    }

    /// How smart clients reach members.
    pub fn routes(&self) -> &Routes {
        &self.0.routes
    }

    /// What wakes nodes.
    pub fn wakes(&self) -> &Arc<Wakes> {
        &self.0.actions.wakes
    }

    /// Who is silent.
    pub fn suspicion(&self) -> &Suspicion {
        &self.0.actions.suspicion
    }

    /// What lets members go.
    pub fn departures(&self) -> &Departures {
        &self.0.actions.departures
    }

    /// Who may come in.
    pub fn admission(&self) -> &Arc<Admission> {
        &self.0.admission
    }

    /// Whether this run has to end.
    pub fn termination(&self) -> &Termination {
        &self.0.termination
    }
}
