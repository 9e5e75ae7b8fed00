//! Constructs the pool's components, and connects each to those that it depends on.

use std::sync::Arc;

use infinicache_engine::LatencyTracker;
use parking_lot::Mutex;

use super::{
    admit::Admission,
    events::PoolEvents,
    members::Members,
    membership::Membership,
    metrics::Metrics,
    routes::Routes,
    settings::{NodeAddress, Settings},
};
use crate::{
    health::{
        departures::Departures, exits::Exits, ping::Pings, predecessors::Predecessors,
        suspicion::Suspicion,
    },
    leadership::{
        leader_record::LeaderRecord, lease::ServingLease, prepare_phase::PreparePhase,
        step_down::Termination,
    },
    node::{
        actions::Actions, availability::Availability, list::NodeList, shortage::Shortage,
        ticks::Ticker,
    },
    platform::{observe::PlatformObserver, observed_state::ObservedPlatform},
    wake::attempt::Wakes,
};

/// The shared state of nodes and members, from which the other components are built.
#[derive(Debug)]
pub(crate) struct SharedState {
    pub(crate) settings: Settings,
    pub(crate) nodes: Arc<NodeList>,
    pub(crate) members: Arc<Members>,
    pub(crate) lease: Arc<ServingLease>,
    pub(crate) membership: Arc<Membership>,
    pub(crate) prepare: Arc<PreparePhase>,
    pub(crate) platform: Arc<ObservedPlatform>,
    pub(crate) shortage: Arc<Shortage>,
    pub(crate) events: Arc<PoolEvents>,
    pub(crate) latencies: Arc<LatencyTracker>,
    pub(crate) metrics: Arc<Metrics>,
    pub(crate) termination: Arc<Termination>,
}

impl SharedState {
    /// Creates the state of a pool whose nodes are assumed to be asleep.
    pub(crate) fn new(settings: Settings, addresses: Vec<NodeAddress>) -> Self {
        let names = addresses.iter().map(|address| address.name.clone());
        let platform = Arc::new(ObservedPlatform::new(names));
        let nodes = Arc::new(NodeList::new(settings.timing, settings.epoch.clone()));
        for address in addresses {
            nodes.add(address);
        }
        let shortage = Arc::<Shortage>::default();
        shortage.set_pool_size(nodes.classes());
        let (members, events) = (Arc::new(Members::new()), Arc::<PoolEvents>::default());
        let metrics = Arc::<Metrics>::default();
        let lease = Arc::new(ServingLease::new(
            settings.lease,
            settings.witness.is_some(),
        ));
        let membership = Membership::new(&settings, &lease, &nodes, &members, &events, &metrics);
        let membership = Arc::new(membership);
        let prepare = PreparePhase::new(settings.epoch.clone(), &lease, &members, &membership);
        Self {
            settings,
            nodes,
            members,
            lease,
            membership,
            prepare: Arc::new(prepare),
            platform,
            shortage,
            events,
            latencies: Arc::default(),
            metrics,
            termination: Arc::default(),
        }
    }

    pub(crate) fn leader_record(&self) -> Option<Arc<LeaderRecord>> {
        let witness = self.settings.witness.clone()?;
        Some(Arc::new(LeaderRecord {
            witness,
            epoch: self.settings.epoch.clone(),
            run: self.settings.run,
            clock: self.settings.clock.clone(),
            lease: self.lease.clone(),
            membership: self.membership.clone(),
            prepare: self.prepare.clone(),
            termination: self.termination.clone(),
            last: Mutex::default(),
            marks: Mutex::default(),
            memberless_predecessor: Mutex::default(),
            min_view: Mutex::default(),
        }))
    }

    fn wakes(&self) -> Arc<Wakes> {
        let (nodes, prepare) = (&self.nodes, &self.prepare);
        Arc::new(Wakes::new(
            &self.settings,
            nodes,
            prepare,
            &self.lease,
            &self.metrics,
        ))
    }

    fn pings(&self, wakes: &Arc<Wakes>) -> Arc<Pings> {
        Arc::new(Pings {
            timeout: Pings::initial_timeout(),
            has_witness: self.settings.witness.is_some(),
            clock: self.settings.clock.clone(),
            lease: self.lease.clone(),
            nodes: self.nodes.clone(),
            members: self.members.clone(),
            membership: self.membership.clone(),
            prepare: self.prepare.clone(),
            wakes: wakes.clone(),
            metrics: self.metrics.clone(),
        })
    }

    fn departures(&self) -> Arc<Departures> {
        Arc::new(Departures {
            suspicion_window: 2 * self.settings.timing.lost_after,
            nodes: self.nodes.clone(),
            members: self.members.clone(),
            membership: self.membership.clone(),
            events: self.events.clone(),
            latencies: self.latencies.clone(),
            metrics: self.metrics.clone(),
        })
    }

    fn suspicion(&self, departures: &Arc<Departures>) -> Arc<Suspicion> {
        Arc::new(Suspicion {
            timing: self.settings.timing,
            lease: self.lease.clone(),
            nodes: self.nodes.clone(),
            members: self.members.clone(),
            platform: self.platform.clone(),
            departures: departures.clone(),
            events: self.events.clone(),
            metrics: self.metrics.clone(),
        })
    }

    pub(crate) fn actions(&self) -> Arc<Actions> {
        let (wakes, departures) = (self.wakes(), self.departures());
        Arc::new(Actions {
            pings: self.pings(&wakes),
            suspicion: self.suspicion(&departures),
            wakes,
            departures,
        })
    }

    pub(crate) fn observer(&self, actions: &Actions) -> Arc<PlatformObserver> {
        Arc::new(PlatformObserver {
            platform: self.platform.clone(),
            nodes: self.nodes.clone(),
            members: self.members.clone(),
            departures: actions.departures.clone(),
            prepare: self.prepare.clone(),
            shortage: self.shortage.clone(),
        })
    }

    pub(crate) fn admission(
        &self,
        actions: &Arc<Actions>,
        observer: &Arc<PlatformObserver>,
    ) -> Arc<Admission> {
        Arc::new(Admission {
            secret: self.settings.secret.clone(),
            encrypt_links: self.settings.encrypt_links,
            epoch: self.settings.epoch.clone(),
            run: self.settings.run,
            clock: self.settings.clock.clone(),
            lease: self.lease.clone(),
            nodes: self.nodes.clone(),
            members: self.members.clone(),
            membership: self.membership.clone(),
            prepare: self.prepare.clone(),
            actions: actions.clone(),
            observer: observer.clone(),
            metrics: self.metrics.clone(),
        })
    }

    fn predecessors(&self, actions: &Actions) -> Predecessors {
        Predecessors {
            timing: self.settings.timing,
            nodes: self.nodes.clone(),
            members: self.members.clone(),
            membership: self.membership.clone(),
            prepare: self.prepare.clone(),
            platform: self.platform.clone(),
            pings: actions.pings.clone(),
            suspicion: actions.suspicion.clone(),
            departures: actions.departures.clone(),
        }
    }

    pub(crate) fn ticker(
        &self,
        actions: &Arc<Actions>,
        record: Option<Arc<LeaderRecord>>,
    ) -> Ticker {
        Ticker {
            timing: self.settings.timing,
            lease: self.lease.clone(),
            nodes: self.nodes.clone(),
            members: self.members.clone(),
            membership: self.membership.clone(),
            predecessors: self.predecessors(actions),
            exits: Exits {
                members: self.members.clone(),
                membership: self.membership.clone(),
                prepare: self.prepare.clone(),
                pings: actions.pings.clone(),
                record,
            },
            actions: actions.clone(),
            termination: self.termination.clone(),
        }
    }

    pub(crate) fn availability(&self, actions: &Arc<Actions>) -> Availability {
        Availability {
            nodes: self.nodes.clone(),
            members: self.members.clone(),
            membership: self.membership.clone(),
            actions: actions.clone(),
            latencies: self.latencies.clone(),
        }
    }

    pub(crate) fn routes(&self) -> Routes {
        Routes {
            secret: self.settings.secret.clone(),
            clock: self.settings.clock.clone(),
            members: self.members.clone(),
        }
    }
}
