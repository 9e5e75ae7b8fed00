//! Adopts the objects that a previous leader left on the members, and deletes the leftovers.

use std::collections::BTreeMap;

use infinicache_host::{clock, fail_point};
use infinicache_membership::recovered_state::RecoveredObject;
use infinicache_wire::{ChunkId, MemberId, Request, Version};

use super::{chunk_holders::ChunkHolders, recovered_internal::RecoveredInternal};
use crate::{
    gc_queue::GcTask,
    object::{ChunkReclaimer, Object},
};

/// The steps by which a new leader fills its catalog. Clones share the same state.
#[derive(Clone)]
pub struct Takeover {
    pub(super) holders: ChunkHolders,
}

impl Takeover {
    /// Starts a term after a takeover. `removed` is the newest version that previous leaders removed, if that is known.
    ///
    /// The `superseded` chunks are deleted ahead of any request that changes the versions that cover them.
    pub fn begin_term(
        &self,
        epoch: u64,
        removed: Option<Version>,
        superseded: &[(MemberId, ChunkId)],
    ) {
        let catalog = &self.holders.metadata.catalog;
        catalog.removals().begin(epoch, removed);
        for &(member, chunk) in superseded {
            if let Some(member) = self.holders.members.get(member) {
                member.piggyback(Request::Delete { chunk, removed: 0 }, clock::now());
            }
        }
    }

    /// Marks all chunks on `member` as lost.
    pub fn lose_member(&self, member: MemberId) {
        self.holders.lose_member(member);
    }

    /// Frees the recovered values and chunks that no key needs.
    pub fn free_leftovers(
        &self,
        obsolete: &[RecoveredObject<MemberId>],
        orphans: Vec<(MemberId, ChunkId)>,
    ) {
        obsolete
            .iter()
            .for_each(|value| self.delete_obsolete(value));
        for (member, chunk) in orphans {
            self.holders.metadata.tombstones.add_orphan(chunk, member);
            self.holders.reclaimer.push(GcTask::Free(chunk, member));
        }
    }

    /// Inserts recovered objects into the catalog. Returns how many of them are missing chunks.
    pub fn adopt(&self, recovered: Vec<RecoveredObject<MemberId>>) -> usize {
        let metadata = &self.holders.metadata;
        let mut degraded = 0;
        let members = self.holders.members.all().into_iter();
        let members: BTreeMap<_, _> = members.map(|member| (member.id, member)).collect();
        let mut placed = Vec::new();
        metadata.catalog.reserve(recovered.len());
        let internal = RecoveredInternal::resume(metadata, &recovered);
        for recovered in recovered {
            let role = metadata.classify(&recovered.key).role;
            if !internal.is_needed(&recovered, role) {
                self.delete_obsolete(&recovered);
                continue;
            }
            let content = internal.content_of(&recovered);
            let object = Object::from_recovered(recovered, role, self.holders.reclaimer.clone())
                .with_content(content);
            object.claim_extents();
            placed.clear();
            object.each_holder(|index, id| placed.extend(members.get(&id).map(|it| (index, it))));
            for (index, member) in &placed {
                object.residence.set_class(member.class);
                member.memory.allocate(object.footprint(*index));
                member.memory.count_chunk(true);
            }
            metadata.catalog.insert(object.clone());
            // A member may have started to drain before its chunks were known.
            for (_, member) in &placed {
                self.holders.evacuate_if_draining(&object, member);
            }
            degraded += usize::from(object.is_degraded());
            let needs_repair = if fail_point("shared_member_is_repaired") {
                object.is_degraded()
            } else {
                object.needs_repair()
            };
            if needs_repair || self.holders.has_reduced_parity(&object) {
                self.holders.reclaimer.repair(object);
            }
        }
        for flush in metadata.catalog.flushes() {
            if let Some(marker) = metadata.catalog.peek(&flush.marker_key()) {
                flush.marker.get_or_init(|| marker);
            }
        }
        degraded
    }

    /// Deletes the chunks of an obsolete value, and keeps a tombstone until that is durable.
    fn delete_obsolete(&self, other: &RecoveredObject<MemberId>) {
        let (write, data) = (other.write, other.geometry.code().data());
        if !fail_point("leftovers_get_tombstones") {
            self.holders
                .deletes
                .add_tombstone(&other.key, write, data, other.held_by());
        }
        for (index, member) in other.held_by() {
            let chunk = ChunkId { write, index };
            self.holders.reclaimer.push(GcTask::Free(chunk, member));
        }
    }
}
