//! Decides when an unresponsive member is declared lost.
//!
//! A dead process, a paused host and a network partition all look the same. A suspected member is
//! therefore declared lost only if both of these hold:
//!
//! - this proxy holds the lease, and no node follows a newer leader;
//! - every value with a chunk on the member has enough chunks on responsive members.
//!
//! It is also declared lost if Kubernetes reports that its pod is gone or was terminating.
//! Otherwise the pool waits: the member's chunks are unavailable, but return with it.

use std::{collections::BTreeSet, sync::Arc};

use infinicache_host::clock;
use infinicache_wire::MemberId;
use tracing::{debug, info};

use super::departures::Departures;
use crate::{
    events::{PoolEvent, PoolEvents},
    leadership::lease::ServingLease,
    member::Member,
    members::Members,
    metrics::Metrics,
    node::{lifecycle::LifecycleTimings, list::NodeList},
    platform::observed_state::ObservedPlatform,
};

/// The component that tracks unresponsive members and declares them lost.
#[derive(Debug)]
pub struct Suspicion {
    pub(crate) timing: LifecycleTimings,
    pub(crate) lease: Arc<ServingLease>,
    pub(crate) nodes: Arc<NodeList>,
    pub(crate) members: Arc<Members>,
    pub(crate) platform: Arc<ObservedPlatform>,
    pub(crate) departures: Arc<Departures>,
    pub(crate) events: Arc<PoolEvents>,
    pub(crate) metrics: Arc<Metrics>,
}

impl Suspicion {
    /// Handles a member that has been unresponsive for `lost_after`. Declares it lost if it is
    /// known to have exited, and otherwise queues an event so that the cache can decide.
    pub(crate) fn suspect(&self, id: MemberId) {
        let Some(member) = self.members.get(id) else {
            return;
        };
        if !member.suspect(clock::now(), self.timing.lost_after) {
            return;
        }
        self.metrics.node_suspected();
        let is_listed = self.nodes.at(member.node).state().listed;
        let was_leaving = member.link().is_none() && (member.is_draining() || !is_listed);
        if was_leaving || self.platform.is_pod_gone(&member) {
            info!(node = %self.nodes.name(member.node), member = %id, "unresponsive member was terminating or its pod is gone");
            return self.lose_if_unresponsive(&member);
        }
        self.events.push(PoolEvent::Suspected, &member);
    }

    /// Returns the members that have been unresponsive for too long to be relied on.
    pub fn unresponsive(&self) -> BTreeSet<MemberId> {
        let now = clock::now();
        let silent_after = self.timing.unresponsive_after();
        let is_silent = |member: &Arc<Member>| {
            let node = self.nodes.at(member.node);
            let mut state = node.state();
            let current = self.members.current_of(&mut state);
            if current.is_some_and(|current| current.id == member.id) {
                let heard = state.lifecycle.current().map(|it| it.last_seen);
                return heard.is_some_and(|heard| now >= heard + silent_after);
            }
            // A replaced member has no lifecycle, so check its link.
            member.is_silent_for(silent_after, now)
        };
        let silent = self.members.all().into_iter().filter(is_silent);
        silent.map(|member| member.id).collect()
    }

    /// Declares a suspected member lost if this proxy holds the lease and is not fenced. The caller
    /// must have checked that no value depends on the member.
    pub fn declare_lost(&self, member: &Arc<Member>) {
        // Without a majority this proxy may be the partitioned one, and the member may be healthy.
        if self.lease.may_serve() && !self.lease.is_fenced() {
            self.lose_if_unresponsive(member);
        } else {
            debug!(member = %member.id, "keeping an unresponsive member: this proxy is fenced or has no lease");
        }
    }

    /// Declares a member lost, unless it has responded in the meantime.
    fn lose_if_unresponsive(&self, member: &Arc<Member>) {
        let now = clock::now();
        let node = self.nodes.at(member.node);
        let is_lost = {
            let mut state = node.state();
            match self.members.current_of(&mut state) {
                Some(current) if current.id == member.id => {
                    state.lifecycle.lose_if_unresponsive(member.id, now)
                }
                // A replaced member has no lifecycle, so check its link.
                _ => member.is_silent_for(self.timing.lost_after, now),
            }
        };
        if is_lost {
            self.departures.lose(member.id);
            node.notify();
        }
    }
}
