//! Tracks the keys that must be unchanged for `EXEC` to run.

use bytes::Bytes;
use infinicache_cache::{Database, KeyWatch, Keyspace};
use infinicache_host::hash::HashMap;
use infinicache_resp::{ClientMemory, MemoryClaim};

use crate::error_reply::ErrorReply;

/// The memory overhead of a watch, in addition to three copies of its key.
const KEY_COST: usize = 300;

/// The maximum memory of watches that survive a failover, in bytes: about 50 keys.
const MAX_STAMPED_BYTES: usize = 20_000;

/// The keys that a connection watches.
#[derive(Default)]
pub(super) struct WatchedKeys {
    watches: HashMap<(Database, Bytes), KeyWatch>,
    /// The memory used by `watches`, in bytes.
    bytes: usize,
    claim: MemoryClaim,
    /// True if changes may have been missed.
    pub(super) is_missed: bool,
}

impl WatchedKeys {
    /// Starts watching `key`. Fails if there is no memory for the watch.
    pub(super) async fn watch(
        &mut self,
        keyspace: &Keyspace,
        key: &[u8],
        memory: &ClientMemory,
    ) -> Result<(), ErrorReply> {
        // Copy the key so that it does not keep the read buffer alive.
        let place = (keyspace.database(), Bytes::copy_from_slice(key));
        if self.watches.contains_key(&place) {
            return Ok(());
        }
        let bytes = self.bytes + KEY_COST + 3 * key.len();
        if !self.claim.grow_to(memory, bytes) {
            return Err(ErrorReply::ARGUMENTS_TOO_LONG);
        }
        self.bytes = bytes;
        self.watches.insert(place, keyspace.watch(key).await);
        Ok(())
    }

    /// Returns the number of watched keys, or at least 1 if changes may have been missed.
    pub(super) fn len(&self) -> usize {
        self.watches.len().max(usize::from(self.is_missed))
    }

    /// Returns each key with its database.
    pub(super) fn keys(&self) -> impl Iterator<Item = (Database, Bytes)> {
        self.watches.keys().cloned()
    }

    /// Returns each key with its [stamp](KeyWatch::stamp), or `None` if there are too many, or one
    /// has changed or is not in database `here`.
    pub(super) fn stamps(&self, here: Database) -> Option<Vec<(&Bytes, String)>> {
        if self.bytes > MAX_STAMPED_BYTES || self.are_changed() {
            return None;
        }
        let watches = self.watches.iter();
        watches
            .map(|((database, key), watch)| {
                Some((key, watch.stamp().filter(|_| *database == here)?))
            })
            .collect()
    }

    /// Resumes a watch that a previous leader began at `stamp`.
    pub(super) fn continue_from(&mut self, place: &(Database, Bytes), stamp: &[u8]) {
        let watch = self.watches.get(place).zip(str::from_utf8(stamp).ok());
        self.is_missed |= !watch.is_some_and(|(watch, stamp)| watch.is_unchanged_since(stamp));
    }

    /// Returns whether any watched key has changed, or may have.
    pub(super) fn are_changed(&self) -> bool {
        self.is_missed || self.watches.values().any(KeyWatch::is_changed)
    }
}
