//! The membership view, kept with real members over real links.
//!
//! What is wanted of the view is entered at once and sent out; callers who may
//! go on only when it is committed wait for that. See [`infinicache_membership`] for the rules.

mod view_state;

use std::{
    sync::Arc,
    time::{Duration, Instant},
};

use infinicache_engine::NodeLink;
use infinicache_host::{fail_point, stall_point, sync_point, task, watch};
use infinicache_membership::readmission::{ReadmissionOutcome, TooManyRemoved};
use infinicache_platform::witness::Electorate;
use infinicache_wire::{InstanceId, MemberId, MembershipView as Document, Reply, Request};
use parking_lot::{Mutex, MutexGuard};
use tokio::time;
use tracing::{debug, info, warn};

use self::view_state::ViewState;
pub(crate) use self::view_state::WantedElectorate;
use super::{
    events::{PoolEvent, PoolEvents},
    member::Member,
    members::Members,
    metrics::{Metrics, ViewSummary},
    settings::Settings,
};
use crate::{leadership::lease::AnswerLease, node::list::NodeList};

/// How much longer a removal may take to be committed than a silent member to be lost. In a
/// pool of few members the silent ones may be needed for it, until they are.
const REMOVAL_MARGIN: Duration = Duration::from_secs(3);

/// How often a command that waits for the lease looks for it.
const LOOK: Duration = Duration::from_millis(5);

/// Whose chunks count.
#[derive(Debug)]
pub struct Membership {
    state: Mutex<ViewState>,
    changed: watch::Sender<()>,
    lease: Arc<AnswerLease>,
    nodes: Arc<NodeList>,
    members: Arc<Members>,
    events: Arc<PoolEvents>,
    metrics: Arc<Metrics>,
    removal_deadline: Duration,
    /// The length of a lease, if another proxy takes over when that has ended.
    lease_with_peers: Option<Duration>,
}

impl Membership {
    /// No member counts yet.
    pub(crate) fn new(
        settings: &Settings,
        lease: &Arc<AnswerLease>,
        nodes: &Arc<NodeList>,
        members: &Arc<Members>,
        events: &Arc<PoolEvents>,
        metrics: &Arc<Metrics>,
    ) -> Self {
        let (epoch, has_witness) = (settings.epoch.clone(), settings.witness.is_some());
        let state = ViewState::new(settings.parity, settings.lease, epoch, has_witness);
        Self {
            state: Mutex::new(state),
            changed: watch::channel(()).0,
            lease: lease.clone(),
            nodes: nodes.clone(),
            members: members.clone(),
            events: events.clone(),
            metrics: metrics.clone(),
            removal_deadline: settings.timing.lost_after + REMOVAL_MARGIN,
            lease_with_peers: settings.witness.as_ref().map(|_| settings.lease),
        }
    }

    fn state(&self) -> MutexGuard<'_, ViewState> {
        self.state.lock()
    }

    /// Whether whose chunks count does not change here any more.
    fn keeps_its_view(&self) -> bool {
        self.lease.is_fenced() && !fail_point("fenced_keeps_its_view")
    }

    /// Whether all members were lost in silence, so that it is not known which run leads.
    pub(crate) fn is_isolated(&self) -> bool {
        self.state().is_isolated()
    }

    /// Waits until the proxy may answer.
    pub async fn until_may_answer(&self) {
        while !self.lease.may_answer() {
            // Answers to pings are not told of.
            let _ = time::timeout(LOOK, self.changes().changed()).await;
        }
    }

    /// Whether the chunks of a member count.
    pub fn counts(&self, member: &Member) -> bool {
        self.state().view.contains(member.instance) || fail_point("holders_in_force")
    }

    /// Whether the chunks of a member count, or may come to.
    pub fn may_be_member(&self, member: MemberId) -> bool {
        self.state().may_be_member(member)
    }

    /// How many members count, and how that came to be.
    pub fn view(&self) -> ViewSummary {
        let state = self.state();
        let view = &state.view;
        ViewSummary {
            members: view.members().len(),
            unsafe_changes: view.unsafe_changes(),
            is_stable: view.is_stable(),
        }
    }

    /// Told of every change of the committed view.
    pub fn changes(&self) -> watch::Receiver<()> {
        self.changed.subscribe()
    }

    /// Callers may be waiting for changes of members.
    pub fn announce(&self) {
        self.changed.send_replace(());
    }

    /// With no members this run does not answer before one has joined: who was heard of while it
    /// found out what there is may follow another by now.
    pub fn isolate(&self) {
        let mut state = self.state();
        state.isolate();
        self.lease.renew(state.lease());
    }

    /// Begins with the members that a run before had: those of `heard` are linked, unless they have
    /// gone since, and the others gone.
    pub fn succeed(self: &Arc<Self>, last: &Document, heard: &[Arc<Member>]) {
        {
            let mut state = self.state();
            // Who goes from here on is removed once this lock is free.
            let there = heard.iter().filter(|it| self.members.get(it.id).is_some());
            let there: Vec<&Arc<Member>> = there.collect();
            let is_there = |instance| there.iter().any(|it| it.instance == instance);
            state.inherit(last, is_there);
            for member in there {
                state.enter(member, &self.nodes.name(member.node));
            }
        }
        self.advance();
    }

    /// There are no members any more: what this run went by is out of date.
    pub fn reset_view(&self) {
        self.state().reset();
        // No member will store what is waited for.
        self.announce();
    }

    /// The chunks of an instance that has none shall count.
    pub(crate) fn join(self: &Arc<Self>, member: &Member) {
        let name = self.nodes.name(member.node);
        {
            let mut state = self.state();
            // Nothing would ever remove one that has gone since it answered.
            if self.members.get(member.id).is_some() {
                state.enter_alone(member, &name);
            }
        }
        self.advance();
    }

    /// The chunks of a member shall count again, if it `fits` the metadata and was not removed
    /// meanwhile.
    pub fn readmit(self: &Arc<Self>, member: &Member, fits: bool) -> ReadmissionOutcome {
        let name = self.nodes.name(member.node);
        let outcome = {
            let mut state = self.state();
            state.readmit(member, &name, fits && self.members.get(member.id).is_some())
        };
        self.advance();
        outcome
    }

    /// The chunks of `members` shall count no longer; whether that is committed in time.
    pub async fn remove_silent(self: &Arc<Self>, members: &[MemberId]) -> bool {
        let may_be_member = |member: &MemberId| self.may_be_member(*member);
        let members: Vec<_> = members.iter().copied().filter(may_be_member).collect();
        if members.is_empty() {
            return true;
        }
        // Who is gone has no place among those that may come back: a view without it is under way.
        let is_there = |id: &MemberId| self.members.get(*id).is_some();
        let there: Vec<_> = members.iter().copied().filter(is_there).collect();
        // Members that are about to go are soon gone: where all go at once, that is waited for.
        let stays = |id: &MemberId| self.members.get(*id).is_some_and(|it| !it.is_draining());
        let staying: Vec<_> = there.iter().copied().filter(stays).collect();
        if self.keeps_its_view() {
            warn!("members do not answer this run, which a later one has fenced");
            return false;
        }
        let class = |id| self.members.get(id).map(|it| it.class).unwrap_or_default();
        let removed = self.state().remove_silent(&there, &staying, class);
        let removed = match removed {
            Ok(removed) => removed,
            Err(TooManyRemoved(too_many)) => {
                warn!(
                    too_many,
                    "members do not answer, but cannot be done without"
                );
                // This run may be the one that is cut off. Then it ends, and fronts ask the next.
                if let Some(lease) = self
                    .lease_with_peers
                    .filter(|_| !fail_point("errors_wait_for_the_lease"))
                {
                    time::sleep(lease).await;
                    let _ = time::timeout(self.removal_deadline, self.until_may_answer()).await;
                }
                return false;
            }
        };
        for (member, instance) in removed {
            warn!(%member, %instance, "member removed: it does not answer");
            self.metrics.member_removed();
        }
        self.advance();
        if fail_point("removal_committed") {
            return true;
        }
        let removed = self.until_gone(&members);
        time::timeout(self.removal_deadline, removed).await.is_ok()
    }

    /// Members that hold nothing, and are there, shall count no longer.
    pub(crate) fn remove_drained(self: &Arc<Self>, members: &[MemberId]) {
        if !members.is_empty() {
            self.state().remove(members);
            self.advance();
        }
    }

    /// A member is gone for good.
    pub(crate) fn remove_lost(self: &Arc<Self>, member: &Member) {
        let was_entered = self.state().remove_lost(member);
        if was_entered {
            self.advance();
        }
    }

    /// Waits until none of `members` can come to count.
    pub async fn until_gone(&self, members: &[MemberId]) {
        let mut changes = self.changes();
        while members.iter().any(|member| self.may_be_member(*member)) {
            if changes.changed().await.is_err() {
                return;
            }
        }
    }

    /// Waits until all that is wanted of the view is committed.
    pub async fn until_stable(&self) {
        let mut changes = self.changes();
        while !self.state().view.is_stable() {
            if changes.changed().await.is_err() {
                return;
            }
        }
    }

    /// A member answered a ping that was sent at `sent`.
    pub(crate) fn answered(&self, member: &Arc<Member>, sent: Instant) {
        let returns = {
            let mut state = self.state();
            let returns = state.answered(member, sent);
            self.lease.renew(state.lease());
            returns
        };
        if returns {
            info!(member = %member.id, "member answers again");
            self.events.tell(PoolEvent::Returned, member);
        }
    }

    /// A member is linked again, or may have missed something for another reason.
    pub fn returned(&self, member: &Arc<Member>) {
        if self.state().readmission.reconnected(member.id) {
            self.events.tell(PoolEvent::Returned, member);
        }
    }

    /// Asks linked members that have not stored the view that is proposed.
    pub(crate) fn propagate(self: &Arc<Self>) {
        if self.keeps_its_view() {
            return;
        }
        let mut state = self.state();
        if !state.may_have_members() {
            return;
        }
        let Some((number, document, to)) = state.proposal() else {
            return;
        };
        for instance in to {
            let member = self.members.of_instance(instance);
            let Some(link) = member.and_then(|member| member.link()) else {
                continue;
            };
            if state.begin_to_ask(instance, number) {
                let (membership, document) = (self.clone(), document.clone());
                task::spawn(async move {
                    stall_point("store_view").await;
                    let reply = link.call(Request::StoreView(document)).await;
                    membership.asked(instance, number, &reply);
                });
            }
        }
    }

    /// A member answered whether it has stored a view.
    fn asked(self: &Arc<Self>, instance: InstanceId, number: u64, reply: &Reply) {
        let is_stored = matches!(reply, Reply::Done { .. });
        self.state().asked(instance, number, is_stored);
        if is_stored {
            self.advance();
        } else {
            // With the next tick it is asked again.
            debug!(%instance, ?reply, "view not stored");
        }
    }

    /// Goes on with the view after something has changed.
    fn advance(self: &Arc<Self>) {
        if self.keeps_its_view() {
            return;
        }
        let settled = {
            let mut state = self.state();
            if !state.view.advance() {
                let waits_for_witness = state.view.unconfirmed().is_some();
                drop(state);
                if waits_for_witness {
                    self.announce();
                }
                return self.propagate();
            }
            self.lease.renew(state.lease());
            if state.was_unsafe() {
                let members = state.view.members().len();
                tracing::error!(
                    event = "unsafe_view_change",
                    members,
                    "too many members are lost for a quorum to store the view: the pool goes on with the rest"
                );
            }
            state.forget(|member| self.members.get(member).is_some());
            state.settled()
        };
        // That it is committed need not reach every member: it spares a later run a question.
        for member in settled.iter().flat_map(|_| self.members.all()) {
            let (Some(link), Some(document)) = (member.link(), settled.clone()) else {
                continue;
            };
            task::spawn(async move {
                sync_point("store_view").await;
                link.call(Request::StoreView(document)).await
            });
        }
        self.announce();
        self.nodes.tell_all();
        self.propagate();
    }
}

/// Members have answered requests: each may be relied on from when the last of them was sent.
pub(crate) fn renew_lease(membership: &Membership) {
    let members = membership.members.all();
    let mut state = membership.state();
    for member in members {
        if let Some(sent) = member.link().and_then(|link| link.mux().vouched()) {
            state.renewed(&member, sent);
        }
    }
    membership.lease.renew(state.lease());
}

/// The members that grant the lease.
pub fn voters(membership: &Membership) -> Vec<Arc<Member>> {
    let mut members = membership.members.all();
    let state = membership.state();
    members.retain(|it| state.view.voters().contains(&it.instance));
    members
}

/// This run leads no more, and never answers again.
pub(crate) fn give_up_lease(membership: &Membership) {
    let _no_renewal = membership.state();
    membership.lease.resign();
}

/// The membership of a pool that has a witness.
#[derive(Clone, Debug)]
pub(crate) struct WitnessedMembership(pub(super) Arc<Membership>);

impl WitnessedMembership {
    /// Whether any member counts.
    pub(crate) fn has_members(&self) -> bool {
        self.0.view().members > 0
    }

    /// Told of every change of the committed view, and when one waits for the witness.
    pub(crate) fn changes(&self) -> watch::Receiver<()> {
        self.0.changes()
    }

    /// What the witness is to say.
    pub(crate) fn electorate(&self) -> WantedElectorate {
        self.0.state().electorate()
    }

    /// It is about to.
    pub(crate) fn expect(&self, electorate: Electorate) {
        // That there are members holds once it is written, that there are none from now on.
        if electorate == Electorate::Nobody {
            self.0.state().witness = Some(electorate);
        }
    }

    /// It does.
    pub(crate) fn says(&self, wanted: WantedElectorate) {
        self.0.state().witnessed(wanted);
        self.0.advance();
    }
}
