//! The instances that have replied in the prepare phase, and their promises to previous leaders.

use std::{
    collections::{BTreeMap, BTreeSet},
    time::Instant,
};

use infinicache_wire::{
    InstanceId, MembershipView, ViewId,
    view::{ViewMember, voters},
};

use crate::quorum::write_quorum;

/// An instance that has replied.
#[derive(Debug)]
pub(super) struct Responder {
    pub(super) node: String,
    /// The instance's pod, or empty if unknown.
    pub(super) pod: String,
    pub(super) view: Option<MembershipView>,
    /// The expiry of the last lease that it granted.
    pub(super) lease_ends: Option<Instant>,
    pub(super) replied_at: Instant,
}

/// The instances that follow this leader.
#[derive(Debug, Default)]
pub(super) struct Responders(BTreeMap<InstanceId, Responder>);

impl Responders {
    /// Adds an instance. Only its first reply counts, since earlier promises cannot change.
    pub(super) fn insert(&mut self, instance: InstanceId, responder: Responder) {
        self.0.entry(instance).or_insert(responder);
    }

    pub(super) fn all(&self) -> impl Iterator<Item = &Responder> {
        self.0.values()
    }

    pub(super) fn instances(&self) -> impl Iterator<Item = InstanceId> {
        self.0.keys().copied()
    }

    /// Returns whether `instance` has replied.
    pub(super) fn contains(&self, instance: InstanceId) -> bool {
        self.0.contains_key(&instance)
    }

    /// Returns how many of `members` have replied.
    pub(super) fn count(&self, members: &[ViewMember]) -> usize {
        let heard = members.iter().filter(|it| self.contains(it.instance));
        heard.count()
    }

    /// Returns when the last of `members` that has replied did so.
    pub(super) fn last_reply(&self, members: &[ViewMember]) -> Option<Instant> {
        let responders = members.iter().filter_map(|it| self.0.get(&it.instance));
        responders.map(|it| it.replied_at).max()
    }

    /// Returns the names of the nodes that have replied.
    pub(super) fn names(&self) -> BTreeSet<&str> {
        self.0.values().map(|it| &*it.node).collect()
    }

    /// Returns the other instances of `member`'s node that have replied.
    pub(super) fn successors(&self, member: &ViewMember) -> impl Iterator<Item = &Responder> {
        let others = self.0.iter().filter(|it| *it.0 != member.instance);
        others.map(|(_, it)| it).filter(|it| it.node == member.node)
    }

    /// Returns when the last lease granted by the members of `view` expires.
    pub(super) fn leases_end(&self, view: &MembershipView) -> Option<Instant> {
        let members = view.members.iter().chain(&view.old_members);
        let responders = members.filter_map(|it| self.0.get(&it.instance));
        responders.filter_map(|it| it.lease_ends).max()
    }

    /// Returns the latest reported view. If that is a proposal that too few members stored for it
    /// to have been committed, returns the view before it.
    ///
    /// A leader that is being replaced may mistake the members that left it for unresponsive, and
    /// propose to remove them. Accepting that proposal would discard their chunks.
    ///
    /// The witness has confirmed `min_view`, which therefore needed no quorum, and has replaced all views before it.
    ///
    /// A view without members counts as none. The members that joined after it needed no quorum of it, so only they
    /// know of the later views, and every node must be asked.
    pub(super) fn view(&self, min_view: ViewId) -> Option<MembershipView> {
        let views = self.0.values().filter_map(|it| it.view.as_ref());
        let latest = views.reduce(|latest, it| if it.supersedes(latest) { it } else { latest })?;
        if latest.id < min_view {
            return None;
        }
        if latest.old_members.is_empty() || latest.id == min_view || self.may_be_committed(latest) {
            return (!latest.members.is_empty()).then(|| latest.clone());
        }
        Some(MembershipView {
            members: latest.old_members.clone(),
            old_members: Vec::new(),
            ..*latest
        })
    }

    /// Returns whether quorums of both the old and the new members may have stored `proposal`. A
    /// member that replied with another view will never store it.
    fn may_be_committed(&self, proposal: &MembershipView) -> bool {
        let may_have_stored = |it: &&ViewMember| {
            let responder = self.0.get(&it.instance);
            let reported = responder.map(|it| it.view.as_ref().map(|it| it.id));
            reported.is_none_or(|id| id == Some(proposal.id))
        };
        [&proposal.members, &proposal.old_members]
            .map(|it| voters(it))
            .iter()
            .all(|members| {
                let stored = members.iter().filter(may_have_stored).count();
                stored >= write_quorum(members.len(), proposal.parity)
            })
    }
}
