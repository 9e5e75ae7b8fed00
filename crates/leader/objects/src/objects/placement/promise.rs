//! Decides which values must survive a host, and which moves keep what a writer was promised.

use std::sync::Arc;

use infinicache_erasure::Code;
use infinicache_host::fail_point;
use infinicache_keys::role::ObjectKey;
use infinicache_membership::read_quorum;
use infinicache_pool::Member;
use infinicache_wire::NodeClass;

use super::{Placement, Survive};
use crate::{
    hosts::{
        counts::HostCounts,
        expected::may_survive,
        protection::{Protection, working_holders},
    },
    object::Object,
};

impl Placement {
    /// Returns what all values of the pool must survive.
    pub(crate) fn pool_survives(&self) -> Survive {
        if self.policy.survive_host {
            Survive::Host
        } else {
            Survive::Nodes
        }
    }

    /// Returns what the value of a stored key must survive.
    pub fn must_survive(&self, key: ObjectKey<'_>) -> Survive {
        match self.metadata.owners.promise(key) {
            Some(promise)
                if promise.survives_host && !fail_point("promised_code_survives_host") =>
            {
                Survive::Host
            }
            _ => self.pool_survives(),
        }
    }

    /// Returns the protection that `object` must keep because a journal lists it, if any.
    pub fn promise(&self, object: &Object) -> Option<Protection> {
        let promise = self.metadata.owners.promise(object.object_key())?;
        object.is_journaled().then_some(promise)
    }

    /// Returns the number of nodes of `class` that work, or are expected to wake.
    pub fn healthy_nodes(&self, class: NodeClass) -> usize {
        let usable = self.nodes.availability().usable_in(class);
        usable.iter().filter(|node| !node.doubtful).count()
    }

    /// Returns the best protection that a rewrite in `class` may give.
    pub fn attainable(&self, class: NodeClass) -> Protection {
        let others = self.healthy_nodes(class).saturating_sub(1);
        Protection {
            nodes: others.min(self.policy.code.parity()),
            survives_host: may_survive(&self.nodes, class, self.policy.code),
        }
    }

    /// Returns whether `object` would lose some of its promised protection if it were rewritten with
    /// `code` on `members`.
    pub(crate) fn breaks_promise(
        &self,
        object: &Object,
        code: Code,
        members: &[Arc<Member>],
    ) -> bool {
        let Some(promise) = self.promise(object) else {
            return false;
        };
        // A weaker copy is better than chunks on members that are about to exit.
        let mut staying = working_holders(&self.nodes, object);
        staying.retain(|member| !member.is_draining());
        let required = Protection::on(&staying, object.code()).min(promise);
        Protection::on(members, code).shortfall(required).is_some()
            && !fail_point("rewrite_keeps_protection")
    }

    /// Returns how many hosts can fail and leave a read quorum. The leader may die with a host, and its
    /// successor starts empty without one.
    pub fn quorum_host_losses(&self) -> usize {
        let nodes = &self.nodes;
        let voters = nodes.membership().voters();
        let working = voters
            .iter()
            .filter(|it| nodes.availability().responds(it.id) && nodes.membership().is_in_view(it));
        HostCounts::from_iter(working.map(|it| it.host()))
            .losses_leaving(read_quorum(voters.len(), self.policy.code.parity()))
    }
}
