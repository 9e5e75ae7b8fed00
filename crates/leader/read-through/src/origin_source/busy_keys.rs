//! Recognizes objects that are replaced faster than they can be fetched page by page.
//!
//! Each page is a request of its own, which fails once the origin has another version. A single
//! request for the whole object gets one version however often it is replaced, but is not parallel
//! and may fetch more than the reader needs. So it is used only while a key keeps changing.

use std::{
    mem,
    time::{Duration, Instant},
};

use infinicache_host::hash::HashMap;
use twox_hash::XxHash3_64;

/// How long a key must stay unchanged until its changes are forgotten.
const QUIET_TIME: Duration = Duration::from_secs(10);

/// The maximum number of keys in one generation.
const MAX_KEYS: usize = 4_096;

/// A sign that an object has changed.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Change {
    /// Its key was deleted. A write through the cache does that twice.
    Invalidated,
    /// A revalidation has found another version.
    Outdated,
    /// A read has failed because the origin no longer had its version.
    BrokeRead,
}

#[derive(Clone, Copy, Debug)]
struct History {
    /// In halves of a write.
    changes: u8,
    broken_reads: u8,
    changed_at: Instant,
}

/// The recent changes of one origin's objects, by the hash of their names.
#[derive(Debug, Default)]
pub(crate) struct BusyKeys {
    current: HashMap<u64, History>,
    /// The generation that is dropped when `current` is full.
    previous: HashMap<u64, History>,
}

impl BusyKeys {
    pub(crate) fn record(&mut self, name: &[u8], change: Change, now: Instant) {
        let (changes, broken_reads) = match change {
            Change::Invalidated => (1, 0),
            Change::Outdated => (2, 0),
            Change::BrokeRead => (2, 1),
        };
        let before = self.history(name, now);
        let history = History {
            changes: before.map_or(0, |it| it.changes).saturating_add(changes),
            broken_reads: (before.map_or(0, |it| it.broken_reads)).saturating_add(broken_reads),
            changed_at: now,
        };
        if self.current.len() >= MAX_KEYS {
            self.previous = mem::take(&mut self.current);
        }
        self.current.insert(XxHash3_64::oneshot(name), history);
    }

    /// Returns whether the object should be fetched with one request. That costs little if the
    /// reader `wants_all` of it, and otherwise needs more evidence.
    pub(crate) fn is_busy(&self, name: &[u8], wants_all: bool, now: Instant) -> bool {
        self.history(name, now).is_some_and(|it| {
            it.broken_reads >= 2 || wants_all && (it.broken_reads >= 1 || it.changes >= 4)
        })
    }

    fn history(&self, name: &[u8], now: Instant) -> Option<History> {
        let hash = XxHash3_64::oneshot(name);
        let history = self.current.get(&hash).or(self.previous.get(&hash));
        history
            .copied()
            .filter(|it| now < it.changed_at + QUIET_TIME)
    }
}

#[cfg(test)]
mod tests {
    use super::{Change::*, *};

    #[test]
    fn key_is_busy_only_while_it_keeps_changing() {
        for (changes, expected) in [
            (&[Invalidated; 2][..], [false, false]),
            (&[Invalidated; 4], [true, false]),
            (&[Outdated; 300], [true, false]),
            (&[BrokeRead], [true, false]),
            (&[BrokeRead, Outdated, BrokeRead, Outdated], [true, true]),
        ] {
            let (mut keys, mut now) = (BusyKeys::default(), Instant::now());
            for change in changes {
                now += QUIET_TIME / 2;
                keys.record(b"a", *change, now);
            }
            let is_busy = [true, false].map(|wants_all| keys.is_busy(b"a", wants_all, now));
            assert_eq!(is_busy, expected, "{changes:?}");
            assert!(!keys.is_busy(b"b", true, now));
            assert!(!keys.is_busy(b"a", true, now + QUIET_TIME));
        }
    }

    #[test]
    fn memory_is_bounded() {
        let (mut keys, now) = (BusyKeys::default(), Instant::now());
        for number in 0..3 * MAX_KEYS {
            keys.record(&number.to_le_bytes(), BrokeRead, now);
            assert!(keys.current.len() + keys.previous.len() <= 2 * MAX_KEYS);
        }
        assert!(keys.is_busy(&(2 * MAX_KEYS - 1).to_le_bytes(), true, now));
    }
}
