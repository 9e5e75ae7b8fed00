//! Remembers how a disk has failed, and decides which writes are read back.
//!
//! A disk may accept writes that it cannot return. A move to such disks would free the only good copy of a value.
//! Reading every unit back would halve the speed of writes, so a healthy disk proves itself once a second, and one
//! that has failed a read proves every write.

use std::{
    collections::BTreeSet,
    time::{Duration, Instant},
};

use infinicache_host::clock;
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
    /// The first and the last failed read of the latest probation.
    failed_reads: Option<(Instant, Instant)>,
    /// The damaged chunks that the leader has not heard of.
    damaged: BTreeSet<ChunkId>,
}

impl State {
    /// Returns when the probation began, if it still lasts.
    fn failing_since(&self, now: Instant) -> Option<Instant> {
        let (first, last) = self.failed_reads?;
        (now < last + PROBATION).then_some(first)
    }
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
            || state.failing_since(now).is_some()
    }

    pub(super) fn record_read_back(&self) {
        self.0.lock().last_read_back = Some(clock::now());
    }

    /// Records a failed read, and returns whether such failures have lasted long enough to be believed.
    pub(super) fn record_failed_read(&self) -> bool {
        let (mut state, now) = (self.0.lock(), clock::now());
        let first = state.failing_since(now).unwrap_or(now);
        state.failed_reads = Some((first, now));
        now >= first + CONFIRMATION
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
