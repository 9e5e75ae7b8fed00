//! Decides which instances may join the pool, and handles their links opening and closing.

use std::sync::Arc;

use infinicache_engine::{Mux, NodeLink};
use infinicache_host::{clock, fail_point, task};
use infinicache_membership::Epoch;
use infinicache_socket::link::Binding;
use infinicache_wire::{
    ByeReason, LinkEncryption, MemberId, Protocols, Reply, Request, RunId, Secret, UnknownFields,
    handshake::{Hello, Welcome},
    view::PromiseInfo,
};
use tracing::{debug, info, warn};

use super::{member::Member, members::Members, membership::Membership, metrics::Metrics};
use crate::{
    clock::PoolClock,
    leadership::{lease::ServingLease, prepare_phase::PreparePhase},
    node::{actions::Actions, lifecycle::LifecycleAction, list::NodeList},
    platform::observe::PlatformObserver,
};

/// The reason that an instance is rejected.
#[derive(Debug, thiserror::Error)]
pub(crate) enum AdmissionError {
    #[error(
        "node {node} supports {protocols}, but this proxy supports {}",
        Protocols::OURS
    )]
    Protocol { node: String, protocols: Protocols },
    #[error("node {0:?} is not in the pool")]
    Unknown(String),
    #[error("node {0} has the wrong secret, or a relay terminates its link")]
    Unproven(String),
    #[error("node {0} did not encrypt its link: upgrade it, or use --encrypt-links=prefer")]
    Unencrypted(String),
    #[error("node {0} was not woken by this proxy")]
    NotWoken(String),
    #[error("this instance of node {0} has been replaced")]
    Replaced(String),
    #[error("node {node} follows a newer leader with epoch {epoch}")]
    Fenced { node: String, epoch: u64 },
}

/// An instance that has passed admission.
#[derive(Debug)]
pub(crate) struct Admitted {
    pub(crate) member: Arc<Member>,
    kind: AdmissionKind,
    /// The reply to its hello.
    pub(crate) welcome: Welcome,
}

/// The relation of an admitted instance to the pool.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum AdmissionKind {
    /// It was not a member before.
    New,
    /// It is a member that has reconnected. If it is draining, it may have a successor.
    Known,
    /// It has been replaced, but may hold chunks from a previous leader.
    Replaced,
}

/// The component that admits instances and tracks their links.
#[derive(Debug)]
pub struct Admission {
    pub(crate) secret: Secret,
    pub(crate) encrypt_links: LinkEncryption,
    pub(crate) epoch: Epoch,
    pub(crate) run: RunId,
    pub(crate) clock: PoolClock,
    pub(crate) lease: Arc<ServingLease>,
    pub(crate) nodes: Arc<NodeList>,
    pub(crate) members: Arc<Members>,
    pub(crate) membership: Arc<Membership>,
    pub(crate) prepare: Arc<PreparePhase>,
    pub(crate) actions: Arc<Actions>,
    pub(crate) observer: Arc<PlatformObserver>,
    pub(crate) metrics: Arc<Metrics>,
}

impl Admission {
    /// Validates a hello, and returns the existing member for its instance or a new one.
    fn admit_member(
        &self,
        hello: &Hello,
        binding: Option<Binding>,
    ) -> Result<(Arc<Member>, AdmissionKind), AdmissionError> {
        let unknown = || AdmissionError::Unknown(hello.node.clone());
        let index = self.nodes.find(&hello.node).ok_or_else(unknown)?;
        let node = self.nodes.at(index);
        let mut state = node.state();
        let same = state
            .lifecycle
            .current()
            .filter(|it| it.instance == hello.instance)
            .map(|it| it.id);
        let predecessor = self.members.of_instance(hello.instance).filter(|member| {
            same.is_none()
                && member.node == index
                && member.is_draining()
                && member.may_have_chunks(self.prepare.is_recovering())
        });
        // A member of an unlisted node may reconnect to be evacuated. New instances may not join.
        if same.is_none() && predecessor.is_none() && !state.listed {
            return Err(unknown());
        }
        if !hello.is_genuine(&self.secret.bound_to(binding)) {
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
        // Several instances can run under one name. The session keeps a replaced one out.
        let has_session = match same {
            Some(_) => state
                .wake_sessions
                .admits_again(&hello.session, hello.instance),
            // The sessions now belong to its successor, which it must not displace.
            None if predecessor.is_some() => true,
            None => state.wake_sessions.admits(&hello.session, hello.instance),
        };
        let is_replaced = !has_session && same.is_none() && state.lifecycle.current().is_some();
        if !(has_session || is_replaced) {
            return Err(AdmissionError::NotWoken(hello.node.clone()));
        }
        // Recovery is the exception: a new leader's wakes never reach a replaced instance, and its
        // chunks would be lost if Kubernetes replaced all nodes together with the proxy.
        if is_replaced && !self.prepare.is_recovering() {
            return Err(AdmissionError::Replaced(hello.node.clone()));
        }
        if binding.is_none() && self.encrypt_links.is_required() {
            // It has ignored the mode in our wake, so it is too old. Recovery must not take its
            // chunks for lost.
            if has_session {
                self.metrics.node_incompatible();
                self.prepare.incompatible(&hello.node);
            }
            return Err(AdmissionError::Unencrypted(hello.node.clone()));
        }
        self.check_epoch(hello)?;
        if let Some(member) = same.and_then(|id| self.members.get(id)).or(predecessor) {
            return Ok((member, AdmissionKind::Known));
        }
        let id = self.members.next_id();
        let member = Arc::new(Member::new(id, index, state.class, hello));
        if is_replaced {
            return Ok((member, AdmissionKind::Replaced));
        }
        state.reported_capacity = Some(hello.capacity);
        Ok((member, AdmissionKind::New))
    }

    /// Checks that the instance does not follow a newer leader. If it does, a leader that has
    /// decided nothing yet raises its epoch and continues. Any other leader is fenced.
    fn check_epoch(&self, hello: &Hello) -> Result<(), AdmissionError> {
        let epoch = self.epoch.get();
        // An equal epoch is either our own, or that of another leader that chose the same number.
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

    /// Admits an instance, and returns the signed reply to its hello. An encrypted link has a
    /// `binding`.
    pub(crate) fn admit(
        &self,
        hello: &Hello,
        binding: Option<Binding>,
    ) -> Result<Admitted, AdmissionError> {
        let (member, kind) = self.admit_member(hello, binding)?;
        // A fresh member drops all its chunks. That must not happen during recovery, when it is not
        // yet known which chunks are valid.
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
            encrypt_links: self.encrypt_links,
        };
        Ok(Admitted {
            member,
            kind,
            welcome: welcome.signed(&self.secret.bound_to(binding), hello),
        })
    }

    /// Registers the link of a member that has been welcomed, and starts adding it to the view.
    pub(crate) fn linked(self: &Arc<Self>, admitted: &Admitted, hello: &Hello, mux: &Mux) {
        let Admitted {
            member,
            kind,
            welcome,
        } = admitted;
        member.set_link(mux.link(member.id));
        if *kind != AdmissionKind::Known {
            self.members.insert(member);
        } else if !self.members.contains(member.id) {
            // It was given up during the handshake, so the catalog no longer lists its chunks.
            return member.disconnect();
        }
        let node = self.nodes.at(member.node);
        info!(event = "node_joined", node = %node.name, member = %member.id, instance = %member.instance, ?kind, "node joined");
        self.metrics.node_joined();
        let action = {
            let lifecycle = &mut node.state().lifecycle;
            match kind {
                AdmissionKind::Replaced => Some(LifecycleAction::Evacuate(member.id)),
                // It must not displace its successor, which may have joined during the handshake.
                AdmissionKind::Known if lifecycle.current_if(member.id).is_none() => None,
                AdmissionKind::New | AdmissionKind::Known => {
                    lifecycle.joined(member.instance, member.id, clock::now())
                }
            }
        };
        match action {
            Some(LifecycleAction::Lost(replaced)) => self.lose_replaced(replaced),
            Some(action) => self.actions.act(member.node, action),
            None => {}
        }
        match kind {
            _ if self.prepare.is_recovering() => self.read_state(member, hello),
            AdmissionKind::New if welcome.fresh => self.join_once_empty(member),
            // Its contents are unknown, so it must be reconciled: requests in flight when its link
            // broke may or may not have arrived, or it may have been welcomed during recovery.
            AdmissionKind::New | AdmissionKind::Known => self.membership.returned(member),
            // Recovery ended during the handshake, so its chunks can no longer be trusted.
            AdmissionKind::Replaced => self
                .actions
                .act(member.node, LifecycleAction::Lost(member.id)),
        }
        node.notify();
        self.observer.sync_member(member);
    }

    /// Adds a new member to the view once it replies to a ping. The reply proves that it has
    /// dropped its old chunks, which it may have held as a member that was declared lost.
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
                // Closing the link makes it reconnect, and it is reconciled then.
                link.mux().close();
            }
        });
    }

    /// Asks a member for the view and the leases that it has stored for previous leaders.
    fn read_state(self: &Arc<Self>, member: &Arc<Member>, hello: &Hello) {
        let Some(link) = member.link() else { return };
        let (admission, member, node) = (self.clone(), member.clone(), hello.node.clone());
        // Read the epoch before sending: if it is raised meanwhile, the reply must be discarded.
        let epoch = self.epoch.get();
        task::spawn(async move {
            let promise = match link.call(Request::ReadState).await {
                Reply::Done { bytes, .. } => PromiseInfo::from_bytes(&bytes),
                reply => {
                    // Closing the link makes it reconnect, and it is asked again then.
                    debug!(node, ?reply, "cannot read the node's state");
                    return link.mux().close();
                }
            };
            let promise = match promise {
                Ok(promise) => promise,
                Err(error) => return warn!(node, %error, "node sent an invalid promise"),
            };
            admission.clock.not_before(promise.told_ms);
            let is_late = admission
                .prepare
                .record_promise(&node, &member, promise, epoch);
            if is_late {
                // The prepare phase has ended, so reconcile it like any returning member.
                admission.membership.returned(&member);
            } else {
                admission.membership.notify_waiters();
            }
        });
    }

    /// Handles the end of a member's link, which either `has_failed` or was closed by one of its ends.
    pub(crate) fn unlinked(&self, member: &Arc<Member>, has_failed: bool) {
        let node = self.nodes.at(member.node);
        let mut action = None;
        // The member may already have reconnected over a new link, or a recovery has dropped this one.
        if member.drop_ended_link(has_failed && !fail_point("broken_link_is_no_exit")) {
            info!(node = %node.name, member = %member.id, "node disconnected");
            let lifecycle = &mut node.state().lifecycle;
            // It repeats its goodbye when it reconnects. Until then, another leader could use its chunks.
            if self.is_drain_interrupted(member) {
                member.set_left(false);
            }
            action = if member.has_left() {
                lifecycle.exited(member.id)
            } else {
                lifecycle.unlinked(member.id, clock::now())
            };
        }
        let is_replaced = node.state().lifecycle.current_if(member.id).is_none();
        match action {
            Some(action) => self.actions.act(member.node, action),
            None if is_replaced && member.link().is_none() => self.lose_replaced(member.id),
            None => {}
        }
        node.notify();
    }

    /// Gives up a replaced member that has no link, because wakes reach only its successor. If it may reconnect by
    /// itself, `Predecessors` gives it up later.
    fn lose_replaced(&self, id: MemberId) {
        let member = self.members.get(id);
        let is_interrupted = member.is_some_and(|member| self.is_drain_interrupted(&member));
        if !is_interrupted || fail_point("predecessors_may_reconnect") {
            self.actions.departures.lose(id);
        }
    }

    fn is_drain_interrupted(&self, member: &Member) -> bool {
        let is_recovering = self.prepare.is_recovering();
        member.drain_interrupted_at(is_recovering).is_some()
    }

    /// Handles a member's goodbye message.
    pub(crate) fn goodbye(&self, member: &Arc<Member>, reason: &ByeReason) {
        self.actions.departures.goodbye(member, reason);
    }
}
