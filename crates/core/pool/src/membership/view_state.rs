//! The committed and desired state of the membership view, which one lock protects.

use std::{
    collections::{BTreeMap, BTreeSet},
    time::{Duration, Instant},
};

use infinicache_host::{clock, fail_point};
use infinicache_membership::{
    Epoch,
    joint_view::JointView,
    leader_lease::{LeaderLease, LeaseStatus},
    readmission::{Readmission, ReadmissionOutcome, TooManyRemoved},
};
use infinicache_platform::witness::Electorate;
use infinicache_wire::{
    InstanceId, MemberId, MembershipView, NodeClass, ViewId,
    view::{ViewMember, voters},
};

use crate::member::Member;

/// The view, which lists instances, and the mapping of members to those instances.
#[derive(Debug)]
pub(super) struct ViewState {
    pub(super) view: JointView<InstanceId>,
    pub(super) readmission: Readmission<MemberId>,
    lease: LeaderLease<InstanceId>,
    /// The node name of each instance.
    names: BTreeMap<InstanceId, String>,
    /// The instance of each member that is in the view or may enter it.
    instances: BTreeMap<MemberId, InstanceId>,
    /// The requests to store a view that are in flight, by instance and view number.
    in_flight: BTreeSet<(InstanceId, u64)>,
    unsafe_changes: u64,
    epoch: Epoch,
    /// The view that this leader has recovered.
    pub(super) inherited: Option<ViewId>,
    pub(super) parity: usize,
    /// True if the view records hosts, and its quorums survive the loss of one.
    pub(super) survives_host: bool,
    /// The electorate that the witness has recorded, if there is a witness.
    pub(super) witness: Option<Electorate>,
}

/// The electorate that the witness should record.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct WantedElectorate {
    pub(crate) electorate: Electorate,
    /// The number of a proposal that cannot be committed until it has.
    pub(crate) proposal: Option<u64>,
}

impl ViewState {
    /// Creates an empty view. `witness` is true if the pool has one.
    pub(super) fn new(parity: usize, lease: Duration, epoch: Epoch, witness: bool) -> Self {
        let max_removed = if fail_point("no_more_removed_than_parity") {
            usize::MAX
        } else {
            parity
        };
        let view = JointView::new(parity);
        Self {
            view: if witness { view.witnessed() } else { view },
            readmission: Readmission::new(max_removed),
            lease: LeaderLease::new(lease),
            names: BTreeMap::new(),
            instances: BTreeMap::new(),
            in_flight: BTreeSet::new(),
            unsafe_changes: 0,
            epoch,
            inherited: None,
            parity,
            survives_host: false,
            witness: witness.then_some(Electorate::Nobody),
        }
    }

    /// Returns the electorate that the witness should record.
    pub(super) fn electorate(&self) -> WantedElectorate {
        let proposal = self.view.unconfirmed();
        let electorate = if self.view.is_about_to_be_empty() {
            Electorate::Nobody
        } else if proposal.is_some() {
            Electorate::Minority
        } else {
            Electorate::Members
        };
        WantedElectorate {
            electorate,
            proposal,
        }
    }

    /// Records that the witness has stored `wanted`.
    pub(super) fn witnessed(&mut self, wanted: WantedElectorate) {
        self.witness = self.witness.map(|_| wanted.electorate);
        if let Some(number) = wanted.proposal {
            self.view.confirm(number);
        }
    }

    /// Returns whether views may be proposed. A witness must first record that there are members.
    pub(super) fn may_have_members(&self) -> bool {
        self.witness != Some(Electorate::Nobody) || fail_point("members_are_witnessed")
    }

    /// Returns whether a member is in the view, or may yet enter it.
    pub(super) fn may_be_member(&self, member: MemberId) -> bool {
        let instance = self.instances.get(&member);
        let may_be_member = instance.is_some_and(|instance| self.view.may_be_member(*instance));
        // A member must receive every change while it is being reconciled.
        may_be_member || self.readmission.is_returning(member)
    }

    /// Returns the status of the lease that the members grant.
    pub(super) fn lease(&self) -> LeaseStatus {
        match self.lease.status(self.view.voters()) {
            // Without members, the witness decides who leads.
            LeaseStatus::None if self.witness.is_some() && self.view.members().is_empty() => {
                LeaseStatus::NotNeeded
            }
            status => status,
        }
    }

    /// Returns whether all members were lost without a goodbye, so that the leader is unknown.
    pub(super) fn is_isolated(&self) -> bool {
        self.view.members().is_empty() && self.lease() == LeaseStatus::None
    }

    /// Records that all known members may have switched to another leader.
    pub(super) fn isolate(&mut self) {
        if !fail_point("no_lease_after_losing_all") {
            self.lease.isolate();
        }
    }

    /// Inherits the previous leader's view. Members that are not present are marked as lost.
    pub(super) fn inherit(
        &mut self,
        last: &MembershipView,
        is_present: impl Fn(InstanceId) -> bool,
    ) {
        let instances = |entries: &[ViewMember]| entries.iter().map(|it| it.instance).collect();
        let (members, old_members) = (instances(&last.members), instances(&last.old_members));
        self.view.inherit(members, old_members);
        self.inherited = Some(last.id);
        self.view
            .inherit_voters([&last.members, &last.old_members].map(|it| instances(&voters(it))));
        // The previous leader wrote to the witness before it added its first member.
        self.witness = self.witness.map(|_| Electorate::Members);
        for entry in last.members.iter().chain(&last.old_members) {
            self.names.insert(entry.instance, entry.node.clone());
            if !is_present(entry.instance) {
                self.view.lost(entry.instance);
            }
        }
    }

    /// Removes all members.
    pub(super) fn reset(&mut self) {
        self.view.reset_view();
        self.instances.clear();
        self.inherited = None;
        // An empty start records that there are no members, so the first to join must wait for the witness.
        self.witness = self.witness.map(|_| Electorate::Nobody);
    }

    /// Requests that a member be added to the view.
    pub(super) fn add(&mut self, member: &Member, name: &str) {
        self.names.insert(member.instance, name.to_owned());
        self.instances.insert(member.id, member.instance);
        self.lease
            .record_ping(member.instance, member.since, clock::boottime());
        self.view.join(member.instance);
        self.view.classify(member.instance, member.class);
        self.update_host(member);
    }

    /// Records a member's current host. Returns whether that requires a new view.
    pub(super) fn update_host(&mut self, member: &Member) -> bool {
        self.survives_host && self.view.set_host(member.instance, &member.site().host)
    }

    /// Requests that a member be added, and forgets any earlier member ID of its instance. The
    /// chunks that it held under that ID are gone.
    pub(super) fn add_replacing(&mut self, member: &Member, name: &str) {
        self.instances
            .retain(|_, instance| *instance != member.instance);
        self.add(member, name);
    }

    /// Records the end of a reconciliation. The member rejoins the view if it `fits` the metadata.
    pub(super) fn readmit(
        &mut self,
        member: &Member,
        name: &str,
        fits: bool,
    ) -> ReadmissionOutcome {
        let outcome = self.readmission.reconciled(member.id, fits);
        if outcome == ReadmissionOutcome::Joins {
            self.add_replacing(member, name);
        }
        outcome
    }

    /// Requests the removal of the unresponsive members in `present`, or only of those in `staying`
    /// if that would be too many. Returns the removed members with their instances.
    pub(super) fn remove_unresponsive(
        &mut self,
        present: &[MemberId],
        staying: &[MemberId],
        class: impl Fn(MemberId) -> NodeClass,
    ) -> Result<Vec<(MemberId, InstanceId)>, TooManyRemoved> {
        let removed = match self.readmission.remove(present, &class) {
            Ok(()) => present,
            Err(_) if self.readmission.remove(staying, &class).is_ok() => staying,
            Err(too_many) => return Err(too_many),
        };
        let instance = |member: &MemberId| Some((*member, *self.instances.get(member)?));
        let removed: Vec<_> = removed.iter().filter_map(instance).collect();
        for (_, instance) in &removed {
            self.view.remove(*instance);
        }
        Ok(removed)
    }

    /// Requests that `members` be removed from the view.
    pub(super) fn remove(&mut self, members: &[MemberId]) {
        for member in members {
            if let Some(instance) = self.instances.get(member) {
                self.view.remove(*instance);
            }
        }
    }

    /// Records that a member is permanently lost. Returns whether it had been added.
    pub(super) fn remove_lost(&mut self, member: &Member) -> bool {
        self.readmission.forget(member.id);
        let Some(instance) = self.instances.get(&member.id).copied() else {
            return false;
        };
        if member.has_left() {
            self.view.departed(instance);
        } else {
            self.view.lost(instance);
        }
        // Trust a goodbye only while the member's lease is valid. If this leader was paused, the
        // goodbye may be old, and the member may have followed another leader since.
        let said_goodbye =
            member.is_draining() && self.lease.is_follower(instance, clock::boottime());
        if said_goodbye || fail_point("no_lease_after_losing_all") {
            self.lease.forget(instance);
        } else {
            self.lease.lost(instance);
        }
        true
    }

    /// Records a reply to a ping sent at `sent`. Returns whether to start reconciling the member.
    pub(super) fn record_ping_reply(&mut self, member: &Member, sent: Instant) -> bool {
        self.lease
            .record_ping(member.instance, sent, clock::boottime());
        let is_known = self.instances.contains_key(&member.id);
        // Wait until its removal is committed: operations that rely on the removal may still be
        // acknowledged.
        let is_out = !self.view.may_be_member(member.instance);
        let is_out = is_known && (is_out || fail_point("readmitted_after_removal"));
        let may_join = is_out && !member.is_draining();
        self.readmission.record_reply(member.id, may_join)
    }

    /// Records a member's reply to another request sent at `sent`.
    pub(super) fn renewed(&mut self, member: &Member, sent: Instant) {
        self.lease.renewed(member.instance, sent);
    }

    /// Returns the proposed view with its number, and the instances that have yet to store it.
    pub(super) fn proposal(&self) -> Option<(u64, MembershipView, Vec<InstanceId>)> {
        let (proposal, to) = self.view.to_send()?;
        let number = proposal.number;
        let document = self.document(
            number,
            entries(self, &proposal.members, &proposal.voters),
            entries(self, self.view.members(), self.view.voters()),
        );
        Some((number, document, to))
    }

    /// Records a request to store a view. Returns `false` if the same one is already in flight.
    pub(super) fn begin_store(&mut self, instance: InstanceId, number: u64) -> bool {
        self.in_flight.insert((instance, number))
    }

    /// Records the result of a request to store a view.
    pub(super) fn finish_store(&mut self, instance: InstanceId, number: u64, is_stored: bool) {
        self.in_flight.remove(&(instance, number));
        if is_stored {
            self.view.stored(instance, number);
        }
    }

    /// Returns whether a change was committed without a quorum since the last call.
    pub(super) fn was_unsafe(&mut self) -> bool {
        let unsafe_changes = self.view.unsafe_changes();
        unsafe_changes > std::mem::replace(&mut self.unsafe_changes, unsafe_changes)
    }

    /// Drops the entries of members that are not present and can no longer enter the view.
    pub(super) fn forget(&mut self, is_present: impl Fn(MemberId) -> bool) {
        let Self {
            view,
            names,
            instances,
            ..
        } = self;
        let may_be_member = |instance: &InstanceId| view.may_be_member(*instance);
        instances.retain(|id, instance| may_be_member(instance) || is_present(*id));
        names.retain(|instance, _| {
            may_be_member(instance) || instances.values().any(|known| known == instance)
        });
    }

    /// Returns the committed view, unless a change is pending.
    pub(super) fn settled(&self) -> Option<MembershipView> {
        let is_settled = self.view.to_send().is_none();
        is_settled.then(|| {
            self.document(
                self.view.number(),
                entries(self, self.view.members(), self.view.voters()),
                Vec::new(),
            )
        })
    }

    fn document(
        &self,
        number: u64,
        members: Vec<ViewMember>,
        old_members: Vec<ViewMember>,
    ) -> MembershipView {
        MembershipView {
            id: ViewId {
                epoch: self.epoch.get(),
                number,
            },
            parity: self.parity,
            members,
            old_members,
        }
    }
}

fn entries(
    state: &ViewState,
    members: &BTreeSet<InstanceId>,
    voters: &BTreeSet<InstanceId>,
) -> Vec<ViewMember> {
    let entry = |instance: &InstanceId| ViewMember {
        node: state.names.get(instance).cloned().unwrap_or_default(),
        instance: *instance,
        learner: !voters.contains(instance),
        host: state.view.host(*instance).map(str::to_owned),
    };
    members.iter().map(entry).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::fixture::NodeScript;

    #[test]
    fn members_wait_for_the_witness_after_an_inherited_view_is_discarded() {
        let mut state = ViewState::new(0, Duration::from_secs(2), Epoch::new(1, 0), true);
        let view = NodeScript::default().promise().view.unwrap();
        state.inherit(&view, |_| true);
        assert!(state.may_have_members());
        state.reset();
        assert!(!state.may_have_members());
    }
}
