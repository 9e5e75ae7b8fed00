//! Remembers how a disk has failed, and decides which writes are read back.
//!
//! A disk may accept writes that it cannot return. A move to such disks would free the only good copy of a value.
//! Reading every unit back would halve the speed of writes, so a healthy disk proves itself once a second, and one
//! that has failed a read proves every write.
//!
//! Read errors count as damage only once they last, because the leader frees a damaged chunk. The times of the errors
//! cannot show that: two short outages with no read between them look like a long one. So the node keeps reading the
//! first place that has failed.

use std::{
    collections::BTreeSet,
    ops::Range,
    time::{Duration, Instant},
};

use infinicache_host::{clock, fail_point};
use infinicache_wire::{ChunkId, disk_report::MAX_DAMAGED_CHUNKS};
use parking_lot::Mutex;

/// How long a successful read-back exempts other writes.
const TRUST: Duration = Duration::from_secs(1);

/// How long every write is read back after a failed read.
const PROBATION: Duration = Duration::from_mins(10);

/// How long a disk must have been failing reads before its errors count as damage.
const CONFIRMATION: Duration = Duration::from_secs(5);

#[derive(Debug, Default)]
pub(crate) struct Health(Mutex<State>);

#[derive(Debug, Default)]
struct State {
    /// True from a failed write until a probe succeeds.
    has_failed_write: bool,
    last_read_back: Option<Instant>,
    last_failed_read: Option<Instant>,
    unreadable: Option<Unreadable>,
    /// The damaged chunks that the leader has not heard of.
    damaged: BTreeSet<ChunkId>,
}

/// A part of the file that has failed every read since some time.
#[derive(Debug)]
struct Unreadable {
    extents: Vec<Range<u64>>,
    since: Instant,
    /// True once it has failed for [`CONFIRMATION`].
    is_confirmed: bool,
}

impl Health {
    pub(super) fn has_failed_write(&self) -> bool {
        self.0.lock().has_failed_write
    }

    pub(super) fn set_failed_write(&self, has_failed: bool) {
        self.0.lock().has_failed_write = has_failed;
    }

    /// Returns whether a write that has just succeeded must be read back.
    pub(super) fn needs_read_back(&self) -> bool {
        let (state, now) = (self.0.lock(), clock::now());
        state.last_read_back.is_none_or(|at| now >= at + TRUST)
            || state
                .last_failed_read
                .is_some_and(|at| now < at + PROBATION)
    }

    pub(super) fn record_read_back(&self) {
        self.0.lock().last_read_back = Some(clock::now());
    }

    /// Records a read that has failed or returned wrong bytes, so that the next writes are read back.
    pub(super) fn record_failed_read(&self) {
        self.0.lock().last_failed_read = Some(clock::now());
    }

    /// Records that a read of `extents` has returned an error. Returns whether the disk has failed long enough for
    /// that to count as damage.
    pub(super) fn record_unreadable(&self, extents: &[Range<u64>]) -> bool {
        let mut state = self.0.lock();
        let unreadable = state.unreadable.get_or_insert_with(|| Unreadable {
            extents: extents.to_vec(),
            since: clock::now(),
            is_confirmed: false,
        });
        unreadable.is_confirmed
    }

    /// Returns the extents to read again, if a read error has not ended yet.
    pub(super) fn unreadable_extents(&self) -> Option<Vec<Range<u64>>> {
        Some(self.0.lock().unreadable.as_ref()?.extents.clone())
    }

    /// Records the result of reading the [`Self::unreadable_extents`] again.
    pub(super) fn record_retry(&self, has_succeeded: bool) {
        let mut state = self.0.lock();
        if has_succeeded && !fail_point("read_errors_end") {
            state.unreadable = None;
        } else if let Some(unreadable) = &mut state.unreadable {
            unreadable.is_confirmed = clock::now() >= unreadable.since + CONFIRMATION;
        }
    }

    /// Remembers a chunk for the next ping. The leader finds any beyond the limit when it verifies the whole disk.
    pub(crate) fn record_damage(&self, chunk: ChunkId) {
        let damaged = &mut self.0.lock().damaged;
        if damaged.len() < MAX_DAMAGED_CHUNKS {
            damaged.insert(chunk);
        }
    }

    pub(crate) fn take_damaged(&self) -> Vec<ChunkId> {
        Vec::from_iter(std::mem::take(&mut self.0.lock().damaged))
    }
}
