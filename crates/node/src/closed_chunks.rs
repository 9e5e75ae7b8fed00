//! Tracks recently freed chunks, so that units that arrive late for them can be rejected.
//!
//! A client writes units over its own connection, and the proxy frees an aborted write over
//! another. After the node has been paused, both are waiting and may be read in any order. A unit
//! read after its chunk was freed would stay until the pending timeout, in space that the proxy has
//! already assigned to something else. So the node remembers for a while which chunks were freed
//! before they were complete. The proxy's own requests arrive in order and are not checked.

use std::{
    collections::VecDeque,
    time::{Duration, Instant},
};

use infinicache_host::hash::HashMap;
use infinicache_wire::ChunkId;

/// How long a chunk is remembered. Longer than a client waits for any reply.
const RETENTION: Duration = Duration::from_secs(60);

/// Maximum number of chunks remembered. The oldest are forgotten first.
const MAX_CLOSED: usize = 4096;

#[derive(Debug, Default)]
pub(crate) struct ClosedChunks {
    until: HashMap<ChunkId, Instant>,
    /// Expiry times and chunks, in the order in which they were closed.
    order: VecDeque<(Instant, ChunkId)>,
}

impl ClosedChunks {
    /// Marks `chunk` as closed to further units.
    pub(crate) fn close(&mut self, chunk: ChunkId, now: Instant) {
        let until = now + RETENTION;
        self.until.insert(chunk, until);
        self.order.push_back((until, chunk));
        while let Some(&(until, chunk)) = self.order.front()
            && (until <= now || self.order.len() > MAX_CLOSED)
        {
            self.order.pop_front();
            // It may have been closed again since.
            if self.until.get(&chunk) == Some(&until) {
                self.until.remove(&chunk);
            }
        }
    }

    /// Returns whether `chunk` is closed.
    pub(crate) fn contains(&self, chunk: ChunkId, now: Instant) -> bool {
        self.until.get(&chunk).is_some_and(|until| now < *until)
    }
}

#[cfg(test)]
mod tests {
    use infinicache_wire::WriteId;

    use super::*;

    fn chunk(sequence: u64) -> ChunkId {
        let (epoch, index) = (1, 0);
        let write = WriteId { epoch, sequence };
        ChunkId { write, index }
    }

    #[test]
    fn chunk_expires_after_its_last_close() {
        let (mut closed, start) = (ClosedChunks::default(), Instant::now());
        closed.close(chunk(1), start);
        assert!(closed.contains(chunk(1), start) && !closed.contains(chunk(2), start));
        closed.close(chunk(1), start + RETENTION / 2);
        closed.close(chunk(2), start + RETENTION);
        assert!(closed.contains(chunk(1), start + RETENTION));
        closed.close(chunk(2), start + RETENTION * 3);
        assert!(!closed.contains(chunk(1), start + RETENTION * 3));
        assert_eq!((closed.until.len(), closed.order.len()), (1, 1));
    }

    #[test]
    fn oldest_chunks_are_forgotten_beyond_the_limit() {
        let (mut closed, now) = (ClosedChunks::default(), Instant::now());
        let most = MAX_CLOSED as u64;
        (0..2 * most).for_each(|number| closed.close(chunk(number), now));
        assert!(!closed.contains(chunk(most - 1), now) && closed.contains(chunk(most), now));
        assert_eq!(
            (closed.until.len(), closed.order.len()),
            (MAX_CLOSED, MAX_CLOSED)
        );
    }
}
