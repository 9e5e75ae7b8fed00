//! Detects changes of a key, for optimistic transactions and for commands that a failover has interrupted.

use infinicache_objects::{ObjectRef, Objects, key_changes::WatchedKey};
use infinicache_wire::{Version, inventory::Expiry};

use super::Keyspace;

/// The change of a key since a given commit, as far as a new leader can determine it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum KeyHistory {
    /// It has the same value and expiry.
    Unchanged,
    /// It has the same value, but its expiry may have changed.
    ExpiryChanged,
    /// It has no value. It may have lost the one it had, but has not been written since.
    Absent,
    /// It may have been written.
    Changed,
    /// It was written, and the expiry of the new value was changed afterwards.
    ValueAndExpiryChanged,
}

/// A watch that detects whether a key has changed.
pub struct KeyWatch {
    objects: Objects,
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
    fn new(objects: &Objects, key: &[u8]) -> Self {
        let watched = objects.watch(key);
        let committed = objects.check_open().ok().map(|()| objects.last_commit());
        let start = committed.map(|committed| match objects.peek(key) {
            Some(ObjectRef(object)) => {
                WatchStart::Value(object.version(), object.expiration().entry())
            }
            None => WatchStart::AbsentAfter(committed),
        });
        Self {
            objects: objects.clone(),
            watched,
            start,
        }
    }

    /// Returns whether the key has changed since the watch started.
    pub fn is_changed(&self) -> bool {
        self.watched.is_changed(self.objects.now_ms())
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
        match self.start {
            // It may have had a value in between, even under this leader before the session moved.
            Some(WatchStart::AbsentAfter(_)) => {
                !self.objects.catalog().has_removed_any()
                    && stamp
                        .parse()
                        .is_ok_and(|commit| self.objects.catalog().has_kept_all_after(commit))
            }
            _ => self.stamp().is_some_and(|own| own == stamp),
        }
    }
}

impl Keyspace {
    /// Starts to watch `key` for changes.
    pub async fn watch(&self, key: &[u8]) -> KeyWatch {
        KeyWatch::new(&self.objects, &self.keys.encode(key))
    }

    /// Returns how `key` has changed since the commit `since` of a previous leader.
    pub async fn history(&self, key: &[u8], since: Version) -> KeyHistory {
        let key = self.keys.encode(key);
        self.objects.wait_for_atomic_change(&key).await;
        let stored = self.objects.stored(&key);
        let Some(object) = stored.filter(|object| !self.objects.catalog().is_flushed(object))
        else {
            return if self.objects.catalog().has_kept_all_after(since) {
                KeyHistory::Absent
            } else {
                KeyHistory::Changed
            };
        };
        let has_new_expiry = object.expiration().entry().sequence > 0;
        match (object.version() > since, has_new_expiry) {
            (true, false) => KeyHistory::Changed,
            (true, true) => KeyHistory::ValueAndExpiryChanged,
            (false, false) => KeyHistory::Unchanged,
            (false, true) => KeyHistory::ExpiryChanged,
        }
    }
}
