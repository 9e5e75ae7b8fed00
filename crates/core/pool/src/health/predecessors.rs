//! Monitors members that have been replaced but are still running.
//!
//! An instance may keep running long after another has taken its name: Knative keeps the pods of an
//! unused revision as long as it keeps idle ones. These members still count toward the lease, so
//! they are pinged and suspected like any other. Once empty, they are removed from the view, and
//! released when that change is committed. Otherwise most members of a replaced pool would be
//! instances that are no longer needed.

use std::{sync::Arc, time::Instant};

use infinicache_host::clock;

use super::{departures::Departures, ping::Pings, suspicion::Suspicion};
use crate::{
    leadership::prepare_phase::PreparePhase,
    member::Member,
    members::Members,
    membership::Membership,
    node::{lifecycle::LifecycleTimings, list::NodeList},
    platform::observed_state::ObservedPlatform,
};

/// The component that monitors replaced members.
#[derive(Debug)]
pub(crate) struct Predecessors {
    pub(crate) timing: LifecycleTimings,
    pub(crate) nodes: Arc<NodeList>,
    pub(crate) members: Arc<Members>,
    pub(crate) membership: Arc<Membership>,
    pub(crate) prepare: Arc<PreparePhase>,
    pub(crate) platform: Arc<ObservedPlatform>,
    pub(crate) pings: Arc<Pings>,
    pub(crate) suspicion: Arc<Suspicion>,
    pub(crate) departures: Arc<Departures>,
}

impl Predecessors {
    /// Pings replaced members and releases the empty ones. Call this periodically. Time before
    /// `since` does not count toward their timeouts.
    pub(crate) fn check(&self, since: Instant) {
        let is_recovering = self.prepare.is_recovering();
        let mut empty = Vec::new();
        for member in self.members.all() {
            let node = self.nodes.at(member.node);
            if node.state().lifecycle.current_if(member.id).is_some() {
                continue;
            }
            // It is not known yet which chunks it holds. But the recovery may need it to count as gone.
            if is_recovering {
                let is_interrupted = member.drain_interrupted_at(true).is_some();
                if is_interrupted && !self.may_reconnect(&member, since) {
                    self.departures.lose(member.id);
                }
                continue;
            }
            // Its link has broken, or a recovery has dropped it.
            let Some(link) = member.link() else {
                if !self.may_reconnect(&member, since) {
                    self.departures.lose(member.id);
                }
                continue;
            };
            let silence = clock::now().saturating_duration_since(link.mux().heard().max(since));
            let is_empty = member.memory.is_empty();
            // Without its link, a member that has not learned of its release would delay its exit.
            let is_done = is_empty
                && member.has_confirmed_release()
                && !self.membership.may_be_member(member.id);
            if silence > self.timing.dead_after || is_done {
                self.departures.lose(member.id);
                continue;
            }
            if silence > self.timing.lost_after {
                self.suspicion.suspect(member.id);
            }
            // Keep the link until the removal is committed, because the quorum may need its vote.
            if is_empty {
                empty.push(member.id);
            }
            self.pings.ping(member.node, member.id);
        }
        self.membership.remove_drained(&empty);
    }

    /// Returns whether to wait for a member without a link. Meanwhile it counts against every quorum.
    fn may_reconnect(&self, member: &Member, since: Instant) -> bool {
        let is_recent = |at: Instant| clock::now() < at.max(since) + self.timing.lost_after;
        // A recovery may have begun since the caller asked, and the member then only seems empty.
        let interrupted_at = member.drain_interrupted_at(self.prepare.is_recovering());
        interrupted_at.is_some_and(is_recent) && !self.platform.is_pod_gone(member)
    }
}
