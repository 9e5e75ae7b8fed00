//! Replicates the membership view to the members over their links.
//!
//! A change is recorded and proposed immediately. Callers that depend on it wait until it is
//! committed. See [`infinicache_membership`] for the rules.

mod view_state;

use std::{
    sync::Arc,
    time::{Duration, Instant},
};

use infinicache_engine::NodeLink;
use infinicache_host::{boxed, fail_point, stall_point, sync_point, task, watch};
use infinicache_membership::readmission::{ReadmissionOutcome, TooManyRemoved};
use infinicache_platform::witness::Electorate;
use infinicache_wire::{InstanceId, MemberId, MembershipView as Document, Reply, Request, ViewId};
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
use crate::{leadership::lease::ServingLease, node::list::NodeList};

/// The time allowed for committing a removal, in addition to `lost_after`. In a small pool, the
/// quorum may need the unresponsive members until they are declared lost.
const REMOVAL_MARGIN: Duration = Duration::from_secs(3);

/// How often a waiting request checks the lease.
const LEASE_POLL_INTERVAL: Duration = Duration::from_millis(5);

/// The membership view, which lists the members whose chunks are valid.
#[derive(Debug)]
pub struct Membership {
    state: Mutex<ViewState>,
    changed: watch::Sender<()>,
    lease: Arc<ServingLease>,
    nodes: Arc<NodeList>,
    members: Arc<Members>,
    events: Arc<PoolEvents>,
    metrics: Arc<Metrics>,
    removal_deadline: Duration,
    /// The lease length, if there are peers that take over when it expires.
    lease_with_peers: Option<Duration>,
}

impl Membership {
    /// Creates an empty view.
    pub(crate) fn new(
        settings: &Settings,
        lease: &Arc<ServingLease>,
        nodes: &Arc<NodeList>,
        members: &Arc<Members>,
        events: &Arc<PoolEvents>,
        metrics: &Arc<Metrics>,
    ) -> Self {
        let (epoch, has_witness) = (settings.epoch.clone(), settings.witness.is_some());
        let mut state = ViewState::new(settings.parity, settings.lease, epoch, has_witness);
        state.survives_host = settings.survive_host;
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

    /// Returns whether the view must no longer change, because this leader is fenced.
    fn is_frozen(&self) -> bool {
        self.lease.is_fenced() && !fail_point("fenced_keeps_its_view")
    }

    /// Returns whether all members were lost without a goodbye, so that the leader is unknown.
    pub(crate) fn is_isolated(&self) -> bool {
        self.state().is_isolated()
    }

    /// Waits until the proxy may serve requests.
    pub async fn until_may_serve(&self) {
        while !self.lease.may_serve() {
            // Ping replies renew the lease without a notification, so poll as well.
            let _ = time::timeout(LEASE_POLL_INTERVAL, self.changes().changed()).await;
        }
    }

    /// Returns whether a member is in the committed view, so that its chunks are valid.
    pub fn is_in_view(&self, member: &Member) -> bool {
        self.state().view.contains(member.instance) || fail_point("holders_in_force")
    }

    /// Returns whether a member is in the view, or may yet enter it.
    pub fn may_be_member(&self, member: MemberId) -> bool {
        self.state().may_be_member(member)
    }

    /// Returns a summary of the view.
    pub fn view(&self) -> ViewSummary {
        let state = self.state();
        let view = &state.view;
        ViewSummary {
            members: view.members().len(),
            unsafe_changes: view.unsafe_changes(),
            is_stable: view.is_stable(),
        }
    }

    /// Returns a receiver that is notified when the committed view changes, or a change waits for the witness.
    pub fn changes(&self) -> watch::Receiver<()> {
        self.changed.subscribe()
    }

    /// Wakes all tasks that wait on [`changes`](Self::changes).
    pub fn notify_waiters(&self) {
        self.changed.send_replace(());
    }

    /// Prevents a leader without members from serving requests until one has joined. The instances
    /// that replied during recovery may follow another leader by now.
    pub fn isolate(&self) {
        let mut state = self.state();
        state.isolate();
        self.lease.renew(state.lease());
    }

    /// Inherits the previous leader's view. The members in `replied` are kept unless they have been
    /// lost since, and all others are treated as lost.
    pub fn inherit_view(self: &Arc<Self>, last: &Document, replied: &[Arc<Member>]) {
        {
            let mut state = self.state();
            // Check under the lock: a member that is lost after this is removed by `remove_lost`.
            let present = replied
                .iter()
                .filter(|it| self.members.get(it.id).is_some());
            let present: Vec<&Arc<Member>> = present.collect();
            let is_present = |instance| present.iter().any(|it| it.instance == instance);
            state.inherit(last, is_present);
            for member in present {
                state.add(member, &self.nodes.name(member.node));
            }
        }
        // The nodes that have not answered yet may share the fate of the absent members.
        if replied.len() < last.members.len() && !fail_point("absent_members_are_doubtful") {
            for node in self.nodes.all().iter() {
                node.state().lifecycle.missed_recovery();
            }
        }
        self.advance();
    }

    /// Discards the view, because the state that it was derived from is stale.
    pub fn reset_view(&self) {
        self.state().reset();
        // Wake the tasks that wait for a commit, which will now never happen.
        self.notify_waiters();
    }

    /// Proposes adding an empty member to the view.
    pub(crate) fn join(self: &Arc<Self>, member: &Member) {
        let name = self.nodes.name(member.node);
        {
            let mut state = self.state();
            // If it was lost since it replied, nothing would ever remove it from the view again.
            if self.members.get(member.id).is_some() {
                state.add_replacing(member, &name);
            }
        }
        self.advance();
    }

    /// Proposes adding a reconciled member back to the view, if it `fits` the metadata and was not
    /// removed again in the meantime.
    pub fn readmit(self: &Arc<Self>, member: &Member, fits: bool) -> ReadmissionOutcome {
        let name = self.nodes.name(member.node);
        let outcome = {
            let mut state = self.state();
            state.readmit(member, &name, fits && self.members.get(member.id).is_some())
        };
        self.advance();
        outcome
    }

    /// Removes unresponsive `members` from the view. Returns whether that was committed in time.
    #[boxed]
    pub async fn remove_unresponsive<'a>(self: &'a Arc<Self>, members: &'a [MemberId]) -> bool {
        let may_be_member = |member: &MemberId| self.may_be_member(*member);
        let members: Vec<_> = members.iter().copied().filter(may_be_member).collect();
        if members.is_empty() {
            return true;
        }
        // Lost members cannot return, and a view without them has already been proposed.
        let is_present = |id: &MemberId| self.members.get(*id).is_some();
        let present: Vec<_> = members.iter().copied().filter(is_present).collect();
        // Draining members will exit soon. If too many are draining to remove them, wait for that.
        let stays = |id: &MemberId| self.members.get(*id).is_some_and(|it| !it.is_draining());
        let staying: Vec<_> = present.iter().copied().filter(stays).collect();
        if self.is_frozen() {
            warn!("cannot remove unresponsive members: fenced by a newer leader");
            return false;
        }
        let class = |id| self.members.get(id).map(|it| it.class).unwrap_or_default();
        let removed = self.state().remove_unresponsive(&present, &staying, class);
        let removed = match removed {
            Ok(removed) => removed,
            Err(TooManyRemoved(too_many)) => {
                warn!(
                    too_many,
                    "cannot remove unresponsive members: that would exceed the parity"
                );
                // This leader may be the partitioned one. Delay the error for a lease: if the term
                // ends meanwhile, fronts retry with the next leader instead of failing.
                if let Some(lease) = self
                    .lease_with_peers
                    .filter(|_| !fail_point("errors_wait_for_the_lease"))
                {
                    time::sleep(lease).await;
                    let _ = time::timeout(self.removal_deadline, self.until_may_serve()).await;
                }
                return false;
            }
        };
        for (member, instance) in removed {
            warn!(%member, %instance, "removing an unresponsive member from the view");
            self.metrics.member_removed();
        }
        self.advance();
        if fail_point("removal_committed") {
            return true;
        }
        // Until the removal is committed, a new leader could still trust these members' chunks.
        let removed = self.until_removed(&members);
        time::timeout(self.removal_deadline, removed).await.is_ok()
    }

    /// Proposes removing `members`, which are empty but still connected, from the view.
    pub(crate) fn remove_drained(self: &Arc<Self>, members: &[MemberId]) {
        if !members.is_empty() {
            self.state().remove(members);
            self.advance();
        }
    }

    /// Proposes removing a permanently lost member from the view.
    pub(crate) fn remove_lost(self: &Arc<Self>, member: &Member) {
        if member.has_left() {
            self.lease.begin_transition();
        }
        let was_entered = self.state().remove_lost(member);
        if was_entered {
            self.advance();
        }
    }

    /// Waits until none of `members` is in the view or may enter it.
    pub async fn until_removed(&self, members: &[MemberId]) {
        let mut changes = self.changes();
        while members.iter().any(|member| self.may_be_member(*member)) {
            if changes.changed().await.is_err() {
                return;
            }
        }
    }

    /// Waits until all requested changes are committed.
    pub async fn until_stable(&self) {
        let mut changes = self.changes();
        while !self.state().view.is_stable() {
            if changes.changed().await.is_err() {
                return;
            }
        }
    }

    /// Records a member's reply to a ping sent at `sent`, and renews the lease.
    pub(crate) fn record_ping_reply(&self, member: &Arc<Member>, sent: Instant) {
        let returns = {
            let mut state = self.state();
            let returns = state.record_ping_reply(member, sent);
            self.lease.renew(state.lease());
            returns
        };
        if returns {
            info!(member = %member.id, "removed member is responding again");
            self.events.push(PoolEvent::Returned, member);
        }
    }

    /// Requests the reconciliation of a member that has reconnected, or may have missed changes for
    /// another reason.
    pub fn returned(&self, member: &Arc<Member>) {
        if self.state().readmission.reconnected(member.id) {
            self.events.push(PoolEvent::Returned, member);
        }
    }

    /// Sends the proposed view to the connected members that have not stored it yet.
    pub(crate) fn propagate(self: &Arc<Self>) {
        if self.is_frozen() {
            return;
        }
        let mut state = self.state();
        if !state.may_have_members() {
            // The witness must learn of members first, or a new leader would skip recovery.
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
            if state.begin_store(instance, number) {
                let (membership, document) = (self.clone(), document.clone());
                task::spawn(async move {
                    stall_point("store_view").await;
                    let reply = link.call(Request::StoreView(document)).await;
                    membership.handle_store_reply(instance, number, &reply);
                });
            }
        }
    }

    /// Handles a member's reply to a request to store a view.
    fn handle_store_reply(self: &Arc<Self>, instance: InstanceId, number: u64, reply: &Reply) {
        let is_stored = matches!(reply, Reply::Done { .. });
        self.state().finish_store(instance, number, is_stored);
        if is_stored {
            self.advance();
        } else {
            // The next tick retries.
            debug!(%instance, ?reply, "member did not store the view");
        }
    }

    /// Commits the proposed view if it has a quorum, and proposes the next one if needed.
    fn advance(self: &Arc<Self>) {
        if self.is_frozen() {
            return;
        }
        let settled = {
            let mut state = self.state();
            if !state.view.advance() {
                let waits_for_witness = state.view.unconfirmed().is_some();
                drop(state);
                if waits_for_witness {
                    self.notify_waiters();
                }
                return self.propagate();
            }
            // The voters may have changed, and with them the majority that grants the lease.
            self.lease.renew(state.lease());
            if state.was_unsafe() {
                let members = state.view.members().len();
                tracing::error!(
                    event = "unsafe_view_change",
                    members,
                    "too few members are left for a quorum; changing the view without one"
                );
            }
            state.forget(|member| self.members.get(member).is_some());
            state.settled()
        };
        // Announcing the commit is best effort: it only saves the next leader some queries.
        for member in settled.iter().flat_map(|_| self.members.all()) {
            let (Some(link), Some(document)) = (member.link(), settled.clone()) else {
                continue;
            };
            task::spawn(async move {
                sync_point("store_view").await;
                link.call(Request::StoreView(document)).await
            });
        }
        self.notify_waiters();
        self.nodes.notify_all();
        self.propagate();
    }

    /// Renews the lease from the members' replies to ordinary requests. Each reply counts from the
    /// time that its request was sent.
    pub(crate) fn renew_lease(&self) {
        let members = self.members.all();
        let mut state = self.state();
        for member in members {
            if let Some(sent) = member.link().and_then(|link| link.mux().vouched()) {
                state.renewed(&member, sent);
            }
        }
        self.lease.renew(state.lease());
    }

    /// Proposes a new view if a member's host has become known since it joined.
    pub(crate) fn update_hosts(self: &Arc<Self>) {
        for member in self.members.all() {
            if self.state().update_host(&member) {
                self.advance();
            }
        }
    }

    /// Returns the members that grant the lease.
    pub fn voters(&self) -> Vec<Arc<Member>> {
        let mut members = self.members.all();
        let state = self.state();
        members.retain(|it| state.view.voters().contains(&it.instance));
        members
    }

    /// Ends the lease permanently.
    pub(crate) fn give_up_lease(&self) {
        // Renewals hold this lock, so none can overwrite the resignation.
        let _no_renewal = self.state();
        self.lease.resign();
    }
}

/// The operations for the leader's record at the witness.
impl Membership {
    /// Returns whether the view has any members.
    pub(crate) fn has_members(&self) -> bool {
        self.view().members > 0
    }

    /// Returns whether the committed view has enough members for a write with full parity.
    pub(crate) fn can_hold_backlog(&self) -> bool {
        let mut members = self.members.all();
        let state = self.state();
        members.retain(|member| state.view.contains(member.instance) && !member.is_ready_to_exit());
        members.len() > state.parity
    }

    /// Returns the view that this leader has recovered.
    pub(crate) fn inherited_view(&self) -> Option<ViewId> {
        self.state().inherited
    }

    /// Returns a view number that is higher than that of any proposal so far.
    pub(crate) fn next_view_number(&self) -> u64 {
        self.state().view.number() + 1
    }

    /// Returns the electorate that the witness should record.
    pub(crate) fn electorate(&self) -> WantedElectorate {
        self.state().electorate()
    }

    /// Records that `electorate` is about to be written to the witness.
    pub(crate) fn before_write(&self, electorate: Electorate) {
        // A write may succeed even if its reply is lost. So joins are blocked before "no members"
        // is written, but allowed only after "members" is confirmed.
        if electorate == Electorate::Nobody {
            self.state().witness = Some(electorate);
        }
    }

    /// Records that the witness has stored `wanted`, and commits any change that waited for it.
    pub(crate) fn after_write(self: &Arc<Self>, wanted: WantedElectorate) {
        self.state().witnessed(wanted);
        self.advance();
    }
}
