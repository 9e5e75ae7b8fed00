//! The leases of one holder, and the revocations that it has yet to acknowledge.

use std::{
    sync::Arc,
    time::{Duration, Instant},
};

use bytes::Bytes;
use infinicache_host::hash::IdMap;
use infinicache_wire::{
    Version,
    key_lease::{Renewed, Revoked},
};
use tokio::sync::Notify;

/// The number of unacknowledged revocations at which all leases are revoked instead.
const MAX_PENDING: usize = 1024;

/// The approximate size of a lease without its key, in bytes.
const LEASE_BYTES: usize = 96;

/// The interval at which expired leases are removed.
const SWEEP_INTERVAL: Duration = Duration::from_secs(5);

#[derive(Debug)]
pub(super) struct Session {
    pub(super) id: Version,
    valid_until: Instant,
    /// By the key's ID. A revoked lease stays, because its last reads have yet to be reported.
    leases: IdMap<u64, Lease>,
    bytes: usize,
    swept: Instant,
    /// The number of revocations so far.
    sequence: u64,
    acknowledged: u64,
    /// Leases from before this sequence number have been revoked together.
    valid_from: u64,
    /// True if a lease has been granted since then.
    has_grants: bool,
    pending: Vec<Revocation>,
    has_news: Arc<Notify>,
}

#[derive(Debug)]
struct Lease {
    key: Bytes,
    until: Instant,
    /// The sequence number at the time of the grant, or `None` once the key has been revoked.
    granted: Option<u64>,
}

#[derive(Clone, Copy, Debug)]
pub(super) struct Revocation {
    revoked: Revoked,
    sequence: u64,
    /// The time by which it is in effect even without an acknowledgement. A reply that extends the
    /// session beyond this also carries the revocation.
    pub(super) deadline: Instant,
}

impl Session {
    pub(super) fn new(id: Version, now: Instant) -> Self {
        Self {
            id,
            valid_until: now,
            leases: IdMap::default(),
            bytes: 0,
            swept: now,
            sequence: 0,
            acknowledged: 0,
            valid_from: 0,
            has_grants: false,
            pending: Vec::new(),
            has_news: Arc::default(),
        }
    }

    pub(super) fn bytes(&self) -> usize {
        self.bytes
    }

    pub(super) fn key(&self, id: u64) -> Option<Bytes> {
        Some(self.leases.get(&id)?.key.clone())
    }

    /// Records a lease, and returns the current sequence number.
    pub(super) fn grant(&mut self, id: u64, key: &[u8], until: Instant) -> u64 {
        let lease = self.leases.entry(id).or_insert_with(|| {
            self.bytes += LEASE_BYTES + key.len();
            Lease {
                key: Bytes::copy_from_slice(key),
                until,
                granted: None,
            }
        });
        lease.until = until;
        self.has_grants = true;
        *lease.granted.insert(self.sequence)
    }

    /// Queues a revocation, unless the holder has no such lease.
    pub(super) fn revoke(&mut self, mut revoked: Revoked) {
        let is_leased = match revoked {
            Revoked::Key(id) => {
                let lease = self.leases.get_mut(&id);
                lease.and_then(|it| it.granted.take()) >= Some(self.valid_from)
            }
            Revoked::All => self.has_grants,
        };
        if !is_leased {
            return;
        }
        self.sequence += 1;
        if revoked == Revoked::All || self.pending.len() >= MAX_PENDING {
            revoked = Revoked::All;
            self.pending.clear();
            self.valid_from = self.sequence;
            self.has_grants = false;
        }
        self.pending.push(Revocation {
            revoked,
            sequence: self.sequence,
            deadline: self.valid_until,
        });
        self.has_news.notify_one();
    }

    /// Returns the last unacknowledged revocation that concerns any of `leases`.
    pub(super) fn pending(&self, leases: Revoked) -> Option<Revocation> {
        let concerns =
            |it: &Revocation| it.revoked == leases || [it.revoked, leases].contains(&Revoked::All);
        self.pending.iter().copied().rfind(concerns)
    }

    pub(super) fn has_acknowledged(&self, revocation: Revocation) -> bool {
        self.acknowledged >= revocation.sequence
    }

    /// Drops the revocations up to `sequence`. If none is left, returns the signal of the next one.
    pub(super) fn acknowledge(&mut self, sequence: u64) -> Option<Arc<Notify>> {
        self.acknowledged = sequence.clamp(self.acknowledged, self.sequence);
        self.pending.retain(|it| it.sequence > sequence);
        // A new signal, or a request from a broken connection could take the notification.
        self.has_news = Arc::default();
        self.pending.is_empty().then(|| self.has_news.clone())
    }

    /// Extends the session to `until`, and returns the reply to a request that `arrived` then.
    pub(super) fn renew(&mut self, arrived: Instant, until: Instant) -> Renewed {
        self.valid_until = self.valid_until.max(until);
        Renewed {
            session: self.id,
            valid_ms: (until - arrived).as_millis().try_into().unwrap_or(0),
            sequence: self.sequence,
            revoked: self.pending.iter().map(|it| it.revoked).collect(),
        }
    }

    /// Removes expired leases, and returns whether the session is still valid.
    pub(super) fn sweep(&mut self, now: Instant) -> bool {
        if now >= self.swept + SWEEP_INTERVAL {
            self.swept = now;
            for (_, lease) in self.leases.extract_if(|_, it| it.until <= now) {
                self.bytes -= LEASE_BYTES + lease.key.len();
            }
        }
        now < self.valid_until
    }
}
