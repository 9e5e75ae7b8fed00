//! The expiry time of an object.

use std::sync::atomic::{AtomicU32, AtomicU64, Ordering::Relaxed};

use infinicache_wire::inventory::Expiry;

/// An optional expiry time, with a sequence number that orders changes to it.
#[derive(Debug, Default)]
pub struct Expiration {
    /// Milliseconds since the Unix epoch, or 0 for no expiry.
    at_ms: AtomicU64,
    /// The number of times the expiry was changed.
    sequence: AtomicU32,
}

impl Expiration {
    /// Creates an expiration from a write's options or from recovered state.
    pub(crate) fn new(at_ms: Option<u64>, sequence: u32) -> Self {
        Self {
            at_ms: AtomicU64::new(at_ms.unwrap_or(0)),
            sequence: AtomicU32::new(sequence),
        }
    }

    /// Returns the expiry time in milliseconds since the Unix epoch.
    pub fn at_ms(&self) -> Option<u64> {
        Some(self.at_ms.load(Relaxed)).filter(|&at| at > 0)
    }

    /// Returns the current expiry in the form that members store.
    pub fn entry(&self) -> Expiry {
        Expiry {
            sequence: self.sequence.load(Relaxed),
            at_ms: self.at_ms.load(Relaxed),
        }
    }

    pub fn is_expired(&self, now_ms: u64) -> bool {
        self.at_ms().is_some_and(|at| at <= now_ms)
    }

    /// Returns the entry for the next change. The key's lock prevents concurrent changes.
    pub(crate) fn next(&self, at_ms: Option<u64>) -> Expiry {
        Expiry {
            sequence: self.sequence.load(Relaxed) + 1,
            at_ms: at_ms.unwrap_or(0),
        }
    }

    /// Changes the expiry. Only the ring may call this, because it indexes objects by expiry time.
    pub(crate) fn set(&self, at_ms: Option<u64>) {
        let next = self.next(at_ms);
        self.at_ms.store(next.at_ms, Relaxed);
        self.sequence.store(next.sequence, Relaxed);
    }
}

impl From<Expiry> for Expiration {
    fn from(expiry: Expiry) -> Self {
        Self::new(Some(expiry.at_ms), expiry.sequence)
    }
}
