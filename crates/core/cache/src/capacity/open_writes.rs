//! Writes that are open: begun, but neither committed nor given up.
//!
//! Each holds room on its members for the part of the value that may have been
//! sent: how long the value is to be is no claim. One that no client goes on with
//! is aborted after a while.

use std::{
    sync::{
        Arc,
        atomic::{AtomicBool, AtomicU64, Ordering::Relaxed},
    },
    time::{Duration, Instant},
};

use bytes::Bytes;
use infinicache_erasure::{Code, Geometry};
use infinicache_host::{
    clock,
    hash::{IdDashMap, dash_map},
};
use infinicache_membership::{Epoch, label};
use infinicache_pool::Member;
use infinicache_wire::{MemberId, NodeClass, WriteId, footprint};
use parking_lot::{Mutex, MutexGuard};

use super::growth::Admission;
use crate::metadata::{parts::Parts, quotas::Incoming};

/// A write that no client goes on with for this long is aborted.
pub(crate) const IDLE_DEADLINE: Duration = Duration::from_secs(90);

/// For how much of a value room is made.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum RoomFor {
    /// All of it: it is at hand.
    Whole,
    /// What is there of it.
    Arrived,
    /// So many bytes ahead: its client sends them to the members itself.
    Ahead(u64),
}

/// An open write.
#[derive(Debug)]
pub(crate) struct OpenWrite {
    pub(crate) id: WriteId,
    pub(crate) key: Bytes,
    pub(crate) code: Code,
    /// That of its members.
    pub(crate) class: NodeClass,
    /// Whether its value is on other nodes already, and counts for its quotas there.
    pub(crate) migrates: bool,
    /// Whether that value could stay where it is, farther away: no other is lost for it.
    pub(crate) promotes: bool,
    /// Whether it takes free room only, all at once.
    pub(crate) is_optional: bool,
    /// Length of the value, if it is known.
    pub(crate) size: Option<u64>,
    /// Its terms will not depend on the value that the key has: that may go to make room.
    pub(crate) blind: bool,
    pub(crate) room_for: RoomFor,
    /// Bytes that it has taken on all its members, for others to read without its lock.
    taken_in_all: AtomicU64,
    state: Mutex<OpenWriteState>,
}

#[derive(Debug)]
pub(crate) struct OpenWriteState {
    /// Which member takes which chunk.
    pub(crate) members: Vec<Arc<Member>>,
    /// Members that failed, which may hold parts of a chunk.
    pub(crate) replaced: Vec<(u8, Arc<Member>)>,
    /// Bytes that are taken on each of `members`.
    pub(crate) taken: u64,
    /// What counts for quotas.
    pub(crate) incoming: Vec<Incoming>,
    /// Whether the value that the key had was evicted to make room for this one.
    pub(crate) evicted_own: bool,
    /// Whether members were asked to complete their chunks: from then on it could be found.
    pub(crate) finishing: bool,
    /// Whether it is no new value, but the one that its key has in another place.
    pub(crate) keeps_version: bool,
    /// The parts of the value, if this writes its head.
    pub(crate) parts: Option<Parts>,
    /// When it first had to wait for the pool to grow.
    pub(crate) waiting_since: Option<Instant>,
    /// Counts it among the large values in flight.
    pub(crate) admission: Option<Admission>,
    touched: Instant,
}

impl OpenWriteState {
    /// The nodes of all chunks but one.
    pub(crate) fn nodes_beside(&self, index: u8) -> Vec<usize> {
        let others = (0u8..).zip(&self.members);
        let others = others.filter(|(other, _)| *other != index);
        others.map(|(_, member)| member.node).collect()
    }

    /// A member takes chunk `index` in the place of another, which is the one to be freed of it in
    /// the end; one that took it before is not, from now on.
    pub(crate) fn substitute(&mut self, index: u8, substitute: Arc<Member>) {
        let id = substitute.id;
        let replaced = std::mem::replace(&mut self.members[usize::from(index)], substitute);
        self.replaced.retain(|it| (it.0, it.1.id) != (index, id));
        self.replaced.push((index, replaced));
    }
}

impl OpenWrite {
    pub(crate) fn new(
        id: WriteId,
        key: Bytes,
        code: Code,
        size: Option<u64>,
        blind: bool,
        members: Vec<Arc<Member>>,
    ) -> Self {
        let class = members.first().map(|it| it.class).unwrap_or_default();
        let state = OpenWriteState {
            members,
            replaced: Vec::new(),
            taken: 0,
            incoming: Vec::new(),
            evicted_own: false,
            finishing: false,
            keeps_version: false,
            parts: None,
            waiting_since: None,
            admission: None,
            touched: clock::now(),
        };
        Self {
            id,
            key,
            code,
            class,
            migrates: false,
            promotes: false,
            is_optional: false,
            size,
            blind,
            room_for: RoomFor::Arrived,
            taken_in_all: AtomicU64::new(0),
            state: Mutex::new(state),
        }
    }

    /// The same, with room for more or less.
    pub(crate) fn with_room_for(self, room_for: RoomFor) -> Self {
        Self { room_for, ..self }
    }

    pub(crate) fn state(&self) -> MutexGuard<'_, OpenWriteState> {
        self.state.lock()
    }

    /// It has taken `share` bytes on each of its members by now.
    pub(crate) fn has_taken(&self, state: &mut OpenWriteState, share: u64) {
        state.taken = share;
        self.taken_in_all
            .store(share * state.members.len() as u64, Relaxed);
    }

    /// A client goes on with it.
    pub(crate) fn touch(&self) {
        self.state().touched = clock::now();
    }

    /// Whether `member` takes chunk `index`.
    pub(crate) fn is_on(&self, index: u8, member: MemberId) -> bool {
        self.state()
            .members
            .get(usize::from(index))
            .is_some_and(|taker| taker.id == member)
    }

    /// Bytes of value for which there is to be room when it is opened.
    pub(crate) fn first(&self) -> u64 {
        let size = self.size.unwrap_or(u64::MAX);
        match self.room_for {
            RoomFor::Whole => size,
            RoomFor::Arrived => 0,
            RoomFor::Ahead(step) => size.min(step),
        }
    }

    /// The same when room is needed for the first `bytes`.
    pub(crate) fn ahead(&self, bytes: u64) -> u64 {
        let RoomFor::Ahead(step) = self.room_for else {
            return bytes;
        };
        let ahead = bytes.div_ceil(step).saturating_mul(step);
        self.size.map_or(ahead, |size| ahead.min(size)).max(bytes)
    }

    /// Bytes that the first `bytes` of the value take on each member.
    pub(crate) fn share(&self, bytes: u64) -> u64 {
        // Nothing is known yet of the last stripe of a value of unknown size: it counts as full.
        let geometry = match self.size {
            Some(size) => Geometry::new(size, self.code),
            None => Geometry::unbounded(self.code),
        };
        let (unit, label) = (geometry.unit() as u64, label::length(&self.key));
        if bytes == 0 {
            return footprint(0, 0, label);
        }
        let stripes = bytes
            .min(geometry.size())
            .div_ceil(geometry.stripe().max(1) as u64);
        if stripes >= u64::from(geometry.stripes()) {
            return footprint(geometry.chunk_len(0), unit, label);
        }
        footprint(stripes * unit, unit, label)
    }
}

/// All open writes.
#[derive(Debug)]
pub(crate) struct OpenWrites {
    epoch: Epoch,
    last: AtomicU64,
    open: IdDashMap<WriteId, Arc<OpenWrite>>,
    is_handing_over: AtomicBool,
}

impl OpenWrites {
    pub(crate) fn new(epoch: Epoch) -> Self {
        Self {
            epoch,
            last: AtomicU64::new(0),
            open: dash_map(),
            is_handing_over: AtomicBool::new(false),
        }
    }

    /// This run is about to end its connections. Fronts go on with what they have begun.
    pub(crate) fn hand_over(&self) {
        self.is_handing_over.store(true, Relaxed);
    }

    pub(crate) fn is_handing_over(&self) -> bool {
        self.is_handing_over.load(Relaxed)
    }

    /// An id that no other write has or will have.
    pub(crate) fn next_id(&self) -> WriteId {
        WriteId {
            epoch: self.epoch.get(),
            sequence: self.last.fetch_add(1, Relaxed) + 1,
        }
    }

    pub(crate) fn insert(&self, write: Arc<OpenWrite>) {
        self.open.insert(write.id, write);
    }

    /// A write becomes one of `key`, which is known only once its value has been sent. There may have
    /// to be more room for it.
    pub(crate) fn assign(&self, id: WriteId, key: Bytes) -> Option<Arc<OpenWrite>> {
        let before = self.close(id)?;
        let (code, size, blind) = (before.code, before.size, before.blind);
        let mut state = before.state();
        let write = OpenWrite::new(id, key, code, size, blind, state.members.clone());
        {
            let mut assigned = write.state();
            assigned.replaced = std::mem::take(&mut state.replaced);
            write.has_taken(&mut assigned, std::mem::take(&mut state.taken));
        }
        let write = Arc::new(write);
        self.insert(write.clone());
        Some(write)
    }

    pub(crate) fn get(&self, id: WriteId) -> Option<Arc<OpenWrite>> {
        self.open.get(&id).map(|write| write.value().clone())
    }

    /// Takes a write out: the caller that gets it settles it.
    pub(crate) fn close(&self, id: WriteId) -> Option<Arc<OpenWrite>> {
        self.open.remove(&id).map(|(_, write)| write)
    }

    /// Writes that no client has gone on with.
    pub(crate) fn idle(&self, now: Instant) -> Vec<WriteId> {
        let is_idle = |write: &OpenWrite| now >= write.state().touched + IDLE_DEADLINE;
        self.open
            .iter()
            .filter(|write| is_idle(write))
            .map(|write| write.id)
            .collect()
    }

    /// Bytes that the other writes of its class have taken on their members.
    pub(crate) fn taken_beside(&self, write: &OpenWrite) -> u64 {
        let others = self
            .open
            .iter()
            .filter(|it| it.id != write.id && it.class == write.class);
        others.map(|write| write.taken_in_all.load(Relaxed)).sum()
    }

    /// Bytes that the writes of a class are going to take, with their parity; `None` if none tells.
    pub(crate) fn announced(&self, class: NodeClass) -> Option<u64> {
        let writes = self.open.iter().filter(|it| it.class == class);
        let bytes =
            writes.filter_map(|it| Some(it.share(it.size?).saturating_mul(it.code.width() as u64)));
        bytes.reduce(u64::saturating_add)
    }

    pub(crate) fn len(&self) -> usize {
        self.open.len()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_member_that_takes_its_chunk_again_is_not_freed_of_it() {
        let [a, b] = [1, 2].map(|id| Arc::new(Member::of(MemberId(id))));
        let id = WriteId {
            epoch: 1,
            sequence: 1,
        };
        let code = Code::new(1, 0).unwrap();
        let write = OpenWrite::new(id, Bytes::new(), code, None, false, vec![a.clone()]);
        let mut state = write.state();
        let replaced = |state: &OpenWriteState| -> Vec<(u8, MemberId)> {
            let replaced = state.replaced.iter();
            replaced.map(|(index, it)| (*index, it.id)).collect()
        };
        state.substitute(0, b.clone());
        assert_eq!(replaced(&state), [(0, a.id)]);
        state.substitute(0, a.clone());
        assert_eq!(state.members[0].id, a.id);
        assert_eq!(replaced(&state), [(0, b.id)]);
    }
}
