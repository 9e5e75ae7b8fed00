//! Keys that `EXEC` wants to be unchanged.

use bytes::Bytes;
use infinicache_cache::{Database, KeyWatch, Keyspace};
use infinicache_host::hash::HashMap;
use infinicache_resp::{ClientMemory, MemoryClaim};

use crate::error_reply::ErrorReply;

/// What a key takes besides its bytes, of which there are three copies.
const KEY_COST: usize = 300;

/// Watches that take no more than this outlive their proxy: some fifty.
const STAMPED: usize = 20_000;

/// The keys that a connection watches.
#[derive(Default)]
pub(super) struct WatchedKeys {
    watches: HashMap<(Database, Bytes), KeyWatch>,
    /// What they take.
    bytes: usize,
    claim: MemoryClaim,
    /// Whether changes may have been missed.
    pub(super) is_missed: bool,
}

impl WatchedKeys {
    /// Watches a key of the store, if there is memory for it.
    pub(super) async fn watch(
        &mut self,
        keyspace: &Keyspace,
        key: &[u8],
        memory: &ClientMemory,
    ) -> Result<(), ErrorReply> {
        // A copy of its own, or the key would hold the read buffer that it came in.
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

    /// How many there are; one at least if changes may have been missed.
    pub(super) fn len(&self) -> usize {
        self.watches.len().max(usize::from(self.is_missed))
    }

    /// The keys, each with its database.
    pub(super) fn keys(&self) -> impl Iterator<Item = (Database, Bytes)> {
        self.watches.keys().cloned()
    }

    /// Each key with its [stamp](KeyWatch::stamp), if all are unchanged, of this database, and few.
    pub(super) fn stamps(&self, here: Database) -> Option<Vec<(&Bytes, String)>> {
        if self.bytes > STAMPED || self.are_changed() {
            return None;
        }
        let watches = self.watches.iter();
        watches
            .map(|((database, key), watch)| {
                Some((key, watch.stamp().filter(|_| *database == here)?))
            })
            .collect()
    }

    /// An earlier run has watched a key since this stamp.
    pub(super) fn continue_from(&mut self, place: &(Database, Bytes), stamp: &[u8]) {
        let watch = self.watches.get(place).zip(str::from_utf8(stamp).ok());
        self.is_missed |= !watch.is_some_and(|(watch, stamp)| watch.is_unchanged_since(stamp));
    }

    /// Whether one of them has been changed.
    pub(super) fn are_changed(&self) -> bool {
        self.is_missed || self.watches.values().any(KeyWatch::is_changed)
    }
}
