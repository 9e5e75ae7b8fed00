//! Stale chunks: those that no proxy knows of, though a client of an earlier one may still use them.
//!
//! A front goes on with its reads and writes while another proxy takes over. The new one has planned
//! that room for others, so a stale chunk counts as dead: it is in no inventory, is never completed,
//! and goes when room is wanted or it was not used for [`GRACE`].

use std::time::{Duration, Instant};

use bytes::Bytes;
use infinicache_wire::{ChunkId, MAX_PAYLOAD, footprint::SHARED_PAGES_MAX};

use super::{Put, Store, chunk::ChunkState};

/// For how long a stale chunk waits to be used: as long as a client may stall by default.
const GRACE: Duration = Duration::from_secs(30);

/// Another proxy has taken over: all that is not complete is stale.
pub(crate) fn begin_epoch(store: &mut Store, now: Instant, epoch: u64) {
    store.takeover = Some((now, epoch));
    let unfinished: Vec<ChunkId> = store.pending.all().chain(store.dead.all()).collect();
    for id in unfinished {
        make_stale(store, now, id);
    }
}

/// Keeps a unit of a write that an earlier proxy has opened, if there is room to spare. A chunk
/// that the new one has begun takes it as any other.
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
        let due = now + store.limits.pending_timeout;
        store.change_state(id, ChunkState::Pending { touched: now, due });
    }
    let put = store.put(now, id, number, bytes, checksum);
    if is_stale {
        make_stale(store, now, id);
    }
    put
}

/// A client reads a chunk: if it is stale, it stays for that.
pub(crate) fn touch(store: &mut Store, now: Instant, id: ChunkId) {
    if store.is_stale(id) {
        make_stale(store, now, id);
    }
}

/// Lets go of a chunk that the proxy knows no reader of. It does not know those that its predecessor
/// has sent here, so for a while long chunks of that time become stale instead.
pub(crate) fn release(store: &mut Store, now: Instant, id: ChunkId) {
    let is_inherited = |(since, epoch)| now < since + GRACE && id.write.epoch < epoch;
    let is_long = || {
        store
            .chunks
            .get(&id)
            .is_some_and(|it| it.weight > SHARED_PAGES_MAX)
    };
    if store.takeover.is_some_and(is_inherited) && is_long() {
        make_stale(store, now, id);
    } else {
        store.free(id);
    }
}

/// A unit is about to be duplicated. If its chunk is stale and room is scarce, the unit goes first, or
/// the whole chunk would.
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

    /// A store with room for four units, of which the proxy of epoch 1 has left a pending chunk, a
    /// complete and a dead one.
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
    fn a_write_of_an_earlier_proxy_goes_on_and_is_never_completed() {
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
    fn stale_chunks_take_no_room_from_the_new_proxy() {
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
    fn the_new_proxy_rebuilds_a_chunk_where_a_stale_one_is() {
        let (mut store, now) = taken_over();
        assert_eq!(store.put(now, chunk(1, 3), 0, unit(), 0), Put::Stored);
        assert_eq!(store.finish(chunk(1, 3), 1, Bytes::new()), Finish::Done);
    }

    #[test]
    fn a_stale_chunk_stays_for_as_long_as_it_is_read() {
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
    fn long_after_a_takeover_a_chunk_is_freed_at_once() {
        let (mut store, now) = taken_over();
        release(&mut store, now + GRACE, chunk(1, 2));
        assert!(store.get(chunk(1, 2), 0).is_none());
    }
}
