//! Tracks which member holds each chunk as members drain, are lost or get rebuilt chunks.

use std::{
    collections::BTreeSet,
    sync::{Arc, atomic::Ordering::Relaxed},
    time::Duration,
};

use infinicache_engine::{Holders, NodeLink};
use infinicache_host::{fail_point, stall_point};
use infinicache_keys::role::Role;
use infinicache_membership::label;
use infinicache_pool::{Member, Members, Membership};
use infinicache_wire::{MemberId, NodeClass, Reply, Request, inventory::Expiry};
use tokio::time;
use tracing::warn;

use super::{copies::is_expendable, delete::Deletes};
use crate::{
    gc_queue::{GcQueue, GcTask},
    hosts::{counts::HostCounts, tolerance::HostTolerance},
    metadata::{Metadata, key_changes::Change},
    object::{
        ChunkReclaimer, Object, ObjectRef,
        labels::{guard_label, label_kind},
    },
};

/// How long a member may take to complete a rebuilt chunk.
const FINISH_DEADLINE: Duration = Duration::from_secs(2);

/// Updates the holders of objects' chunks. Clones share the same state.
#[derive(Clone)]
pub(crate) struct ChunkHolders {
    pub(super) metadata: Arc<Metadata>,
    pub(super) members: Arc<Members>,
    pub(super) membership: Arc<Membership>,
    pub(super) reclaimer: Arc<GcQueue>,
    pub(super) deletes: Deletes,
    pub(crate) tolerance: Arc<HostTolerance>,
}

impl ChunkHolders {
    /// Completes a rebuilt chunk on `member` and records the new holder, if the object is still
    /// current. Returns whether it did.
    ///
    /// A new leader can recover the chunk as soon as it is complete. So the key stays locked
    /// throughout, and a member that does not reply is removed from the view.
    pub(crate) async fn install_rebuilt(
        &self,
        object: &Arc<Object>,
        index: usize,
        member: &Member,
    ) -> bool {
        stall_point("complete_rebuilt").await;
        let _lock = self.metadata.key_locks.lock(object.key()).await;
        let is_dead = object.is_dead() && !fail_point("repair_if_current");
        // A pending `Free` from an earlier attempt has the same chunk ID, and would free this one.
        let has_pending_free = self.reclaimer.is_pending(object.chunk(index), member.id);
        if is_dead || has_pending_free || !self.membership.is_in_view(member) {
            return false;
        }
        match self.complete_rebuilt(object, index, member).await {
            Some(true) => {}
            Some(false) => return false,
            None => {
                self.membership.remove_unresponsive(&[member.id]).await;
                return false;
            }
        }
        stall_point("enter_rebuilt").await;
        if self.members.get(member.id).is_none() {
            return false;
        }
        if let Some(previous) = object.move_to(index, member.id) {
            let bytes = object.footprint(index);
            self.reclaimer.abandon(object.chunk(index), previous, bytes);
        }
        if object.is_dead() {
            // The object was lost or evicted while the member completed the chunk. That chunk must
            // be deleted too before the key gets another value.
            let (write, data) = (object.write(), object.code().data());
            let holder = [(index as u8, member.id)];
            self.deletes
                .add_tombstone(object.key(), write, data, holder);
        }
        self.evacuate_if_draining(object, member);
        self.record_hosts(object);
        true
    }

    /// Asks `member` to complete a chunk. Returns whether it did, or `None` if it does not reply.
    async fn complete_rebuilt(
        &self,
        object: &Arc<Object>,
        index: usize,
        member: &Member,
    ) -> Option<bool> {
        let Some(link) = member.link() else {
            return Some(false);
        };
        let found = ObjectRef(object.clone());
        let geometry = found.geometry();
        let chunk = object.chunk(index);
        // The label carries the current expiry, so the chunk never has a stale one.
        let expiry = if fail_point("rebuilt_expiry") {
            Expiry::default()
        } else {
            object.expiration().entry()
        };
        let kind = label_kind(object.role(), object.content());
        let (version, attributes) = (object.version(), object.stored_attributes());
        let label = label::encode_kind(&kind, object.key(), &geometry, version, expiry, attributes);
        let label = guard_label(label, object.role(), object.content());
        let finish = Request::Finish {
            chunk,
            units: geometry.chunk_units(index),
            label,
        };
        match time::timeout(FINISH_DEADLINE, link.call(finish)).await {
            Ok(Reply::Done { .. }) => Some(true),
            Ok(Reply::Late | Reply::Unreachable) | Err(_) => None,
            Ok(_) => Some(false),
        }
    }

    /// Returns the class of the members that hold `object`, or memory if none does.
    pub(crate) fn class_of(&self, object: &Object) -> NodeClass {
        if object.residence.level() == 0 {
            return NodeClass::Memory;
        }
        let holder = object
            .members()
            .into_iter()
            .find_map(|it| self.members.get(it?));
        holder.map(|it| it.class).unwrap_or_default()
    }

    /// Queues the evacuation of every object with a chunk on `member`.
    pub(crate) fn evacuate_member(&self, member: MemberId) {
        self.metadata.catalog.for_each(|object| {
            if object.is_held_by(member) {
                self.reclaimer.push(GcTask::Evacuate(object));
            }
        });
    }

    /// Returns whether `object` has less parity than the pool's code, and should get more.
    pub(crate) fn has_reduced_parity(&self, object: &Object) -> bool {
        object.code().parity() < self.deletes.parity && !is_expendable(&self.metadata, object)
    }

    /// Returns how many host failures `object` survives, or `None` if its loss would not matter.
    /// Chunks on unknown hosts count as lost.
    pub(crate) fn host_losses(&self, object: &Object) -> Option<usize> {
        if object.is_dead() || object.residence.is_parked() || is_expendable(&self.metadata, object)
        {
            return None;
        }
        let holders = object.members().into_iter();
        let hosts: HostCounts = holders.map(|it| self.members.get(it?)?.host()).collect();
        Some(hosts.losses_leaving(object.code().data()))
    }

    /// Updates the tolerance of host failures after the holders of `object` have changed.
    pub(crate) fn record_hosts(&self, object: &Object) {
        if !self.tolerance.is_exhausted()
            && let Some(losses) = self.host_losses(object)
        {
            self.tolerance.record(losses);
        }
    }

    /// Removes `object` if too few of its chunks are left, or parks it if it has a backup.
    pub(crate) fn drop_if_lost(&self, object: &Arc<Object>) {
        if !object.is_lost() {
            return;
        }
        if object.residence.is_backed_up() {
            // If its key is locked, the next round of parking does this.
            self.deletes.park(object);
            return;
        }
        // Before the removal, so that nobody takes the missing list for an empty one.
        if object.role() == Role::PinList && !object.is_dead() {
            self.metadata.lost_pin_lists.fetch_add(1, Relaxed);
        }
        if object.as_extent().is_some() || object.role().is_journal() {
            // Its values are dropped next, and count as lost. The owner of a journal counts its own losses.
            self.deletes.delete_internal(object);
        } else if is_expendable(&self.metadata, object) {
            self.deletes.remove(object, Change::Evicted, "evicted");
        } else if self.metadata.catalog.remove(object, Change::Evicted) {
            let members = object.members();
            warn!(event = "object_lost", ?object, ?members, "object lost");
            self.deletes.delete_in_background(object, "lost");
        }
    }

    /// Drops or parks a value that has lost an extent. Does nothing while its key is locked; the
    /// maintenance of extents tries again.
    pub(crate) fn drop_incomplete(&self, head: &Arc<Object>) {
        if head.residence.is_backed_up() {
            self.deletes.park(head);
        } else if self.deletes.discard(head, "lost") {
            warn!(event = "object_lost", object = ?head, "object lost");
        }
    }

    /// Queues `object` for evacuation if `member`, which has just received a chunk of it, is
    /// draining. The scan at the start of the drain may have missed that chunk.
    pub(super) fn evacuate_if_draining(&self, object: &Arc<Object>, member: &Member) {
        if member.must_evacuate() {
            self.reclaimer.push(GcTask::Evacuate(object.clone()));
        }
    }

    /// Returns whether an object with a chunk on `member` would be unreadable without it and the
    /// `unresponsive` members.
    pub(crate) fn is_essential(&self, member: MemberId, unresponsive: &BTreeSet<MemberId>) -> bool {
        let is_left = |holder: MemberId| holder != member && !unresponsive.contains(&holder);
        let mut is_needed = false;
        self.metadata.catalog.for_each(|object| {
            is_needed |= object.is_held_by(member)
                && !is_expendable(&self.metadata, &object)
                && object
                    .held_by()
                    .into_iter()
                    .filter(|(_, it)| is_left(*it))
                    .count()
                    < object.code().data();
        });
        is_needed
    }

    /// Marks all chunks on `member` as lost.
    pub(crate) fn lose_member(&self, member: MemberId) {
        self.metadata
            .catalog
            .for_each(|object| self.lose_holder(object, member));
        // Their locations still name the member.
        self.metadata.catalog.key_leases().begin_revoke_all();
    }

    /// Marks the chunk of `object` on `member` as lost, then queues a repair or drops the object.
    pub(super) fn lose_holder(&self, object: Arc<Object>, member: MemberId) {
        if !object.lose(member) {
            return;
        }
        if object.is_lost() {
            self.drop_if_lost(&object);
        } else {
            self.reclaimer.repair(object);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::fixture::OneNode;

    #[tokio::test]
    async fn rebuilt_chunk_is_refused_while_a_free_is_pending() {
        let node = OneNode::new().await;
        let (object, queue) = (node.object(100), &node.cache.shared.reclaimer);
        let member = node.pool.nodes.members().get(node.member).unwrap();
        let installs = || {
            node.cache
                .shared
                .holders
                .install_rebuilt(&object, 0, &member)
        };
        object.lose(member.id);
        queue.push(GcTask::Free(object.chunk(0), member.id));
        assert!(!installs().await);
        queue.take().unwrap();
        assert!(!installs().await);
        queue.done(object.chunk(0), member.id);
        assert!(installs().await);
    }
}
