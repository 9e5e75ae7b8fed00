//! Remembers where recently read values were. An entry is only a hint, which the leader confirms.

use std::sync::Arc;

use bytes::Bytes;
use infinicache_erasure::Geometry;
use infinicache_host::hash::HashMap;
use infinicache_wire::{MemberId, WriteId};
use parking_lot::Mutex;

use crate::direct::Registration;

/// The approximate memory for the entries of one cache, in bytes.
const MAX_BYTES: usize = 16 << 20;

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
    hints: HashMap<Bytes, Hint>,
    bytes: usize,
}

impl RecentReads {
    pub(crate) fn get(&self, key: &[u8]) -> Option<Hint> {
        self.0.lock().hints.get(key).cloned()
    }

    pub(crate) fn insert(&self, key: &Bytes, hint: Hint) {
        let Entries { hints, bytes } = &mut *self.0.lock();
        *bytes += size(key, &hint);
        if let Some(old) = hints.insert(key.clone(), hint) {
            *bytes -= size(key, &old);
        }
        // Evicting a random quarter needs no bookkeeping when an entry is used.
        while *bytes > MAX_BYTES {
            let mut position = 0;
            hints.retain(|key, hint| {
                position += 1;
                let is_kept = position % 4 != 1;
                *bytes -= if is_kept { 0 } else { size(key, hint) };
                is_kept
            });
        }
    }

    pub(crate) fn remove(&self, key: &[u8]) {
        let Entries { hints, bytes } = &mut *self.0.lock();
        if let Some(old) = hints.remove(key) {
            *bytes -= size(key, &old);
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
        let long = Bytes::from(vec![0; 1 << 20]);
        for length in (1..=40).map(|shorter| long.len() - shorter) {
            recent.insert(&long.slice(..length), Hint::Small);
            let entries = recent.0.lock();
            let sizes = entries.hints.iter().map(|(key, hint)| size(key, hint));
            assert_eq!(entries.bytes, sizes.sum::<usize>());
            assert!((1..=MAX_BYTES).contains(&entries.bytes));
        }
    }
}
