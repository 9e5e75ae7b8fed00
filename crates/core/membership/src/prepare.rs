//! The prepare phase, in which a new leader collects the members' state until it can take over.
//!
//! The leader wakes every node that it knows. Each instance that connects and follows it reports
//! the latest view that it has stored. The latest reported view is accepted once:
//!
//! 1. a read quorum of its members has replied, so any later committed view would be known;
//! 2. enough of them follow this leader, or were replaced, that no previous leader can obtain a
//!    lease, and the leases that they report have expired;
//! 3. the members that have not replied are known to be replaced, or the wait has timed out.
//!
//! The wait times out after a deadline if the missing members are within the parity, or share a host
//! that the values were stored to survive. Otherwise it ends only when they are presumed dead. If
//! conditions 1 and 2 still do not hold, the leader trusts no member: the pool's contents are lost,
//! and the loss is counted.
//!
//! Condition 1 does not cover a view that was committed without a majority, so the witness records that one. An
//! instance that reports an older view counts as one without a view.
//!
//! A node that is in contact with another leader reports that instead of following this one. If
//! such reports continue after any dead leader's lease would have expired, this leader aborts.
//!
//! Nodes of another release may have no protocol version in common with this leader. Their data is
//! not discarded for that reason: if values depend on them, the leader exits instead.
//!
//! Discovery may report all pods, including terminating ones. An instance is known to have exited
//! if its node has no pod, or if each of its node's pods replied as another instance. The pod list
//! is taken after this leader started, so pods started later know of no previous leader. The list
//! does not show what the exited instances knew, so condition 1 still applies.

mod other_leader;
mod responders;

use std::{
    collections::{BTreeMap, BTreeSet},
    time::{Duration, Instant},
};

use infinicache_host::fail_point;
use infinicache_wire::{
    InstanceId, MembershipView, ViewId,
    view::{PromiseInfo, ViewMember, voters},
};

use self::{
    other_leader::OtherLeader,
    responders::{Responder, Responders},
};
use super::quorum::{fence, read_quorum};

/// The timeouts of the prepare phase.
#[derive(Clone, Copy, Debug)]
pub struct PrepareTimeouts {
    /// How long a previous leader's lease may last if no node reports it, because all were
    /// replaced. `None` if that leader is known to have exited, which ends its leases.
    pub lease: Option<Duration>,
    /// How long a member may take to connect after its successor did. It is no longer woken, but
    /// finds this leader by itself.
    pub straggler_grace: Duration,
    /// The timeout of the whole phase if the missing members are within the parity.
    pub deadline: Duration,
    /// Replaces `deadline` if some values are unrecoverable because they were already degraded.
    pub longest_deadline: Duration,
    /// The timeout for members without which values are lost.
    pub dead_after: Duration,
    /// How long nodes may keep reporting another leader after it has exited.
    pub leader_lease: Duration,
}

/// The next action in the prepare phase.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum PrepareStatus {
    /// Wait for more replies, and check again at this time at the latest.
    Wait(Instant),
    /// The view can be accepted.
    Ready,
    /// The view can be accepted, but a previous leader may serve until then. Change nothing before.
    Leased(Instant),
    /// There is no view: no instance has ever been a member.
    Empty,
    /// Too few members replied in time. Data on the others will be lost.
    NoQuorum,
    /// Another leader is alive.
    OtherLeader,
    /// Nodes that may hold required data have no protocol version in common with this leader.
    Incompatible,
}

/// The pod names of each node whose pods are all known. The set is empty if it has none.
pub type Pods = BTreeMap<String, BTreeSet<String>>;

/// The state of the prepare phase: the promises of the instances that have connected.
#[derive(Debug)]
pub struct Prepare {
    names: usize,
    parity: usize,
    pods: Pods,
    timeouts: PrepareTimeouts,
    began: Instant,
    responders: Responders,
    min_view: ViewId,
    is_closed: bool,
    other_leader: OtherLeader,
    /// The names of nodes that use an incompatible protocol.
    incompatible: BTreeSet<String>,
}

impl Prepare {
    /// Starts the phase for a pool of `names` nodes whose values tolerate `parity` losses.
    pub fn new(names: usize, parity: usize, timeouts: PrepareTimeouts, now: Instant) -> Self {
        Self {
            names,
            parity,
            pods: Pods::new(),
            timeouts,
            began: now,
            responders: Responders::default(),
            min_view: ViewId::default(),
            is_closed: false,
            other_leader: OtherLeader::new(timeouts.leader_lease),
            incompatible: BTreeSet::new(),
        }
    }

    /// Records that an instance follows this leader, and what it promised to previous ones.
    pub fn record_promise(
        &mut self,
        node: &str,
        pod: &str,
        instance: InstanceId,
        promise: PromiseInfo,
        now: Instant,
    ) {
        let lease_ends = self.timeouts.lease.and_then(|_| {
            // Use the reported remainder: the previous leader's lease duration may differ.
            let left = promise.leases.iter().map(|lease| lease.left_ms).max()?;
            Some(now + Duration::from_millis(left))
        });
        let responder = Responder {
            node: node.to_owned(),
            pod: pod.to_owned(),
            view: promise.view,
            lease_ends,
            replied_at: now,
        };
        self.responders.insert(instance, responder);
    }

    /// Records that a node reported being in contact with another leader.
    pub fn other_leader(&mut self, now: Instant) {
        self.other_leader.record_report(now);
    }

    /// Records that a node has no protocol version in common with this leader.
    pub fn incompatible(&mut self, node: &str) {
        self.incompatible.insert(node.to_owned());
    }

    /// Returns whether a node recently reported another leader.
    pub fn sees_other_leader(&self, now: Instant) -> bool {
        self.other_leader.is_seen(now)
    }

    /// Updates the pool's number of nodes and their pods.
    pub fn set_expected(&mut self, names: usize, pods: Pods) {
        self.names = names;
        self.pods = pods;
    }

    /// Ignores the views before `min_view`, which the witness has confirmed in place of a majority.
    pub fn set_min_view(&mut self, min_view: ViewId) {
        self.min_view = min_view;
    }

    /// Returns whether `node` is known to have no pod, so that no instance of it can reply.
    pub fn is_absent(&self, node: &str) -> bool {
        self.pods.get(node).is_some_and(BTreeSet::is_empty)
    }

    /// Discards all promises. Call this when the epoch changes, or after a pause long enough for
    /// the members to have followed another leader.
    pub fn restart(&mut self, now: Instant) {
        self.responders = Responders::default();
        self.began = now;
    }

    /// Marks the phase as decided.
    pub fn close(&mut self) {
        self.is_closed = true;
    }

    /// Extends the deadline, and returns whether any missing member still has time to reply.
    pub fn wait_longer(&mut self, now: Instant) -> bool {
        let Some(view) = self.view() else {
            return false;
        };
        let end = self.longest_end(&view);
        if self.began + self.timeouts.deadline >= end || fail_point("members_that_values_need") {
            return false;
        }
        self.timeouts.deadline = end - self.began;
        self.missing(&view.members, now) > 0 && now < end
    }

    /// Returns when the wait for members that values need ends.
    ///
    /// It counts from the last voter's reply. An outage that kept the voters away also kept the other members away, and
    /// they return at about the same time.
    fn longest_end(&self, view: &MembershipView) -> Instant {
        let last_reply = self.responders.last_reply(&voters(&view.members));
        last_reply.unwrap_or(self.began) + self.timeouts.longest_deadline
    }

    /// Returns how many of `members` have not replied but still may.
    fn missing(&self, members: &[ViewMember], now: Instant) -> usize {
        members.iter().filter(|it| self.is_missing(it, now)).count()
    }

    /// Returns whether `view` names the same host for all members that have not replied.
    fn misses_one_host(&self, view: &MembershipView, now: Instant) -> bool {
        let missing = view.members.iter().filter(|it| self.is_missing(it, now));
        let hosts: Option<BTreeSet<_>> = missing.map(|it| it.host.as_ref()).collect();
        hosts.is_some_and(|it| it.len() == 1) && !fail_point("host_is_not_awaited")
    }

    fn is_missing(&self, member: &ViewMember, now: Instant) -> bool {
        !self.responders.contains(member.instance) && !self.is_replaced(member, now)
    }

    /// Returns whether the phase is decided.
    pub fn is_closed(&self) -> bool {
        self.is_closed
    }

    /// Returns the latest reported view that may have been committed.
    pub fn view(&self) -> Option<MembershipView> {
        self.responders.view(self.min_view)
    }

    /// Returns all instances that have replied.
    pub fn instances(&self) -> impl Iterator<Item = InstanceId> {
        self.responders.instances()
    }

    /// Returns the next action.
    pub fn status(&self, now: Instant) -> PrepareStatus {
        let status = self.status_alone(now);
        let needs_incompatible = self.needs_incompatible();
        let end = self.began + self.timeouts.deadline;
        match status {
            PrepareStatus::Ready if !needs_incompatible => status,
            _ if self.other_leader.is_alive() => PrepareStatus::OtherLeader,
            _ if needs_incompatible && now >= end => PrepareStatus::Incompatible,
            _ if needs_incompatible => PrepareStatus::Wait(end),
            PrepareStatus::Empty | PrepareStatus::NoQuorum if self.sees_other_leader(now) => {
                PrepareStatus::Wait(now + self.timeouts.leader_lease)
            }
            _ => status,
        }
    }

    /// Returns whether proceeding without the incompatible nodes could lose data.
    fn needs_incompatible(&self) -> bool {
        let Some(view) = self.view() else {
            return !self.incompatible.is_empty();
        };
        let is_incompatible = |it: &&ViewMember| {
            !self.responders.contains(it.instance) && self.incompatible.contains(&it.node)
        };
        view.members.iter().filter(is_incompatible).count() > view.parity
    }

    /// Returns the next action, ignoring other leaders and incompatible nodes.
    fn status_alone(&self, now: Instant) -> PrepareStatus {
        let end = self.began + self.timeouts.deadline;
        let Some(view) = self.view() else {
            // No instance has reported a view: decide whether the pool is really empty.
            let heard = self.responders.names().len();
            let expected = self.names_expected();
            // All members may have been replaced during the lease of a leader that is still
            // running, and may themselves still be running with all their data.
            let lease_ends = self.began + self.timeouts.lease.unwrap_or_default();
            let stragglers_end = self
                .last_straggler()
                .map_or(lease_ends, |last| last.min(end));
            let settled = lease_ends.max(stragglers_end);
            // Count from the first reply, since the other nodes may start just as slowly.
            let first = self.responders.all().map(|it| it.replied_at).min();
            // New instances know nothing about the silent nodes, which may have all values.
            let timeout =
                if heard + self.parity < expected && !fail_point("silent_nodes_are_awaited") {
                    self.timeouts.dead_after
                } else {
                    self.timeouts.longest_deadline
                };
            let end = first.map_or(end, |first| end.max(first + timeout));
            if heard < expected && (heard == 0 || now < end) {
                return PrepareStatus::Wait(end.max(now + self.timeouts.straggler_grace));
            }
            return if now < settled {
                PrepareStatus::Wait(settled)
            } else if heard + self.parity >= expected {
                PrepareStatus::Empty
            } else {
                PrepareStatus::NoQuorum
            };
        };
        let (voters, old_voters) = (voters(&view.members), voters(&view.old_members));
        let knows_latest = self.responders.count(&voters) >= read_quorum(voters.len(), view.parity);
        let is_fenced = [&voters, &old_voters].iter().all(|members| {
            let succeeded = members.iter().filter(|it| self.is_replaced(it, now));
            self.responders.count(members) + succeeded.count() >= fence(members.len())
        });
        let missing = self.missing(&view.members, now);
        let dead = self.began + self.timeouts.dead_after;
        let is_complete = missing == 0;
        // Members known to have exited will never reply, so do not wait for `dead_after`.
        let give_up_at = if is_complete { end } else { dead };
        let end = if missing <= view.parity || self.misses_one_host(&view, now) {
            end
        } else if self.missing(&voters, now) <= view.parity {
            // Do not keep nearby nodes waiting until a remote class is presumed dead.
            self.longest_end(&view)
        } else {
            dead
        };
        let leases_end = self.responders.leases_end(&view).unwrap_or(now);

        match (knows_latest && is_fenced, is_complete || now >= end) {
            (true, true) if now >= leases_end => PrepareStatus::Ready,
            (true, true) => PrepareStatus::Leased(leases_end),
            (false, _) if now >= give_up_at => PrepareStatus::NoQuorum,
            _ => {
                let ends = [end, give_up_at].into_iter().filter(|at| *at > now);
                let next = ends.fold(self.next_check(now), Instant::min);
                PrepareStatus::Wait(next)
            }
        }
    }

    /// Returns the number of members that have replied, and the number expected.
    pub fn progress(&self) -> (usize, usize) {
        match self.view() {
            Some(view) => (self.responders.count(&view.members), view.members.len()),
            None => (self.responders.names().len(), self.names_expected()),
        }
    }

    /// Returns the names of the nodes that are still waited for, as far as they are known.
    pub fn awaited(&self, now: Instant) -> Vec<String> {
        let Some(view) = self.view() else {
            let heard = self.responders.names();
            let names = self.pods.keys();
            let names = names.filter(|it| !self.is_absent(it) && !heard.contains(it.as_str()));
            return names.cloned().collect();
        };
        let members = view.members.into_iter();
        let missing = members.filter(|it| self.is_missing(it, now));
        missing.map(|it| it.node).collect()
    }

    /// Returns the number of nodes that may have a running instance.
    fn names_expected(&self) -> usize {
        let heard = self.responders.names();
        let absent = self.pods.iter();
        let absent = absent.filter(|(node, pods)| pods.is_empty() && !heard.contains(&***node));
        self.names.saturating_sub(absent.count())
    }

    /// Returns whether a member is known to have exited: it has no pod, or another instance of its
    /// node replied at least a grace period ago and it has not.
    fn is_replaced(&self, member: &ViewMember, now: Instant) -> bool {
        let straggler_grace = self.timeouts.straggler_grace;
        let successors = || self.responders.successors(member);
        let is_succeeded = || successors().any(|it| now >= it.replied_at + straggler_grace);
        let is_gone = || self.all_pods_replied(&member.node) || is_succeeded();
        !self.responders.contains(member.instance) && is_gone()
    }

    /// Returns whether every pod of `node` has replied.
    fn all_pods_replied(&self, node: &str) -> bool {
        let was_heard = |pod: &String| {
            let mut responders = self.responders.all();
            responders.any(|it| it.node == node && it.pod == *pod)
        };
        let pods = self.pods.get(node);
        pods.is_some_and(|pods| pods.iter().all(was_heard))
    }

    /// Returns when the next straggler's grace period ends.
    fn next_check(&self, now: Instant) -> Instant {
        let next = self.straggler_deadlines().filter(|&at| at > now).min();
        next.unwrap_or(now + self.timeouts.straggler_grace)
    }

    /// Returns when the last straggler's grace period ends.
    fn last_straggler(&self) -> Option<Instant> {
        self.straggler_deadlines().max()
    }

    fn straggler_deadlines(&self) -> impl Iterator<Item = Instant> {
        let straggler_grace = self.timeouts.straggler_grace;
        let responders = self.responders.all();
        let succeed = responders.filter(|it| !self.all_pods_replied(&it.node));
        succeed.map(move |it| it.replied_at + straggler_grace)
    }
}

#[cfg(test)]
mod tests;
