//! Keeps objects alive during remote reads, so that an overwrite does not free their chunks.
//!
//! A remote reader cannot hold a reference to an object as a local one does. The proxy holds one on
//! its behalf until the reader releases it or disconnects, the lease expires, or memory runs low.

use std::{
    sync::atomic::{AtomicU64, Ordering::Relaxed},
    time::{Duration, Instant},
};

use infinicache_host::{clock, hash::DashMap};
use infinicache_wire::WriteId;

use crate::object::ObjectRef;

/// How long a lease protects a remote read.
pub(crate) const READ_LEASE_TIME: Duration = infinicache_pool::ROUTE_LIFETIME;

/// The maximum number of active leases. Further reads proceed without one.
const MAX_LEASES: usize = 100_000;

/// The leases that keep objects alive while other processes read them, by ID.
#[derive(Debug, Default)]
pub struct ReadLeases {
    active: DashMap<u64, ReadLease>,
    by_write: DashMap<WriteId, Vec<u64>>,
    last: AtomicU64,
}

#[derive(Debug)]
struct ReadLease {
    /// Held so that its chunks are not freed.
    found: ObjectRef,
    until: Instant,
}

impl ReadLeases {
    /// Grants a lease on `found` and returns its ID, or `None` if there are too many leases.
    pub fn grant(&self, found: &ObjectRef) -> Option<u64> {
        if self.active.len() >= MAX_LEASES {
            return None;
        }
        let number = self.last.fetch_add(1, Relaxed) + 1;
        let lease = ReadLease {
            found: found.clone(),
            until: clock::now() + READ_LEASE_TIME,
        };
        self.active.insert(number, lease);
        let write = found.write();
        self.by_write.entry(write).or_default().push(number);
        Some(number)
    }

    /// Releases a lease.
    pub fn release(&self, lease: u64) {
        let Some((_, ended)) = self.active.remove(&lease) else {
            return;
        };
        let write = ended.found.write();
        let is_last = |_: &WriteId, leases: &mut Vec<u64>| {
            leases.retain(|it| *it != lease);
            leases.is_empty()
        };
        self.by_write.remove_if_mut(&write, is_last);
        // Dropping an object can free its chunks, which must not happen under a map's lock.
        drop(ended);
    }

    /// Returns whether a lease is still active.
    pub fn is_active(&self, lease: u64) -> bool {
        self.active.contains_key(&lease)
    }

    /// Returns the number of active leases on the object that `write` stored.
    pub(crate) fn count(&self, write: WriteId) -> usize {
        self.by_write.get(&write).map_or(0, |leases| leases.len())
    }

    /// Returns the leases on the object that `write` stored, oldest first.
    pub fn of_write(&self, write: WriteId) -> Vec<u64> {
        let leases = self.by_write.get(&write);
        leases.map(|leases| leases.clone()).unwrap_or_default()
    }

    /// Returns the object that `write` stored, if a lease keeps it alive.
    pub fn leased(&self, write: WriteId) -> Option<ObjectRef> {
        let mut leases = self.of_write(write).into_iter();
        leases.find_map(|lease| Some(self.active.get(&lease)?.found.clone()))
    }

    /// Revokes the leases on the object that `write` stored, because its memory is needed.
    pub(crate) fn revoke(&self, write: WriteId) {
        let leases = self.by_write.remove(&write);
        let leases = leases.into_iter().flat_map(|(_, leases)| leases);
        leases.for_each(|lease| drop(self.active.remove(&lease)));
    }

    /// Revokes the leases on deleted objects to free memory, and returns whether there were any.
    pub(crate) fn revoke_deleted(&self) -> bool {
        self.release_if(|lease| lease.found.is_dead())
    }

    /// Releases expired leases.
    pub(crate) fn sweep(&self, now: Instant) {
        self.release_if(|lease| lease.until <= now);
    }

    /// Releases the leases for which `over` returns `true`, and returns whether there were any.
    fn release_if(&self, over: impl Fn(&ReadLease) -> bool) -> bool {
        let out = self.active.iter();
        let over: Vec<u64> = out
            .filter(|lease| over(lease))
            .map(|lease| *lease.key())
            .collect();
        over.iter().for_each(|lease| self.release(*lease));
        !over.is_empty()
    }
}
