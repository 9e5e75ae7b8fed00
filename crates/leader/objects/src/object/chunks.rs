//! The members that hold an object's chunks, and how those are freed.

use std::sync::{Arc, atomic::Ordering::Relaxed};

use infinicache_engine::Holders;
use infinicache_erasure::Geometry;
use infinicache_wire::{MemberId, WriteId};

use super::{NO_MEMBER, Object, ObjectRef};

impl Object {
    /// Marks the object as deleted. Its chunks are freed when the last reference is dropped.
    pub fn retire(&self) {
        let holders = self.holders.lock();
        if self.dead.swap(true, Relaxed) {
            return;
        }
        for (index, &member) in holders.iter().enumerate() {
            if member != NO_MEMBER {
                self.reclaimer.retired(member, self.footprint(index));
            }
        }
    }

    /// Returns whether the object was replaced or removed.
    pub fn is_dead(&self) -> bool {
        self.dead.load(Relaxed)
    }

    /// Returns the holder of each chunk by index, or `None` for a missing chunk.
    pub fn members(&self) -> Vec<Option<MemberId>> {
        self.holders
            .lock()
            .iter()
            .map(|&member| Some(member).filter(|&m| m != NO_MEMBER))
            .collect()
    }

    /// Returns the index and holder of each chunk that is not missing.
    pub fn held_by(&self) -> Vec<(u8, MemberId)> {
        let mut held = Vec::with_capacity(self.code().width());
        self.each_holder(|index, member| held.push((index as u8, member)));
        held
    }

    /// Calls `act` with the index and holder of each chunk that is not missing.
    pub(crate) fn each_holder(&self, mut act: impl FnMut(usize, MemberId)) {
        for (index, &member) in self.holders.lock().iter().enumerate() {
            if member != NO_MEMBER {
                act(index, member);
            }
        }
    }

    /// Returns the bytes that the object's chunks use on `member`.
    pub(crate) fn bytes_on(&self, member: MemberId) -> u64 {
        let mut bytes = 0;
        self.each_holder(|index, holder| {
            if holder == member {
                bytes += self.footprint(index);
            }
        });
        bytes
    }

    /// Returns whether `member` holds one of the chunks.
    pub(crate) fn is_held_by(&self, member: MemberId) -> bool {
        self.holders.lock().contains(&member)
    }

    /// Returns the number of remaining chunks. With fewer than k, the value is lost.
    pub fn chunks_left(&self) -> usize {
        self.holders
            .lock()
            .iter()
            .filter(|&&member| member != NO_MEMBER)
            .count()
    }

    /// Returns whether it is on the nodes, but too few chunks are left to read it.
    pub fn is_lost(&self) -> bool {
        !self.residence.is_parked() && self.chunks_left() < self.code().data()
    }

    /// Returns whether any chunk is missing.
    pub fn is_degraded(&self) -> bool {
        self.chunks_left() < self.code().width()
    }

    /// Returns the indexes of the chunks that need a new member: the missing ones, and those whose member has an earlier one.
    ///
    /// A new leader can find two chunks on one member, if the member got the second before it had freed the first.
    pub fn chunks_to_repair(&self) -> Vec<usize> {
        let holders = self.holders.lock();
        let needs_member = |&index: &usize| {
            holders[index] == NO_MEMBER || holders[..index].contains(&holders[index])
        };
        (0..holders.len()).filter(needs_member).collect()
    }

    /// Returns whether it has [chunks to repair](Self::chunks_to_repair).
    pub fn needs_repair(&self) -> bool {
        !self.chunks_to_repair().is_empty()
    }

    /// Marks the chunks on `member` as missing, and returns whether there were any.
    pub fn lose(&self, member: MemberId) -> bool {
        let mut holders = self.holders.lock();
        let mut lost = false;
        for (index, holder) in holders.iter_mut().enumerate() {
            if *holder != member {
                continue;
            }
            *holder = NO_MEMBER;
            lost = true;
            if self.is_dead() {
                self.reclaimer.unretired(member, self.footprint(index));
            }
        }
        lost
    }

    /// Sets the holder of a chunk and returns the previous one.
    pub fn move_to(&self, index: usize, member: MemberId) -> Option<MemberId> {
        let mut holders = self.holders.lock();
        let previous = std::mem::replace(&mut holders[index], member);
        let previous = Some(previous).filter(|&member| member != NO_MEMBER);
        if self.is_dead() {
            let bytes = self.footprint(index);
            self.reclaimer.retired(member, bytes);
            if let Some(previous) = previous {
                self.reclaimer.unretired(previous, bytes);
            }
        }
        previous
    }

    /// Records that `member` has freed a chunk of this retired object, so that dropping the object
    /// does not free it again.
    pub(crate) fn mark_freed(&self, index: usize, member: MemberId) {
        {
            let mut holders = self.holders.lock();
            // The chunk may have moved since, and the new copy is not freed. Or the object is
            // parked.
            if holders.get(index) != Some(&member) {
                return;
            }
            holders[index] = NO_MEMBER;
        }
        self.reclaimer.freed(member, self.footprint(index));
    }

    /// Returns whether removing the object would free its memory, once `others` references known to
    /// the caller are dropped.
    pub fn would_free(self: &Arc<Self>, others: usize) -> bool {
        // The map and the ring each hold one reference.
        Arc::strong_count(self) <= 2 + others
    }
}

impl Holders for ObjectRef {
    fn write(&self) -> WriteId {
        self.0.write
    }

    fn geometry(&self) -> Geometry {
        self.0.geometry
    }

    fn level(&self) -> u8 {
        self.0.residence.level()
    }

    fn holder(&self, index: usize) -> Option<MemberId> {
        Some(self.0.holders.lock()[index]).filter(|&member| member != NO_MEMBER)
    }

    fn is_removed(&self) -> bool {
        self.0.is_dead()
    }

    fn give_up(&self, index: usize, member: MemberId) {
        let object = &self.0;
        if object.is_dead() {
            return;
        }
        {
            let mut holders = object.holders.lock();
            if holders[index] != member {
                return;
            }
            holders[index] = NO_MEMBER;
        }
        let bytes = object.footprint(index);
        object.reclaimer.abandon(object.chunk(index), member, bytes);
        object.reclaimer.repair(object.clone());
    }
}

impl Drop for Object {
    fn drop(&mut self) {
        if !self.is_dead() {
            return;
        }
        self.each_holder(|index, member| {
            let bytes = self.footprint(index);
            self.reclaimer.free(self.chunk(index), member, bytes);
        });
    }
}
