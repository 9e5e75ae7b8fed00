//! Chunk deadlines, ordered by time.
//!
//! There is one entry per chunk that has a deadline, so finding the expired chunks visits no
//! others. An entry is removed as soon as its chunk changes state, so the set never outgrows the
//! chunks.

use std::{collections::BTreeSet, time::Instant};

use infinicache_wire::ChunkId;

#[derive(Debug, Default)]
pub(crate) struct Deadlines(BTreeSet<(Instant, ChunkId)>);

impl Deadlines {
    pub(crate) fn insert(&mut self, at: Instant, chunk: ChunkId) {
        self.0.insert((at, chunk));
    }

    pub(crate) fn remove(&mut self, at: Instant, chunk: ChunkId) {
        self.0.remove(&(at, chunk));
    }

    pub(crate) fn all(&self) -> impl Iterator<Item = ChunkId> {
        self.0.iter().map(|&(_, chunk)| chunk)
    }

    /// Returns the chunk with the earliest deadline.
    pub(crate) fn first(&self) -> Option<ChunkId> {
        self.0.first().map(|&(_, chunk)| chunk)
    }

    /// Returns a chunk whose deadline has passed, if any.
    pub(crate) fn due(&self, now: Instant) -> Option<ChunkId> {
        let &(at, chunk) = self.0.first()?;
        (at <= now).then_some(chunk)
    }
}
