//! Runs the wakes that lifecycles request, and reports their results back.
//!
//! The number of concurrent wakes is limited, and time spent queuing counts toward a wake's
//! deadline. Requests that need a node do not wait here. They wait for the node to connect, each
//! with its own deadline.

use std::{
    sync::{Arc, OnceLock},
    time::{Duration, Instant},
};

use infinicache_daemon::chain;
use infinicache_host::{clock, random, task};
use infinicache_membership::Epoch;
use infinicache_platform::Activator;
use infinicache_wire::{
    InstanceId, LinkEncryption, Protocols, RunId, UnknownFields,
    control::{NodeState, WakeFailure},
    wake::{Lifetimes, Wake},
    wake_answer::WakeAnswer,
};
use tokio::{sync::Semaphore, time};
use tracing::{Instrument, debug, info_span, warn};

use super::{HeldWake, WakeClient, WakeError, Woken};
use crate::{
    leadership::{lease::ServingLease, prepare_phase::PreparePhase},
    metrics::Metrics,
    node::{
        lifecycle::LifecycleAction,
        list::{NodeEntry, NodeList},
    },
    settings::Settings,
};

/// The maximum number of concurrent wakes. A wake lasts until its pod has started, so all 500 nodes of the
/// largest pool need one to start together, and to leave room for keeping members awake.
const PARALLEL_WAKES: usize = 512;

/// How much earlier a wake request times out than its node's deadline to connect, so that the more
/// specific error is reported.
const MARGIN: Duration = Duration::from_millis(200);

/// The purpose of a wake.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum WakePurpose {
    /// Make an instance connect.
    NewSession,
    /// Keep Knative from stopping the member.
    KeepAwake,
    /// Keep Knative from stopping a member whose session has ended.
    Resume,
}

impl WakePurpose {
    /// Returns the metric label for a successful wake.
    fn as_str(self) -> &'static str {
        match self {
            Self::NewSession => "woken",
            Self::KeepAwake => "kept_awake",
            Self::Resume => "resumed",
        }
    }
}

/// The component that wakes nodes.
#[derive(Debug)]
pub struct Wakes {
    client: WakeClient,
    activator: OnceLock<Activator>,
    slots: Semaphore,
    /// The `host:port` that nodes connect to.
    advertise: String,
    epoch: Epoch,
    run: RunId,
    lifetimes: Lifetimes,
    encrypt_links: LinkEncryption,
    /// How long a woken node may take to connect.
    deadline: Duration,
    nodes: Arc<NodeList>,
    prepare: Arc<PreparePhase>,
    lease: Arc<ServingLease>,
    metrics: Arc<Metrics>,
}

impl Wakes {
    pub(crate) fn new(
        settings: &Settings,
        nodes: &Arc<NodeList>,
        prepare: &Arc<PreparePhase>,
        lease: &Arc<ServingLease>,
        metrics: &Arc<Metrics>,
    ) -> Self {
        let deadline = settings.timing.wake_deadline;
        Self {
            client: WakeClient::new(deadline, settings.secret.clone()),
            activator: OnceLock::new(),
            slots: Semaphore::new(PARALLEL_WAKES),
            advertise: settings.advertise.clone(),
            epoch: settings.epoch.clone(),
            run: settings.run,
            lifetimes: settings.lifetimes,
            encrypt_links: settings.encrypt_links,
            deadline,
            nodes: nodes.clone(),
            prepare: prepare.clone(),
            lease: lease.clone(),
            metrics: metrics.clone(),
        }
    }

    /// Makes all later wakes start their nodes with `activator`. Only the first call has an effect.
    pub fn start_nodes_with(&self, activator: Activator) {
        let _ = self.activator.set(activator);
    }

    /// Wakes every node that may hold data, which is all but those known to have no pod.
    pub fn wake_all(self: &Arc<Self>) {
        for (index, node) in self.nodes.all().iter().enumerate() {
            if !self.prepare.is_absent(&node.name) {
                self.request_wake(index, node);
            }
        }
    }

    /// Wakes one node, unless one is already joining. An isolated leader needs a member to confirm
    /// that it still leads.
    pub(crate) fn wake_any(self: &Arc<Self>) {
        let (nodes, now) = (self.nodes.all(), clock::now());
        let is_coming = |node: &Arc<NodeEntry>| {
            let lifecycle = &node.state().lifecycle;
            lifecycle.state() == NodeState::Waking || lifecycle.is_fresh(now)
        };
        if !nodes.iter().any(is_coming) {
            let mut nodes = nodes.iter().enumerate();
            let _ = nodes.find(|(index, node)| self.request_wake(*index, node));
        }
    }

    /// Retries a node whose wakes have failed, so that no write has to find out whether it has
    /// recovered.
    pub(crate) fn retry_failed(self: &Arc<Self>, index: usize, node: &NodeEntry) {
        let is_failing = node.state().lifecycle.state() == NodeState::Lost;
        if is_failing {
            self.request_wake(index, node);
        }
    }

    /// Wakes a listed node if its lifecycle allows that. Returns whether a wake was started.
    fn request_wake(self: &Arc<Self>, index: usize, node: &NodeEntry) -> bool {
        let action = {
            let mut state = node.state();
            let is_listed = state.listed;
            let wanted = is_listed.then(|| state.lifecycle.wanted(clock::now()));
            wanted.flatten()
        };
        if let Some(action) = action {
            self.perform(index, action);
        }
        action.is_some()
    }

    /// Performs `action` if it concerns wakes, and ignores it otherwise.
    pub(crate) fn perform(self: &Arc<Self>, index: usize, action: LifecycleAction) {
        match action {
            LifecycleAction::Wake => self.wake(index, WakePurpose::NewSession),
            LifecycleAction::KeepAwake => self.wake(index, WakePurpose::KeepAwake),
            LifecycleAction::Resume => self.wake(index, WakePurpose::Resume),
            LifecycleAction::NeverDialled => self.never_dialled(index),
            _ => {}
        }
    }

    /// Wakes a node in the background.
    fn wake(self: &Arc<Self>, index: usize, purpose: WakePurpose) {
        if self.lease.has_resigned() {
            // Leave the nodes to the next leader.
            return;
        }
        let member = match purpose {
            WakePurpose::NewSession => None,
            WakePurpose::KeepAwake | WakePurpose::Resume => {
                let node = self.nodes.at(index);
                let state = node.state();
                state.lifecycle.current().map(|it| it.instance)
            }
        };
        let attempt = WakeAttempt {
            wakes: self.clone(),
            index,
            purpose,
            member,
        };
        let span = info_span!("wake", node = %self.nodes.name(index), ?purpose);
        task::spawn(attempt.run().instrument(span));
    }

    /// Reports that a node accepted a wake, but no instance connected.
    fn never_dialled(&self, index: usize) {
        self.metrics.wake_failed(WakeFailure::NeverDialled);
        warn!(node = %self.nodes.name(index), "node was woken but did not connect");
    }
}

/// One wake of one node.
struct WakeAttempt {
    wakes: Arc<Wakes>,
    index: usize,
    purpose: WakePurpose,
    /// The instance that must respond, if a particular one is expected.
    member: Option<InstanceId>,
}

impl WakeAttempt {
    async fn run(self) {
        let started = clock::now();
        let woken = self.post(started).await;
        let metrics = &self.wakes.metrics;
        metrics.record_wake_duration(clock::now() - started);
        let checked = match woken {
            Ok(Woken::Answered(answer)) => self.check(&answer),
            Ok(Woken::Held(held)) => return self.read_held(*held).await,
            Err(error) => Err(error),
        };
        match checked {
            Ok(()) => self.succeeded(),
            Err(error) => self.failed(&error),
        }
    }

    async fn post(&self, started: Instant) -> Result<Woken, WakeError> {
        let wakes = &self.wakes;
        let node = wakes.nodes.at(self.index);
        let until = started
            + wakes
                .deadline
                .saturating_sub(MARGIN)
                .max(wakes.deadline / 2);
        let slot = time::timeout_at(until.into(), wakes.slots.acquire()).await;
        let _slot = slot
            .map_err(|_| WakeError::TimedOut)?
            .expect("the semaphore is never closed");
        let (session, url) = {
            let mut state = node.state();
            if !state.listed {
                return Err(WakeError::Unlisted);
            }
            if self.purpose == WakePurpose::NewSession {
                state.wake_sessions.begin(random_session);
            }
            state.last_wake = started;
            (state.wake_sessions.last().to_owned(), state.url.clone())
        };
        let url = match wakes.activator.get() {
            Some(activator) => time::timeout_at(until.into(), activator.activate(&node.name, url))
                .await
                .map_err(|_| WakeError::TimedOut)?
                .map_err(WakeError::NotStarted)?,
            None => url,
        };
        let wake = Wake {
            protocols: Protocols::OURS,
            node: node.name.to_string(),
            proxy: wakes.advertise.clone(),
            session,
            epoch: wakes.epoch.get(),
            run: wakes.run,
            lifetimes: wakes.lifetimes,
            dry_run: false,
            later: UnknownFields::new(),
            proof: String::new(),
            encrypt_links: wakes.encrypt_links,
        };
        wakes.client.wake(&url, wake, until).await
    }

    /// Checks that the response is from the expected instance, or from the node's current member.
    fn check(&self, answer: &WakeAnswer) -> Result<(), WakeError> {
        let found = answer.instance;
        let Some(member) = self.member.filter(|&member| member != found) else {
            return Ok(());
        };
        let node = self.node();
        let state = node.state();
        let now = state.lifecycle.current();
        if now.is_some_and(|it| it.instance == found) {
            Ok(())
        } else {
            Err(WakeError::OtherInstance { member, found })
        }
    }

    /// Reads a response that is held open, until the session ends.
    async fn read_held(self, mut held: HeldWake) {
        self.node().state().lifecycle.held_open();
        self.succeeded();
        match held.answer().await.and_then(|answer| self.check(&answer)) {
            Ok(()) => {
                let ended = held.ended().await.map(|ended| ended.ended);
                debug!(node = %self.name(), ended, "held wake ended");
            }
            Err(error) => self.failed(&error),
        }
        let node = self.node();
        node.state().lifecycle.hold_ended(clock::now());
        node.notify();
    }

    fn succeeded(&self) {
        self.wakes.metrics.wake(self.purpose.as_str());
        if self.purpose != WakePurpose::NewSession {
            self.node().state().lifecycle.renewed();
        }
    }

    fn failed(&self, error: &WakeError) {
        let (failure, now) = (error.failure(), clock::now());
        match error {
            WakeError::Fenced(epoch) => {
                self.wakes.prepare.raise_epoch(*epoch);
            }
            WakeError::OtherLeader(epoch) => self.wakes.prepare.other_leader(*epoch),
            WakeError::Incompatible(_) => self.wakes.prepare.incompatible(&self.name()),
            _ => {}
        }
        let node = self.node();
        let (matters, ready, action) = {
            let state = &mut *node.state();
            let lifecycle = &mut state.lifecycle;
            let (matters, action) = match self.purpose {
                WakePurpose::NewSession => (lifecycle.wake_failed(failure, now), None),
                WakePurpose::KeepAwake | WakePurpose::Resume => {
                    (true, lifecycle.renewal_failed(failure, now))
                }
            };
            (matters, state.ready, action)
        };
        if matches!(error, WakeError::Unlisted) {
            debug!(node = %self.name(), "skipping wake: node is no longer in the pool");
            return node.notify();
        }
        if !matters {
            debug!(node = %self.name(), %error, "wake failed, but is no longer pending");
            return;
        }
        self.wakes.metrics.wake_failed(failure);
        let (name, error, purpose) = (self.name(), chain(error), self.purpose);
        if ready {
            warn!(node = %name, error, ?purpose, "cannot wake node");
        } else {
            debug!(node = %name, error, ?purpose, "cannot wake node: its service is not ready");
        }
        if let Some(action) = action {
            self.wakes.perform(self.index, action);
        }
        node.notify();
    }

    fn name(&self) -> Arc<str> {
        self.wakes.nodes.name(self.index)
    }

    fn node(&self) -> Arc<NodeEntry> {
        self.wakes.nodes.at(self.index)
    }
}

fn random_session() -> String {
    let mut bytes = [0; 16];
    random::fill(&mut bytes).expect("the system provides random numbers");
    format!("{:032x}", u128::from_le_bytes(bytes))
}
