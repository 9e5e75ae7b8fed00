//! Handles members that leave the pool, whether they are drained, say goodbye or are lost.

use std::{sync::Arc, time::Duration};

use infinicache_engine::LatencyTracker;
use infinicache_host::clock;
use infinicache_wire::{ByeReason, MemberId};
use tracing::{debug, info, warn};

use crate::{
    events::{PoolEvent, PoolEvents},
    member::Member,
    members::Members,
    membership::Membership,
    metrics::Metrics,
    node::list::NodeList,
};

/// The component that drains and removes members.
#[derive(Debug)]
pub struct Departures {
    /// A departure counts as unplanned if the member was suspected within this time.
    pub(crate) suspicion_window: Duration,
    pub(crate) nodes: Arc<NodeList>,
    pub(crate) members: Arc<Members>,
    pub(crate) membership: Arc<Membership>,
    pub(crate) events: Arc<PoolEvents>,
    pub(crate) latencies: Arc<LatencyTracker>,
    pub(crate) metrics: Arc<Metrics>,
}

impl Departures {
    /// Removes a member permanently, and reports the loss of its chunks.
    pub(crate) fn lose(&self, id: MemberId) {
        let Some(member) = self.members.remove(id) else {
            return;
        };
        let (node, chunks) = (self.nodes.name(member.node), member.memory.chunks());
        // A departure is planned if the member is empty and responsive, and has either said goodbye
        // or already left the view.
        let is_silent = member.was_suspected_within(clock::now(), self.suspicion_window);
        let was_released = member.has_left() || !self.membership.may_be_member(id);
        let is_planned = chunks == 0 && was_released && !is_silent;
        self.metrics.node_gone(is_planned);
        if is_planned {
            info!(%node, member = %id, "member left");
        } else {
            warn!(%node, member = %id, chunks, "member lost");
        }
        member.disconnect();
        self.latencies.forget(id);
        self.membership.remove_lost(&member);
        self.events.push(PoolEvent::Lost, &member);
    }

    /// Marks a member as draining, and requests the evacuation of its chunks.
    pub(crate) fn evacuate(&self, id: MemberId) {
        if let Some(member) = self.members.get(id) {
            member.drain();
            self.events.push(PoolEvent::Draining, &member);
        }
    }

    /// Stops placing chunks on a member that is about to exit, and evacuates it.
    pub(crate) fn start_draining(&self, member: &Arc<Member>, reason: &str) {
        let node = self.nodes.at(member.node);
        info!(node = %node.name, member = %member.id, reason, "node is draining");
        if let Some(it) = node.state().lifecycle.current_if(member.id) {
            it.start_draining();
        }
        node.notify();
        self.evacuate(member.id);
    }

    /// Marks a member as surplus so that it is evacuated, or clears that mark.
    pub fn set_surplus(&self, id: MemberId, surplus: bool) {
        let Some(member) = self.members.get(id) else {
            return;
        };
        member.set_surplus(surplus);
        if surplus {
            self.events.push(PoolEvent::Draining, &member);
        }
    }

    /// Handles a member's goodbye message.
    pub(crate) fn goodbye(&self, member: &Arc<Member>, reason: &ByeReason) {
        self.metrics.goodbye(reason);
        let node = self.nodes.at(member.node);
        match reason {
            ByeReason::SessionOver => {
                debug!(node = %node.name, member = %member.id, "session ended");
                node.state().lifecycle.session_ended(member.id);
            }
            // Treat an unknown reason as termination, which is the safe assumption.
            ByeReason::Terminated | ByeReason::Busy | ByeReason::Other(_) => {
                member.set_left(true);
                self.start_draining(member, reason.as_str());
            }
        }
    }
}
