//! Admission: which instances may join, and what their coming and going changes.

use std::sync::Arc;

use infinicache_engine::{Mux, NodeLink};
use infinicache_host::{clock, fail_point, task};
use infinicache_membership::Epoch;
use infinicache_wire::{
    ByeReason, Protocols, Reply, Request, RunId, Secret, UnknownFields,
    handshake::{Hello, Welcome},
    view::PromiseInfo,
};
use tracing::{debug, info, warn};

use super::{member::Member, members::Members, membership::Membership, metrics::Metrics};
use crate::{
    clock::PoolClock,
    leadership::{lease::AnswerLease, prepare_phase::PreparePhase},
    node::{actions::Actions, lifecycle::LifecycleAction, list::NodeList},
    platform::observe::PlatformObserver,
};

/// Why an instance is not admitted.
#[derive(Debug, thiserror::Error)]
pub(crate) enum AdmissionError {
    #[error("node {node} speaks {protocols}, this is {}", Protocols::OURS)]
    Protocol { node: String, protocols: Protocols },
    #[error("there is no node {0:?} in the pool")]
    Unknown(String),
    #[error("node {0} answers no wake of this proxy, or without proof of the secret")]
    Unproven(String),
    #[error("node {0} has another instance by now")]
    Replaced(String),
    #[error("node {node} follows a later run of the proxy, {epoch}")]
    Fenced { node: String, epoch: u64 },
}

/// An instance that may come in.
#[derive(Debug)]
pub(crate) struct Admitted {
    pub(crate) member: Arc<Member>,
    kind: AdmissionKind,
    /// What it is answered.
    pub(crate) welcome: Welcome,
}

/// What an instance is that may come in.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum AdmissionKind {
    /// It was no member before.
    New,
    /// It is a member.
    Known,
    /// It has been replaced, and may hold what a run before this one has left.
    Replaced,
}

/// What admits instances, and follows their links.
#[derive(Debug)]
pub struct Admission {
    pub(crate) secret: Secret,
    pub(crate) epoch: Epoch,
    pub(crate) run: RunId,
    pub(crate) clock: PoolClock,
    pub(crate) lease: Arc<AnswerLease>,
    pub(crate) nodes: Arc<NodeList>,
    pub(crate) members: Arc<Members>,
    pub(crate) membership: Arc<Membership>,
    pub(crate) prepare: Arc<PreparePhase>,
    pub(crate) actions: Arc<Actions>,
    pub(crate) observer: Arc<PlatformObserver>,
    pub(crate) metrics: Arc<Metrics>,
}

impl Admission {
    /// Checks a hello and makes its instance a member, or finds that it is one.
    fn admit_member(&self, hello: &Hello) -> Result<(Arc<Member>, AdmissionKind), AdmissionError> {
        let unknown = || AdmissionError::Unknown(hello.node.clone());
        let index = self.nodes.find(&hello.node).ok_or_else(unknown)?;
        let node = self.nodes.at(index);
        let mut state = node.state();
        let same = state
            .lifecycle
            .current()
            .filter(|it| it.instance == hello.instance)
            .map(|it| it.id);
        // A member of a name that is gone comes back to be emptied; no other instance of it may.
        if same.is_none() && !state.listed {
            return Err(unknown());
        }
        if !hello.is_genuine(&self.secret) {
            return Err(AdmissionError::Unproven(hello.node.clone()));
        }
        if hello.protocols.common(Protocols::OURS).is_none() {
            self.metrics.node_incompatible();
            self.prepare.incompatible(&hello.node);
            return Err(AdmissionError::Protocol {
                node: hello.node.clone(),
                protocols: hello.protocols,
            });
        }
        // Names are not locks: an instance of an older session that has been replaced stays out.
        let is_known = match same {
            Some(_) => state
                .wake_sessions
                .admits_again(&hello.session, hello.instance),
            None => state.wake_sessions.admits(&hello.session, hello.instance),
        };
        let is_succeeded = !is_known && same.is_none() && state.lifecycle.current().is_some();
        if !(is_known || is_succeeded) {
            return Err(AdmissionError::Unproven(hello.node.clone()));
        }
        // But no wake of a new run reaches it, and all that it holds would be lost if the platform
        // has replaced all nodes together with the proxy.
        if is_succeeded && !self.prepare.is_recovering() {
            return Err(AdmissionError::Replaced(hello.node.clone()));
        }
        self.check_epoch(hello)?;
        if let Some(member) = same.and_then(|id| self.members.get(id)) {
            return Ok((member, AdmissionKind::Known));
        }
        let id = self.members.next_id();
        let member = Arc::new(Member::new(id, index, state.class, hello));
        if is_succeeded {
            return Ok((member, AdmissionKind::Replaced));
        }
        state.capacity = hello.capacity;
        Ok((member, AdmissionKind::New))
    }

    /// A run that has decided nothing yet goes on as one later than any it hears of; any
    /// other has been replaced.
    fn check_epoch(&self, hello: &Hello) -> Result<(), AdmissionError> {
        let epoch = self.epoch.get();
        // The same is what this run has told it before, or what another goes by as well.
        let is_ours = hello.run == self.run || fail_point("distinct_epochs");
        let is_highest =
            hello.epoch < epoch || hello.epoch == epoch && is_ours || fail_point("highest_epoch");
        if is_highest || self.prepare.raise_epoch(hello.epoch) {
            return Ok(());
        }
        self.metrics.node_fenced();
        Err(AdmissionError::Fenced {
            node: hello.node.clone(),
            epoch: hello.epoch,
        })
    }

    /// Admits an instance that said hello; what to answer it.
    pub(crate) fn admit(&self, hello: &Hello) -> Result<Admitted, AdmissionError> {
        let (member, kind) = self.admit_member(hello)?;
        // Before it is known which chunks count, no member drops anything.
        let fresh = kind == AdmissionKind::New && !self.prepare.is_recovering();
        let welcome = Welcome {
            protocol: hello.protocols.common(Protocols::OURS).unwrap_or_default(),
            member: member.id,
            epoch: self.epoch.get(),
            run: self.run,
            lease_ms: self.lease.length_ms(),
            fresh,
            later: UnknownFields::new(),
            proof: String::new(),
        };
        Ok(Admitted {
            member,
            kind,
            welcome: welcome.signed(&self.secret, hello),
        })
    }

    /// A member has been welcomed and is linked from now on.
    pub(crate) fn linked(self: &Arc<Self>, admitted: &Admitted, hello: &Hello, mux: &Mux) {
        let Admitted {
            member,
            kind,
            welcome,
        } = admitted;
        member.set_link(mux.link(member.id));
        self.members.insert(member);
        let node = self.nodes.at(member.node);
        info!(event = "node_joined", node = %node.name, member = %member.id, instance = %member.instance, ?kind, "node joined");
        self.metrics.node_joined();
        let action = match kind {
            AdmissionKind::Replaced => Some(LifecycleAction::Evacuate(member.id)),
            AdmissionKind::New | AdmissionKind::Known => {
                let lifecycle = &mut node.state().lifecycle;
                lifecycle.joined(member.instance, member.id, clock::now())
            }
        };
        if let Some(action) = action {
            self.actions.act(member.node, action);
        }
        match kind {
            _ if self.prepare.is_recovering() => self.read_state(member, hello),
            AdmissionKind::New if welcome.fresh => self.join_once_empty(member),
            // It may hold anything: what was under way when its link broke may or may not have
            // reached it, and it may have come before this run knew what there is.
            AdmissionKind::New | AdmissionKind::Known => self.membership.returned(member),
            // Too late to be believed.
            AdmissionKind::Replaced => self
                .actions
                .act(member.node, LifecycleAction::Lost(member.id)),
        }
        node.tell();
        self.observer.see_member(member);
    }

    /// Lets the chunks of a new member count once it answers: by then it has dropped all that it
    /// held, perhaps as a member that was taken for gone.
    fn join_once_empty(&self, member: &Arc<Member>) {
        let Some(link) = member.link() else { return };
        if fail_point("emptied_before_joining") {
            return self.membership.join(member);
        }
        let (pings, membership) = (self.actions.pings.clone(), self.membership.clone());
        let member = member.clone();
        task::spawn(async move {
            if pings.exchange(&member, &link).await {
                membership.join(&member);
            } else {
                // It is reconciled when it has another link.
                link.mux().close();
            }
        });
    }

    /// Asks a member what it remembers of the runs before this one.
    fn read_state(self: &Arc<Self>, member: &Arc<Member>, hello: &Hello) {
        let Some(link) = member.link() else { return };
        let (admission, member, node) = (self.clone(), member.clone(), hello.node.clone());
        let epoch = self.epoch.get();
        task::spawn(async move {
            let promise = match link.call(Request::ReadState).await {
                Reply::Done { bytes, .. } => PromiseInfo::from_bytes(&bytes),
                reply => {
                    // It dials again when its link has ended.
                    debug!(node, ?reply, "node remembers nothing");
                    return link.mux().close();
                }
            };
            let promise = match promise {
                Ok(promise) => promise,
                Err(error) => return warn!(node, %error, "unreadable promise"),
            };
            admission.clock.not_before(promise.told_ms);
            let is_late = admission.prepare.heard(&node, &member, promise, epoch);
            if is_late {
                admission.membership.returned(&member);
            } else {
                admission.membership.announce();
            }
        });
    }

    /// A member's link has ended.
    pub(crate) fn unlinked(&self, member: &Arc<Member>) {
        if !member.drop_ended_link() {
            return;
        }
        let node = self.nodes.at(member.node);
        info!(node = %node.name, member = %member.id, "node's link ended");
        let (action, is_current) = {
            let mut state = node.state();
            let action = state.lifecycle.unlinked(member.id, clock::now());
            (
                action,
                state
                    .lifecycle
                    .current()
                    .is_some_and(|it| it.id == member.id),
            )
        };
        match action {
            Some(action) => self.actions.act(member.node, action),
            None if !is_current => self
                .actions
                .act(member.node, LifecycleAction::Lost(member.id)),
            None => {}
        }
        node.tell();
    }

    /// A member says goodbye.
    pub(crate) fn goodbye(&self, member: &Arc<Member>, reason: &ByeReason) {
        self.actions.departures.goodbye(member, reason);
    }
}
