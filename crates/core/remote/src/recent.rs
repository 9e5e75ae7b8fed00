//! Remembers where recently read values were. An entry is only a hint, which the leader confirms.

use std::{
    sync::Arc,
    time::{Duration, Instant},
};

use bytes::Bytes;
use infinicache_erasure::Geometry;
use infinicache_host::{clock, hash::HashMap};
use infinicache_wire::{MemberId, WriteId};
use parking_lot::Mutex;

use crate::direct::Registration;

/// The approximate memory for the entries of one cache, in bytes.
const MAX_BYTES: usize = 16 << 20;

/// How long an entry is kept without a read. By then, the tokens that make a location useful have expired.
const MAX_IDLE: Duration = Duration::from_secs(300);

/// The least time between two searches for idle entries.
const SWEEP_INTERVAL: Duration = Duration::from_secs(60);

/// The approximate size of an entry without its key and routes, and of one route, in bytes.
const ENTRY_BYTES: usize = 256;
const ROUTE_BYTES: usize = 160;

/// What the last read of a key found.
#[derive(Clone, Debug)]
pub(crate) enum Hint {
    /// A value that is cheaper to get from the leader than to locate.
    Small,
    Located(Arc<Location>),
}

/// The location of a value's chunks.
#[derive(Debug)]
pub(crate) struct Location {
    pub(crate) write: WriteId,
    pub(crate) geometry: Geometry,
    pub(crate) members: Vec<Option<MemberId>>,
    /// True if the value differed from that of the read before, so it will probably change again.
    pub(crate) is_volatile: bool,
    /// Keeps the routes and tokens.
    pub(crate) _routes: Arc<Registration>,
}

/// A bounded map from keys to hints.
#[derive(Debug, Default)]
pub(crate) struct RecentReads(Mutex<Entries>);

#[derive(Debug, Default)]
struct Entries {
    hints: HashMap<Bytes, Entry>,
    bytes: usize,
    last_sweep: Option<Instant>,
}

#[derive(Debug)]
struct Entry {
    hint: Hint,
    last_read: Instant,
}

impl Entries {
    fn retain(&mut self, mut keeps: impl FnMut(&Entry) -> bool) {
        for (key, entry) in self.hints.extract_if(|_, entry| !keeps(entry)) {
            self.bytes -= size(&key, &entry.hint);
        }
    }
}

impl RecentReads {
    pub(crate) fn get(&self, key: &[u8]) -> Option<Hint> {
        let mut entries = self.0.lock();
        let entry = entries.hints.get_mut(key)?;
        entry.last_read = clock::now();
        Some(entry.hint.clone())
    }

    pub(crate) fn insert(&self, key: &[u8], hint: Hint) {
        let now = clock::now();
        let mut entries = self.0.lock();
        if entries
            .last_sweep
            .is_none_or(|at| now >= at + SWEEP_INTERVAL)
        {
            entries.last_sweep = Some(now);
            entries.retain(|entry| now < entry.last_read + MAX_IDLE);
        }
        entries.bytes += size(key, &hint);
        let entry = Entry {
            hint,
            last_read: now,
        };
        // The key may be a slice of a connection's buffer, which the entry must not keep.
        if let Some(old) = entries.hints.insert(Bytes::copy_from_slice(key), entry) {
            entries.bytes -= size(key, &old.hint);
        }
        // Evicting a random quarter needs no order among the entries.
        while entries.bytes > MAX_BYTES {
            let mut position = 0;
            entries.retain(|_| {
                position += 1;
                position % 4 != 1
            });
        }
    }

    pub(crate) fn remove(&self, key: &[u8]) {
        let mut entries = self.0.lock();
        if let Some(old) = entries.hints.remove(key) {
            entries.bytes -= size(key, &old.hint);
        }
    }
}

fn size(key: &[u8], hint: &Hint) -> usize {
    let routes = match hint {
        Hint::Small => 0,
        Hint::Located(location) => location.members.len(),
    };
    ENTRY_BYTES + key.len() + routes * ROUTE_BYTES
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn memory_is_bounded() {
        let recent = RecentReads::default();
        let long = vec![0; 1 << 20];
        for length in (1..=40).map(|shorter| long.len() - shorter) {
            recent.insert(&long[..length], Hint::Small);
            let entries = recent.0.lock();
            let sizes = entries
                .hints
                .iter()
                .map(|(key, entry)| size(key, &entry.hint));
            assert_eq!(entries.bytes, sizes.sum::<usize>());
            assert!((1..=MAX_BYTES).contains(&entries.bytes));
        }
    }

    #[tokio::test(start_paused = true)]
    async fn entries_that_are_not_read_expire() {
        let recent = RecentReads::default();
        recent.insert(b"once", Hint::Small);
        recent.insert(b"often", Hint::Small);
        for _ in 0..2 {
            tokio::time::advance(MAX_IDLE / 2).await;
            assert!(recent.get(b"often").is_some());
        }
        recent.insert(b"new", Hint::Small);
        assert!(recent.get(b"once").is_none());
        assert!(recent.get(b"often").is_some());
    }
}
