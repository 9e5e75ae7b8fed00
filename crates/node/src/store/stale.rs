//! Stale chunks: unknown to the current leader, but possibly in use by clients of a previous one.
//!
//! A front continues its reads and writes during a failover. The new leader considers that space
//! free, so a stale chunk counts as dead: it appears in no inventory, is never completed, and is
//! freed when space is needed or after it has been unused for [`GRACE`].

use std::time::{Duration, Instant};

use bytes::Bytes;
use infinicache_wire::{ChunkId, MAX_PAYLOAD, footprint::SHARED_PAGES_MAX};

use super::{Put, Store, chunk::ChunkState};

/// How long an unused stale chunk is kept. Matches the default time that a client may stall.
const GRACE: Duration = Duration::from_secs(30);

/// Records a leader change, and marks all pending and dead chunks as stale.
pub(crate) fn begin_epoch(store: &mut Store, now: Instant, epoch: u64) {
    store.takeover = Some((now, epoch));
    let unfinished: Vec<ChunkId> = store.pending.all().chain(store.dead.all()).collect();
    for id in unfinished {
        make_stale(store, now, id);
    }
}

/// Stores a unit of a write that a previous leader opened, if there is spare capacity. If the new
/// leader has started writing the same chunk, this is an ordinary put.
pub(crate) fn put(
    store: &mut Store,
    now: Instant,
    id: ChunkId,
    number: u32,
    bytes: Bytes,
    checksum: u64,
) -> Put {
    let is_stale = store.is_stale(id) || !store.chunks.contains_key(&id);
    if is_stale {
        // Dead chunks reject puts, so make it pending for the duration of this one.
        let due = now + store.limits.pending_timeout;
        store.change_state(id, ChunkState::Pending { touched: now, due });
    }
    let put = store.put(now, id, number, bytes, checksum);
    if is_stale {
        make_stale(store, now, id);
    }
    put
}

/// Records a read by a client, which extends the grace period of a stale chunk.
pub(crate) fn touch(store: &mut Store, now: Instant, id: ChunkId) {
    if store.is_stale(id) {
        make_stale(store, now, id);
    }
}

/// Frees a chunk of which the leader knows no readers. It cannot know about reads that its
/// predecessor started, so shortly after a failover, large inherited chunks become stale instead.
pub(crate) fn release(store: &mut Store, now: Instant, id: ChunkId) {
    let is_inherited = |(since, epoch)| now < since + GRACE && id.write.epoch < epoch;
    let is_large = || {
        store
            .chunks
            .get(&id)
            .is_some_and(|it| it.weight > SHARED_PAGES_MAX)
    };
    if store.takeover.is_some_and(is_inherited) && is_large() {
        make_stale(store, now, id);
    } else {
        store.free(id);
    }
}

/// Empties a stale unit that is about to be duplicated, if space is scarce. Otherwise, making space
/// for the duplicate would free the whole source chunk.
pub(crate) fn yield_unit(store: &mut Store, now: Instant, id: ChunkId, number: u32) {
    let spare = store.limits.capacity - store.usage.used;
    if spare < 2 * MAX_PAYLOAD as u64 && store.is_stale(id) {
        put(store, now, id, number, Bytes::new(), 0);
    }
}

fn make_stale(store: &mut Store, now: Instant, id: ChunkId) {
    let due = now + GRACE;
    store.change_state(
        id,
        ChunkState::Dead {
            due,
            is_stale: true,
        },
    );
}

#[cfg(test)]
mod tests {
    use infinicache_wire::WriteId;

    use super::{
        super::{Finish, Limits, Usage},
        *,
    };

    const UNIT: usize = 100_000;

    fn chunk(epoch: u64, sequence: u64) -> ChunkId {
        ChunkId {
            write: WriteId { epoch, sequence },
            index: 0,
        }
    }

    fn unit() -> Bytes {
        vec![1; UNIT].into()
    }

    /// Returns a store with space for four units, in which the leader with epoch 1 has left a
    /// pending, a complete and a dead chunk.
    fn taken_over() -> (Store, Instant) {
        let now = Instant::now();
        let mut store = Store::new(Limits {
            capacity: UNIT as u64 * 9 / 2,
            pending_timeout: GRACE * 10,
            dead_timeout: GRACE * 10,
        });
        for sequence in 1..=3 {
            store.put(now, chunk(1, sequence), 0, unit(), 0);
        }
        store.finish(chunk(1, 2), 1, "label".into());
        store.finish(chunk(1, 3), 1, "label".into());
        store.delete(now, chunk(1, 3));
        begin_epoch(&mut store, now, 2);
        (store, now)
    }

    #[test]
    fn previous_leaders_write_continues_but_cannot_finish() {
        let (mut store, now) = taken_over();
        assert_eq!(put(&mut store, now, chunk(1, 1), 1, unit(), 0), Put::Stored);
        assert!((0..2).all(|number| store.get(chunk(1, 1), number).is_some()));
        assert_eq!(
            store.finish(chunk(1, 1), 2, Bytes::new()),
            Finish::Incomplete
        );
        assert_eq!(
            put(&mut store, now, chunk(1, 2), 0, unit(), 0),
            Put::Conflict
        );
    }

    #[test]
    fn stale_chunks_yield_space_to_the_new_leader() {
        let (mut store, now) = taken_over();
        put(&mut store, now, chunk(1, 4), 0, unit(), 0);
        for sequence in 1..=3 {
            assert_eq!(
                store.put(now, chunk(2, sequence), 0, unit(), 0),
                Put::Stored
            );
        }
        assert_eq!(put(&mut store, now, chunk(1, 4), 1, unit(), 0), Put::Full);
    }

    #[test]
    fn new_leader_can_overwrite_a_stale_chunk() {
        let (mut store, now) = taken_over();
        assert_eq!(store.put(now, chunk(1, 3), 0, unit(), 0), Put::Stored);
        assert_eq!(store.finish(chunk(1, 3), 1, Bytes::new()), Finish::Done);
    }

    #[test]
    fn reads_keep_a_stale_chunk_alive() {
        let (mut store, now) = taken_over();
        release(&mut store, now, chunk(1, 2));
        assert!(store.is_vacant() && store.inventory(None).is_empty());
        touch(&mut store, now + GRACE / 2, chunk(1, 2));
        assert_eq!(store.expire(now + GRACE).dead, 2);
        assert!(store.get(chunk(1, 2), 0).is_some());
        store.expire(now + GRACE * 2);
        assert_eq!(store.usage(), Usage::default());
    }

    #[test]
    fn release_frees_immediately_after_the_grace_period() {
        let (mut store, now) = taken_over();
        release(&mut store, now + GRACE, chunk(1, 2));
        assert!(store.get(chunk(1, 2), 0).is_none());
    }
}
