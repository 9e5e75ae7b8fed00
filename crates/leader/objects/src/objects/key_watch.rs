//! Detects changes of a key, for optimistic transactions.

use infinicache_wire::{Version, inventory::Expiry};

use super::Objects;
use crate::{metadata::key_changes::WatchedKey, object::ObjectRef};

/// A watch that detects whether a key has changed.
pub struct KeyWatch {
    cache: Objects,
    watched: WatchedKey,
    /// The key's state when the watch started, or `None` if the cache was closed.
    start: Option<WatchStart>,
}

#[derive(Clone, Copy)]
enum WatchStart {
    Value(Version, Expiry),
    AbsentAfter(Version),
}

impl KeyWatch {
    /// Starts to watch the stored form of a key.
    pub fn new(cache: &Objects, key: &[u8]) -> Self {
        let watched = cache
            .shared
            .metadata
            .catalog
            .watch(key, cache.shared.metadata.now_ms());
        let committed = cache.check_open().ok().map(|()| cache.last_commit());
        let start = committed.map(|committed| match cache.shared.metadata.peek(key) {
            Some(ObjectRef(object)) => {
                WatchStart::Value(object.version(), object.expiration().entry())
            }
            None => WatchStart::AbsentAfter(committed),
        });
        Self {
            cache: cache.clone(),
            watched,
            start,
        }
    }

    /// Returns whether the key has changed since the watch started.
    pub fn is_changed(&self) -> bool {
        self.watched.is_changed(self.cache.shared.metadata.now_ms())
    }

    /// Returns the key's state at the start of the watch, encoded for a newer leader. Returns
    /// `None` if the cache was closed at that time.
    pub fn stamp(&self) -> Option<String> {
        Some(match self.start? {
            WatchStart::Value(version, Expiry { sequence, at_ms }) => {
                format!("{version}/{sequence}/{at_ms}")
            }
            WatchStart::AbsentAfter(commit) => commit.to_string(),
        })
    }

    /// Returns whether the key was unchanged from a previous leader's `stamp` until this watch.
    pub fn is_unchanged_since(&self, stamp: &str) -> bool {
        let removals = self.cache.shared.metadata.catalog.removals();
        match self.start {
            // It may have had a value in between, even under this leader before the session moved.
            Some(WatchStart::AbsentAfter(_)) => {
                removals.own() == 0 && stamp.parse().is_ok_and(|it| removals.none_after(it))
            }
            _ => self.stamp().is_some_and(|own| own == stamp),
        }
    }
}
