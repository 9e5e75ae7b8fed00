//! Which member holds which chunk, as members come and go.

use std::{collections::BTreeSet, sync::Arc, time::Duration};

use infinicache_engine::{Holders, NodeLink};
use infinicache_host::{fail_point, stall_point};
use infinicache_membership::label;
use infinicache_pool::{Member, Members, Membership};
use infinicache_wire::{MemberId, NodeClass, Reply, Request, inventory::Expiry};
use tokio::time;
use tracing::warn;

use super::delete::Deletes;
use crate::{
    gc_queue::{GcQueue, GcTask},
    metadata::{
        Metadata,
        catalog::{ChunkReclaimer, Object, ObjectRef, object::label_kind},
        key_changes::Change,
    },
};

/// How long a member may take to complete a chunk that is rebuilt.
const FINISH_DEADLINE: Duration = Duration::from_secs(2);

/// The holders of objects' chunks. Clones are handles to the same.
#[derive(Clone)]
pub(crate) struct ChunkHolders {
    pub(super) metadata: Arc<Metadata>,
    pub(super) members: Arc<Members>,
    pub(super) membership: Arc<Membership>,
    pub(super) reclaimer: Arc<GcQueue>,
    pub(super) deletes: Deletes,
}

impl ChunkHolders {
    /// Has a member complete a rebuilt chunk, and enters it, if the object is still the value of
    /// its key.
    ///
    /// A later run of the proxy may find the chunk from the moment it is complete: nothing else
    /// happens to the key meanwhile, and a member of which it is not known is removed.
    pub(crate) async fn enter(&self, object: &Arc<Object>, index: usize, member: &Member) -> bool {
        stall_point("complete_rebuilt").await;
        let _lock = self.metadata.key_locks.lock(object.key()).await;
        let is_dead = object.is_dead() && !fail_point("repair_if_current");
        // What an earlier attempt left there has the same id: its Free would take this chunk.
        let is_doomed = self.reclaimer.has(object.chunk(index), member.id);
        if is_dead || is_doomed || !self.membership.counts(member) {
            return false;
        }
        match self.complete_rebuilt(object, index, member).await {
            Some(true) => {}
            Some(false) => return false,
            None => {
                self.membership.remove_silent(&[member.id]).await;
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
            // It was lost, or evicted, while the member completed its chunk: that has to go too
            // before the key has another value.
            let (write, data) = (object.write(), object.code().data());
            let holder = [(index as u8, member.id)];
            self.deletes
                .add_tombstone(object.key(), write, data, holder);
        }
        self.follow_draining(object, member);
        true
    }

    /// Whether a member completed a chunk; `None` if it does not say.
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
        // With the last change of its expiry: there must be no moment at which it has an earlier one.
        let expiry = if fail_point("rebuilt_expiry") {
            Expiry::default()
        } else {
            object.expiration().entry()
        };
        let kind = label_kind(object.key(), object.parts());
        let label = label::encode_kind(kind, object.key(), &geometry, object.version(), expiry);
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

    /// The class of the members that hold an object; memory, if none does.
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

    /// Moves what a member that is about to go holds.
    pub(crate) fn evacuate_member(&self, member: MemberId) {
        self.metadata.catalog.for_each(|object| {
            if object.is_held_by(member) {
                self.reclaimer.push(GcTask::Evacuate(object));
            }
        });
    }

    /// Whether an object was written while there were too few nodes for as much parity as the
    /// pool's code has.
    pub(crate) fn lacks_parity(&self, object: &Object) -> bool {
        object.code().parity() < self.deletes.parity
    }

    /// An object of which too few chunks were found to be sound is no key's value any more,
    /// unless it is backed up.
    pub(super) fn give_up_lost(&self, object: &Arc<Object>) {
        if object.chunks_left() >= object.code().data() {
            return;
        }
        if object.residence.is_backed_up() {
            // If its key is locked, the next round of parking does this.
            self.deletes.park(object);
        } else if self.metadata.catalog.remove(object, Change::Evicted) {
            let members = object.members();
            warn!(event = "object_lost", ?object, ?members, "object lost");
            self.deletes.delete_in_background(object, "lost");
        }
    }

    /// Drops or parks a value of which a part was evicted or lost. Does nothing while its key is
    /// locked; the periodic check of the parts tries again.
    pub(crate) fn give_up_incomplete(&self, head: &Arc<Object>) {
        if head.residence.is_backed_up() {
            self.deletes.park(head);
        } else {
            self.deletes.discard(head, "evicted");
        }
    }

    /// A member has just got a chunk: if it is draining by now, the evacuation that looked at what
    /// it holds may have missed it.
    pub(super) fn follow_draining(&self, object: &Arc<Object>, member: &Member) {
        if member.must_evacuate() {
            self.reclaimer.push(GcTask::Evacuate(object.clone()));
        }
    }

    /// Whether there is an object that a member holds a chunk of, and that has too few without it
    /// and those that are `silent`.
    pub(crate) fn needs(&self, member: MemberId, silent: &BTreeSet<MemberId>) -> bool {
        let is_left = |holder: MemberId| holder != member && !silent.contains(&holder);
        let mut is_needed = false;
        self.metadata.catalog.for_each(|object| {
            is_needed |= object.is_held_by(member)
                && object
                    .held_by()
                    .into_iter()
                    .filter(|(_, it)| is_left(*it))
                    .count()
                    < object.code().data();
        });
        is_needed
    }

    /// Loses what a member held; objects that lack too many chunks are lost altogether.
    pub(crate) fn lose_member(&self, member: MemberId) {
        self.metadata
            .catalog
            .for_each(|object| self.lose_holder(object, member));
    }

    /// The same for one object.
    pub(super) fn lose_holder(&self, object: Arc<Object>, member: MemberId) {
        if !object.lose(member) {
            return;
        }
        if object.chunks_left() >= object.code().data() {
            self.reclaimer.repair(object);
        } else {
            self.give_up_lost(&object);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::cache::fixture::OneNode;

    #[tokio::test]
    async fn no_chunk_is_entered_while_its_member_may_yet_be_asked_to_free_it() {
        let node = OneNode::new().await;
        let (object, queue) = (node.object(100), node.cache.reclaimer());
        let member = node.pool.nodes.members().get(node.member).unwrap();
        let enters = || node.cache.holders().enter(&object, 0, &member);
        object.lose(member.id);
        queue.push(GcTask::Free(object.chunk(0), member.id));
        assert!(!enters().await);
        queue.take().unwrap();
        assert!(!enters().await);
        queue.done(object.chunk(0), member.id);
        assert!(enters().await);
    }
}
