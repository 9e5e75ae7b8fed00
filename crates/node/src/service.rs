//! Executes requests against the store and updates the counters.

use std::{
    ops::Range,
    sync::{
        Arc, Mutex, MutexGuard,
        atomic::{AtomicBool, AtomicU64, Ordering::Relaxed},
    },
    time::Instant,
};

use bytes::Bytes;
use infinicache_host::{fail_point, watch};
use infinicache_wire::{
    ChunkId, Reply, Request, checksum,
    message::{NodeReport, PingReply},
};
use infinicache_zero_copy::spare;
use tokio::sync::Notify;
use tracing::{debug, warn};

use crate::{
    acceptor::Acceptor,
    closed_chunks::ClosedChunks,
    disk::Disk,
    host_memory::HostMemory,
    metrics::{Counters, Resident},
    store::{Finish, Limits, Put, Store, StoredUnit, on_disk, stale},
};

#[derive(Debug)]
pub(crate) struct Service {
    store: Mutex<Store>,
    /// The file that stores the units, or `None` if they are kept in memory.
    pub(crate) disk: Option<Arc<Disk>>,
    /// The host's memory, if the node keeps its units there and yields it to other programs.
    pub(crate) host_memory: Option<HostMemory>,
    /// A direct put keeps this locked from its checks until it is stored, because the proxy's requests run
    /// on another thread. Lock it before the others.
    closed: Mutex<ClosedChunks>,
    acceptor: Mutex<Acceptor>,
    pub(crate) counters: Counters,
    resident: Resident,
    /// Notified when the last complete or pending chunk is removed.
    until_empty: Notify,
    /// True once the node is empty and exiting. Accessed only while the store is locked.
    is_exiting: AtomicBool,
    /// True if the last ping has said that the pool's quorums may depend on this node.
    is_vote_needed: watch::Sender<bool>,
    /// The current leader's latest commit whose value is known to have been removed.
    pub(crate) removed: AtomicU64,
}

impl Service {
    pub(crate) fn new(limits: Limits) -> Self {
        Self {
            store: Mutex::new(Store::new(limits)),
            disk: None,
            host_memory: None,
            closed: Mutex::default(),
            acceptor: Mutex::default(),
            counters: Counters::default(),
            resident: Resident::default(),
            until_empty: Notify::new(),
            is_exiting: AtomicBool::new(false),
            is_vote_needed: watch::Sender::new(false),
            removed: AtomicU64::new(0),
        }
    }

    /// Makes this the service of a disk node, if there is a `disk`.
    pub(crate) fn with_disk(self, disk: Option<Arc<Disk>>) -> Self {
        Self { disk, ..self }
    }

    /// Executes a request that a client or another node sent on behalf of the leader with `epoch`.
    ///
    /// It arrives on a separate connection, so later requests from the proxy may have overtaken it.
    /// Never blocks.
    pub(crate) fn handle_direct(&self, now: Instant, request: Request, epoch: u64) -> Reply {
        if let Request::Get { chunk, .. } = request {
            stale::touch(&mut self.store(), now, chunk);
            return self.handle(now, request);
        }
        // Before the lock, which would let only one thread verify at a time.
        if !is_intact(&request) {
            return Reply::Incomplete;
        }
        let closed = self.closed();
        match request {
            Request::Put { chunk, .. }
                if closed.contains(chunk, now) && !fail_point("freed_stays_freed") =>
            {
                Reply::Conflict
            }
            Request::Put {
                chunk,
                unit,
                checksum,
                bytes,
            } if epoch < self.acceptor().epoch() => {
                self.counters.bytes_in.inc_by(bytes.len() as u64);
                self.put(chunk, unit, |store| {
                    stale::put(store, now, chunk, unit, bytes, checksum)
                })
            }

            _ => self.execute(now, request),
        }
    }

    /// Executes a request. Never blocks.
    pub(crate) fn handle(&self, now: Instant, request: Request) -> Reply {
        if !is_intact(&request) {
            return Reply::Incomplete;
        }
        self.execute(now, request)
    }

    /// Executes a request whose unit, if it has one, has been verified.
    fn execute(&self, now: Instant, request: Request) -> Reply {
        match request {
            Request::Ping { now_ms, lease } => {
                self.acceptor().on_ping(now_ms, lease, now);
                self.is_vote_needed.send_replace(lease.needs_vote);
                let damaged = self.disk.as_ref().map(|disk| disk.health.take_damaged());
                let reply = serde_json::to_vec(&PingReply {
                    report: self.report(now),
                    damaged: damaged.unwrap_or_default(),
                });
                let bytes = reply.expect("a report serializes to JSON").into();
                Reply::Done { bytes, checksum: 0 }
            }
            Request::Put {
                chunk,
                unit,
                checksum,
                bytes,
            } => {
                self.counters.bytes_in.inc_by(bytes.len() as u64);
                // A unit from a broken link may arrive after its repetition. Whichever came first has been
                // acknowledged, and the parity was computed from it.
                self.put(chunk, unit, |store| {
                    match store.pending_checksum(chunk, unit) {
                        Some(stored) if stored != checksum && !fail_point("stored_units_stay") => {
                            Put::Conflict
                        }
                        Some(stored) if stored == checksum => Put::Stored,
                        _ => store.put(now, chunk, unit, bytes, checksum),
                    }
                })
            }
            Request::Store {
                chunk,
                checksum,
                labelled: whole,
            } => {
                self.counters.bytes_in.inc_by(whole.unit().len() as u64);
                self.put(chunk, 0, |store| {
                    store.put_and_finish(now, chunk, &whole, checksum)
                })
            }
            Request::Finish {
                chunk,
                units,
                label,
            } => self.finish(chunk, units, label),
            Request::Get { chunk, unit, want } => {
                self.get_reply(chunk, unit, self.unit(chunk, unit), want)
            }
            Request::Delete { chunk, removed } => {
                self.removed.fetch_max(removed, Relaxed);
                self.change(|store| store.delete(now, chunk));
                Reply::DONE
            }
            Request::Free { chunk, removed } => {
                self.removed.fetch_max(removed, Relaxed);
                if !self.store().is_finished(chunk) {
                    self.closed().close(chunk, now);
                }
                self.change(|store| stale::release(store, now, chunk));
                Reply::DONE
            }
            Request::Expire { chunk, expiry } => {
                if self.store().set_expiry(chunk, expiry) {
                    Reply::DONE
                } else {
                    Reply::NotFound
                }
            }
            Request::Inventory { after } => Reply::Done {
                bytes: self.store().inventory(after).into_bytes(),
                checksum: 0,
            },
            Request::ReadState => Reply::Done {
                bytes: self.acceptor().promise(now).to_bytes(),
                checksum: 0,
            },
            Request::Duplicate { chunk, of, units } => {
                self.duplicate(now, ChunkId { write: of, ..chunk }, chunk, units)
            }
            // A copy is asynchronous, so the link handles it.
            Request::Copy { .. } => Reply::Unreachable,
            Request::StoreView(view) => {
                if self.acceptor().store_view(view) {
                    Reply::DONE
                } else {
                    Reply::Conflict
                }
            }
        }
    }

    /// Completes a chunk if it has `units` units, each where reads will look for it.
    pub(crate) fn finish(&self, chunk: ChunkId, units: u32, label: Bytes) -> Reply {
        let mut store = self.store();
        // A leader before 0.6.0 asks without waiting for the units' replies. If one of their writes then failed,
        // the commit would have freed the value's previous copy for nothing. The leader asks again.
        if self.disk.is_some()
            && on_disk::is_being_written(&store, chunk, units)
            && !fail_point("commits_follow_disks")
        {
            return Reply::Incomplete;
        }
        match store.finish(chunk, units, label) {
            Finish::Done => Reply::DONE,
            Finish::Incomplete => Reply::Incomplete,
            Finish::Full => Reply::Full,
        }
    }

    /// Builds the reply to a `Get` for a unit of at most `want` bytes. With 0, it only verifies the unit.
    pub(crate) fn get_reply(
        &self,
        chunk: ChunkId,
        unit: u32,
        held: Option<StoredUnit>,
        want: u32,
    ) -> Reply {
        let is_intact = |held: &StoredUnit| checksum(chunk, unit, &held.bytes) == held.checksum;
        if want == 0 && held.as_ref().is_some_and(is_intact) {
            return Reply::DONE;
        }
        // A relay has reserved only `want` bytes, so never send more.
        let Some(StoredUnit { bytes, checksum }) =
            held.filter(|it| it.bytes.len() <= want as usize)
        else {
            self.counters.not_found.inc();
            return Reply::NotFound;
        };
        self.counters.gets.inc();
        self.counters.bytes_out.inc_by(bytes.len() as u64);
        Reply::Done { bytes, checksum }
    }

    /// Duplicates `units` of the chunk `of` into `chunk`. Large units share their bytes instead of
    /// being copied, but count against the capacity twice.
    fn duplicate(&self, now: Instant, of: ChunkId, chunk: ChunkId, units: Range<u32>) -> Reply {
        for number in units {
            // The proxy retries the request while the node is full, so skip what is already done.
            if self.unit(chunk, number).is_some() {
                continue;
            }
            // Verify first. A new checksum would hide existing corruption.
            let is_valid = |it: &StoredUnit| checksum(of, number, &it.bytes) == it.checksum;
            let Some(StoredUnit { bytes, .. }) = self.unit(of, number).filter(is_valid) else {
                self.counters.not_found.inc();
                return Reply::NotFound;
            };
            let checksum = checksum(chunk, number, &bytes);
            let reply = self.put(chunk, number, |store| {
                stale::yield_unit(store, now, of, number);
                store.put(now, chunk, number, bytes, checksum)
            });
            if reply != Reply::DONE {
                return reply;
            }
        }
        Reply::DONE
    }

    /// Runs `put` on the store unless the node is exiting. Counts its outcome and converts it to a reply.
    fn put(&self, chunk: ChunkId, unit: u32, put: impl FnOnce(&mut Store) -> Put) -> Reply {
        let outcome = self.change(|store| (!self.is_exiting.load(Relaxed)).then(|| put(store)));
        match outcome {
            Some(Put::Stored) => {
                self.counters.puts.inc();
                Reply::DONE
            }
            Some(Put::Full) => {
                self.counters.full.inc();
                debug!(%chunk, unit, "rejected a unit: the node is full");
                Reply::Full
            }
            Some(Put::Conflict) => Reply::Conflict,
            None => Reply::Unreachable,
        }
    }

    /// Returns whether `chunk` is complete and has exactly `units` units.
    pub(crate) fn is_complete(&self, chunk: ChunkId, units: u32) -> bool {
        self.store().is_complete(chunk, units)
    }

    /// Returns one unit of a chunk, if it is in memory.
    pub(crate) fn unit(&self, chunk: ChunkId, number: u32) -> Option<StoredUnit> {
        self.store().get(chunk, number)
    }

    /// Returns the node's current statistics.
    pub(crate) fn report(&self, now: Instant) -> NodeReport {
        let usage = self.store().usage();
        let counters = &self.counters;
        let disk = self.disk.as_ref().and_then(|disk| disk.report());
        let host_memory = self.host_memory.as_ref().and_then(HostMemory::report);
        let capacity = self.capacity();
        NodeReport {
            capacity_bytes: disk
                .or(host_memory)
                .map_or(capacity, |space| space.capacity(capacity, 1)),
            used_bytes: usage.used,
            pending_bytes: usage.pending,
            dead_bytes: usage.dead,
            chunks: usage.complete_chunks,
            puts: counters.puts.get(),
            gets: counters.gets.get(),
            not_found: counters.not_found.get(),
            full: counters.full.get(),
            disk_errors: counters.disk_errors.get(),
            abandoned: counters.abandoned.get(),
            bytes_in: counters.bytes_in.get(),
            bytes_out: counters.bytes_out.get(),
            resident_bytes: self.resident.bytes(now),
            spare_bytes: spare::bytes(),
            disk,
            disk_reads: self
                .disk
                .as_deref()
                .map(Disk::read_time)
                .unwrap_or_default(),
            disk_writes: self
                .disk
                .as_deref()
                .map(Disk::write_time)
                .unwrap_or_default(),
            host_memory,
        }
    }

    /// Returns the configured capacity in bytes.
    pub(crate) fn capacity(&self) -> u64 {
        self.store().limits().capacity
    }

    /// Returns the number of bytes in use.
    pub(crate) fn used(&self) -> u64 {
        self.store().usage().used
    }

    /// Drops pending and dead chunks whose timeout has expired.
    pub(crate) fn expire(&self, now: Instant) {
        let expired = self.change(|store| store.expire(now));
        if expired.abandoned > 0 {
            self.counters.abandoned.inc_by(expired.abandoned);
            warn!(
                chunks = expired.abandoned,
                "dropped partially written chunks after the pending timeout"
            );
        }
        if expired.dead > 0 {
            debug!(
                chunks = expired.dead,
                "dropped deleted chunks that were never freed"
            );
        }
    }

    /// Drops all chunks.
    pub(crate) fn clear(&self) {
        let _no_direct_put = self.closed();
        self.change(Store::clear);
    }

    /// Records that a new leader has taken over, which makes all pending and dead chunks stale.
    pub(crate) fn begin_epoch(&self, now: Instant, epoch: u64) {
        let _no_direct_put = self.closed();
        self.change(|store| stale::begin_epoch(store, now, epoch));
    }

    /// Waits until the node has no complete or pending chunks. From then on it rejects puts, which
    /// would otherwise be acknowledged and then lost when the process exits.
    pub(crate) async fn until_empty(&self) {
        while !self.close_if_empty() {
            self.until_empty.notified().await;
        }
    }

    /// Waits until the leader no longer needs this node's vote.
    pub(crate) async fn until_released(&self) {
        if !fail_point("vote_outlasts_chunks") {
            let mut is_needed = self.is_vote_needed.subscribe();
            let _ = is_needed.wait_for(|is_needed| !*is_needed).await;
        }
    }

    fn close_if_empty(&self) -> bool {
        let store = self.store();
        let is_vacant = store.is_vacant();
        if is_vacant {
            self.is_exiting.store(true, Relaxed);
        }
        is_vacant
    }

    pub(crate) fn change<T>(&self, change: impl FnOnce(&mut Store) -> T) -> T {
        let mut store = self.store();
        let outcome = change(&mut store);
        spare::limit(store.limits().capacity.saturating_sub(store.usage().used));
        if store.is_vacant() {
            self.until_empty.notify_one();
        }
        outcome
    }

    pub(crate) fn acceptor(&self) -> MutexGuard<'_, Acceptor> {
        self.acceptor.lock().expect("acceptor lock is poisoned")
    }

    fn closed(&self) -> MutexGuard<'_, ClosedChunks> {
        self.closed.lock().expect("closed chunks lock is poisoned")
    }

    pub(crate) fn store(&self) -> MutexGuard<'_, Store> {
        // After a panic the store may be inconsistent, and must not be served from.
        self.store.lock().expect("store lock is poisoned")
    }
}

/// Returns `false` if `request` has a unit that does not match its checksum.
///
/// A library sends from its caller's buffer, which may change meanwhile. Without this check the commit would replace
/// the key's value by one that nobody can read.
fn is_intact(request: &Request) -> bool {
    let (chunk, is_intact) = match request {
        Request::Put {
            chunk,
            unit,
            checksum: expected,
            bytes,
        } => (chunk, checksum(*chunk, *unit, bytes) == *expected),
        Request::Store {
            chunk,
            checksum: expected,
            labelled,
        } => (chunk, checksum(*chunk, 0, &labelled.unit()) == *expected),
        _ => return true,
    };
    if !is_intact {
        debug!(%chunk, "rejected a unit: it does not match its checksum");
    }
    is_intact || fail_point("units_are_verified")
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use infinicache_wire::{ChunkId, LabelledUnit, WriteId};

    use super::*;

    const CHUNK: ChunkId = ChunkId {
        write: WriteId {
            epoch: 1,
            sequence: 2,
        },
        index: 3,
    };

    fn service() -> Service {
        Service::new(Limits {
            capacity: 2000,
            pending_timeout: Duration::from_secs(60),
            dead_timeout: Duration::from_secs(300),
        })
    }

    fn put(unit: u32, length: usize) -> Request {
        Request::Put {
            chunk: CHUNK,
            unit,
            checksum: checksum(CHUNK, unit, &vec![1; length]),
            bytes: vec![1; length].into(),
        }
    }

    fn get(unit: u32, want: u32) -> Request {
        Request::Get {
            chunk: CHUNK,
            unit,
            want,
        }
    }

    #[test]
    fn each_outcome_has_a_reply_and_a_counter() {
        let (service, now) = (service(), Instant::now());
        let answer = |request| service.handle(now, request);
        let finish = |units| Request::Finish {
            chunk: CHUNK,
            units,
            label: Bytes::new(),
        };
        assert_eq!(answer(get(0, 100)), Reply::NotFound);
        assert_eq!(answer(put(0, 100)), Reply::DONE);
        assert_eq!(answer(put(1, 2000)), Reply::Full);
        assert_eq!(answer(finish(2)), Reply::Incomplete);
        assert_eq!(answer(finish(1)), Reply::DONE);
        assert_eq!(answer(put(0, 100)), Reply::Conflict);
        let unit = Reply::Done {
            bytes: vec![1; 100].into(),
            checksum: checksum(CHUNK, 0, &[1; 100]),
        };
        assert_eq!(answer(get(0, 100)), unit);
        assert_eq!(
            answer(Request::Delete {
                chunk: CHUNK,
                removed: 0
            }),
            Reply::DONE
        );
        assert_eq!(answer(get(0, 100)), unit);

        let Reply::Done { bytes, .. } = answer(Request::Ping {
            now_ms: 1,
            lease: infinicache_wire::LeaseOffer::default(),
        }) else {
            panic!("expected a report in reply to a ping");
        };
        let report: NodeReport = serde_json::from_slice(&bytes).unwrap();
        assert_eq!(report.puts, 1);
        assert_eq!(report.gets, 2);
        assert_eq!(report.not_found, 1);
        assert_eq!(report.full, 1);
        assert_eq!(report.bytes_in, 2200);
        assert_eq!(report.bytes_out, 200);
        assert_eq!(report.dead_bytes, report.used_bytes);
        assert!(report.used_bytes > 100);

        assert_eq!(
            answer(Request::Free {
                chunk: CHUNK,
                removed: 0
            }),
            Reply::DONE
        );
        assert_eq!(service.used(), 0);
    }

    #[test]
    fn unit_that_does_not_match_its_checksum_is_rejected() {
        let (service, now) = (service(), Instant::now());
        let put = Request::Put {
            chunk: CHUNK,
            unit: 0,
            checksum: 9,
            bytes: Bytes::from_static(b"unit"),
        };
        let store = Request::Store {
            chunk: CHUNK,
            checksum: 9,
            labelled: LabelledUnit::new(b"label", b"unit").unwrap(),
        };
        assert_eq!(
            service.handle_direct(now, put.clone(), 1),
            Reply::Incomplete
        );
        assert_eq!(service.handle(now, put), Reply::Incomplete);
        assert_eq!(service.handle(now, store), Reply::Incomplete);
        assert_eq!(service.used(), 0);
    }

    #[test]
    fn late_unit_does_not_replace_a_stored_one() {
        let (service, now) = (service(), Instant::now());
        let replies = [100, 100, 99].map(|length| service.handle_direct(now, put(0, length), 1));
        assert_eq!(replies, [Reply::DONE, Reply::DONE, Reply::Conflict]);
        assert_eq!(service.unit(CHUNK, 0).unwrap().bytes.len(), 100);
    }

    #[test]
    fn store_request_is_atomic_and_idempotent() {
        let (service, now) = (service(), Instant::now());
        let store = |unit: &[u8]| Request::Store {
            chunk: CHUNK,
            checksum: checksum(CHUNK, 0, unit),
            labelled: LabelledUnit::new(b"label", unit).unwrap(),
        };
        assert_eq!(service.handle(now, store(&[0; 2000])), Reply::Full);
        assert_eq!(service.used(), 0);
        assert_eq!(service.handle(now, store(b"unit")), Reply::DONE);
        assert_eq!(service.handle(now, store(b"unit")), Reply::DONE);
        assert!(service.is_complete(CHUNK, 1));
        let unit = Reply::Done {
            bytes: Bytes::from_static(b"unit"),
            checksum: checksum(CHUNK, 0, b"unit"),
        };
        assert_eq!(service.handle(now, get(0, 100)), unit);
        assert_eq!(service.report(now).chunks, 1);

        service.handle(
            now,
            Request::Delete {
                chunk: CHUNK,
                removed: 0,
            },
        );
        assert_eq!(service.handle(now, store(b"unit")), Reply::Conflict);
    }

    #[test]
    fn duplicate_recomputes_checksums_of_valid_units() {
        let (service, now) = (service(), Instant::now());
        let copy = ChunkId {
            write: WriteId {
                epoch: 1,
                sequence: 7,
            },
            ..CHUNK
        };
        let put = |unit, checksum| Request::Put {
            chunk: CHUNK,
            unit,
            checksum,
            bytes: Bytes::from_static(b"unit"),
        };
        let duplicate = |units| Request::Duplicate {
            chunk: copy,
            of: CHUNK.write,
            units,
        };
        for unit in 0..2 {
            service.handle(now, put(unit, checksum(CHUNK, unit, b"unit")));
        }
        assert_eq!(service.handle(now, duplicate(0..2)), Reply::DONE);
        assert_eq!(service.handle(now, duplicate(1..3)), Reply::NotFound);
        service.handle(
            now,
            Request::Free {
                chunk: CHUNK,
                removed: 0,
            },
        );
        for unit in 0..2 {
            let held = service.unit(copy, unit).unwrap();
            assert_eq!(held.bytes, b"unit"[..]);
            assert_eq!(held.checksum, checksum(copy, unit, b"unit"));
        }

        service
            .store()
            .put(now, CHUNK, 3, Bytes::from_static(b"unit"), 9);
        assert_eq!(service.handle(now, duplicate(3..4)), Reply::NotFound);
        assert_eq!(service.unit(copy, 3), None);
    }

    #[tokio::test]
    async fn emptied_node_rejects_new_units() {
        let (service, now) = (service(), Instant::now());
        let store = Request::Store {
            chunk: CHUNK,
            checksum: checksum(CHUNK, 0, b"unit"),
            labelled: LabelledUnit::new(b"label", b"unit").unwrap(),
        };
        assert_eq!(service.handle(now, store.clone()), Reply::DONE);
        service.handle(
            now,
            Request::Delete {
                chunk: CHUNK,
                removed: 0,
            },
        );
        service.handle(
            now,
            Request::Free {
                chunk: CHUNK,
                removed: 0,
            },
        );
        service.until_empty().await;
        assert_eq!(service.handle(now, put(0, 100)), Reply::Unreachable);
        assert_eq!(service.handle(now, store), Reply::Unreachable);
        assert_eq!(service.used(), 0);
    }

    #[test]
    fn stale_chunk_is_duplicated_without_space_for_both() {
        let limits = Limits {
            capacity: 550_000,
            ..service().store().limits()
        };
        let (service, now) = (Service::new(limits), Instant::now());
        service
            .acceptor()
            .on_welcome(2, Duration::from_secs(5), now);
        let bytes = Bytes::from(vec![7; 100_000]);
        for unit in 0..5 {
            let (chunk, checksum, bytes) = (CHUNK, checksum(CHUNK, unit, &bytes), bytes.clone());
            let put = Request::Put {
                chunk,
                unit,
                checksum,
                bytes,
            };
            assert_eq!(service.handle_direct(now, put, 1), Reply::DONE);
        }
        let mut chunk = CHUNK;
        chunk.write.epoch += 1;
        for _ in 0..2 {
            let request = Request::Duplicate {
                chunk,
                of: CHUNK.write,
                units: 0..5,
            };
            assert_eq!(service.handle(now, request), Reply::DONE);
        }
        assert!((0..5).all(|unit| service.unit(chunk, unit).unwrap().bytes == bytes));
    }

    #[test]
    fn unit_larger_than_requested_is_not_sent() {
        let (service, now) = (service(), Instant::now());
        service.handle(now, put(0, 100));
        assert_eq!(service.handle(now, get(0, 99)), Reply::NotFound);
    }
}
