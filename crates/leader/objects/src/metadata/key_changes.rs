//! Notifies watchers and listeners when keys change.
//!
//! Optimistic transactions check whether a few keys have changed since they were watched.
//! Client-side caching is notified of each change as it happens ([`KeyListener`]). While no client
//! uses either, a change costs only a fence and an atomic load.

use std::sync::{
    Arc, Weak,
    atomic::{
        AtomicU64, AtomicUsize,
        Ordering::{Relaxed, SeqCst},
        fence,
    },
};

use infinicache_host::hash::DashMap;
use infinicache_keys::{database::Database, tenant::Prefix};
use parking_lot::RwLock;

tokio::task_local! {
    /// The author of the command that this task runs, if a listener needs it.
    static AUTHOR: Author;
}

/// The client and command that change a key.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Author {
    /// The client's ID.
    pub client: u64,
    /// The command's name.
    pub command: &'static str,
}

/// The cause of a change to a key.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Change {
    /// A command stored a value.
    Stored {
        /// True if the key had no value before.
        is_new: bool,
        /// True if the value has an expiry time.
        expires: bool,
    },
    /// A command deleted the value.
    Deleted,
    /// A command set or removed the expiry time.
    ExpiryChanged {
        /// True if the value now has an expiry time.
        expires: bool,
    },
    /// The value expired. Watchers are not notified, because they check the expiry time themselves.
    Expired,
    /// The value was evicted or lost.
    Evicted,
    /// The key was removed by a flush. Listeners are notified once per flush, not per key.
    Flushed,
}

/// A receiver of key change notifications.
pub trait KeyListener: Send + Sync {
    /// Called after a key has changed. `author` is set if the change was made within
    /// [`on_behalf_of`].
    fn changed(&self, key: &[u8], change: Change, author: Option<Author>);

    /// Called after a flush that may have removed any key with `prefix`, in any database.
    fn flushed(&self, prefix: &Prefix);
}

/// The registry of key watchers and listeners. Clones share the same state.
#[derive(Clone, Default)]
pub struct KeyChanges {
    watchers: Arc<Watchers>,
}

#[derive(Default)]
struct Watchers {
    /// The number of live `Interest` guards.
    interested: AtomicUsize,
    keys: DashMap<Box<[u8]>, KeyWatchers>,
    listeners: RwLock<Vec<Weak<dyn KeyListener>>>,
}

#[derive(Default)]
struct KeyWatchers {
    count: usize,
    /// The number of changes since the key's first watcher registered.
    changes: Arc<AtomicU64>,
}

/// A guard that keeps change notifications enabled.
pub struct Interest {
    changes: KeyChanges,
}

/// A watch on a key, which ends when dropped.
pub struct WatchedKey {
    interest: Interest,
    key: Box<[u8]>,
    changes: Arc<AtomicU64>,
    /// The value of `changes` when the watch started.
    before: u64,
    /// The value's expiry time, in milliseconds since the Unix epoch.
    expires_at: Option<u64>,
}

/// A guard for a flush in progress. Dropping it notifies the listeners.
pub struct Flushing {
    changes: KeyChanges,
    prefix: Prefix,
}

/// Runs a command so that listeners learn the author of its changes.
pub async fn on_behalf_of<F: Future>(author: Author, work: F) -> F::Output {
    AUTHOR.scope(author, work).await
}

impl KeyChanges {
    /// Registers `listener`. It is notified of all changes while any [`Interest`] exists.
    pub fn add_listener(&self, listener: Weak<dyn KeyListener>) {
        let mut listeners = self.watchers.listeners.write();
        listeners.push(listener);
    }

    /// Enables notifications until the returned guard is dropped.
    pub fn interest(&self) -> Interest {
        self.watchers.interested.fetch_add(1, Relaxed);
        // Pairs with the fence in `changed`: a read after this point either sees a concurrent
        // change, or is followed by a notification of it.
        fence(SeqCst);
        Interest {
            changes: self.clone(),
        }
    }

    /// Starts watching a key. `expires_at` returns the expiry time of its current value, if any.
    pub(super) fn watch(&self, key: &[u8], expires_at: impl FnOnce() -> Option<u64>) -> WatchedKey {
        let changes = {
            let mut watchers = self.watchers.keys.entry(key.into()).or_default();
            watchers.count += 1;
            watchers.changes.clone()
        };
        let before = changes.load(Relaxed);
        let interest = self.interest();
        WatchedKey {
            interest,
            key: key.into(),
            changes,
            before,
            expires_at: expires_at(),
        }
    }

    /// Reports a change to a key. Must be called after the change is visible to readers.
    /// Changes in hidden databases are not reported.
    pub fn changed(&self, key: &[u8], change: Change) {
        fence(SeqCst);
        if self.watchers.interested.load(Relaxed) > 0 && !Database::of(key).is_hidden() {
            self.announce(key, change);
        }
    }

    fn announce(&self, key: &[u8], change: Change) {
        if change != Change::Expired
            && let Some(watchers) = self.watchers.keys.get(key)
        {
            watchers.changes.fetch_add(1, SeqCst);
        }
        let author = match change {
            Change::Expired | Change::Evicted => None,
            Change::Flushed => return,
            _ => AUTHOR.try_with(|author| *author).ok(),
        };
        for listener in self.listeners() {
            listener.changed(key, change, author);
        }
    }

    /// Marks the watched keys for which `is_changed` returns `true` as changed.
    pub(super) fn change_watched(&self, is_changed: impl Fn(&[u8]) -> bool) {
        for watched in self.watchers.keys.iter().filter(|it| is_changed(it.key())) {
            watched.changes.fetch_add(1, SeqCst);
        }
    }

    /// Starts a flush of all keys with `prefix`. Listeners are notified when the guard is dropped,
    /// even if the flush fails or is canceled.
    pub fn flushing(&self, prefix: Prefix) -> Flushing {
        Flushing {
            changes: self.clone(),
            prefix,
        }
    }

    fn listeners(&self) -> Vec<Arc<dyn KeyListener>> {
        let listeners = self.watchers.listeners.read();
        listeners.iter().filter_map(Weak::upgrade).collect()
    }
}

impl WatchedKey {
    /// Returns whether the key has changed or its value has expired since the watch started.
    ///
    /// Hold the key's lock to keep other commands from changing it after the check.
    pub fn is_changed(&self, now_ms: u64) -> bool {
        self.changes.load(SeqCst) != self.before || self.expires_at.is_some_and(|at| at <= now_ms)
    }
}

impl Drop for WatchedKey {
    fn drop(&mut self) {
        let watchers = &self.interest.changes.watchers;
        watchers.keys.remove_if_mut(&self.key, |_, watchers| {
            watchers.count -= 1;
            watchers.count == 0
        });
    }
}

impl Drop for Interest {
    fn drop(&mut self) {
        self.changes.watchers.interested.fetch_sub(1, Relaxed);
    }
}

impl Drop for Flushing {
    fn drop(&mut self) {
        if self.changes.watchers.interested.load(Relaxed) > 0 {
            self.changes
                .listeners()
                .iter()
                .for_each(|it| it.flushed(&self.prefix));
        }
    }
}

impl std::fmt::Debug for KeyChanges {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let interested = self.watchers.interested.load(Relaxed);
        write!(f, "KeyChanges({interested} interested)")
    }
}

#[cfg(test)]
mod tests {
    use parking_lot::Mutex;

    use super::*;

    /// A listener that records its notifications.
    #[derive(Default)]
    struct Recorder(Mutex<Vec<String>>);

    impl KeyListener for Recorder {
        fn changed(&self, key: &[u8], _: Change, author: Option<Author>) {
            let client = author.map(|author| author.client);
            let line = format!("{} {client:?}", key.escape_ascii());
            self.0.lock().push(line);
        }

        fn flushed(&self, _: &Prefix) {
            self.0.lock().push("all".into());
        }
    }

    fn with_listener() -> (KeyChanges, Arc<Recorder>) {
        let (key_changes, listener) = (KeyChanges::default(), Arc::new(Recorder::default()));
        let weak = Arc::downgrade(&listener);
        key_changes.add_listener(weak);
        (key_changes, listener)
    }

    #[test]
    fn watch_detects_changes_and_cleans_up() {
        let key_changes = KeyChanges::default();
        let first = key_changes.watch(b"a", || None);
        key_changes.changed(b"b", Change::Deleted);
        assert!(!first.is_changed(0));
        key_changes.changed(b"a", Change::Deleted);
        let second = key_changes.watch(b"a", || None);
        assert!(first.is_changed(0) && !second.is_changed(0));
        drop(first);
        key_changes.changed(b"a", Change::Evicted);
        assert!(second.is_changed(0));
        drop(second);
        assert!(key_changes.watchers.keys.is_empty());
        assert_eq!(key_changes.watchers.interested.load(Relaxed), 0);
    }

    #[test]
    fn watch_detects_expiry_regardless_of_removal() {
        let key_changes = KeyChanges::default();
        let live = key_changes.watch(b"a", || Some(10));
        let expired_before = key_changes.watch(b"a", || None);
        assert!(!live.is_changed(9) && live.is_changed(10));
        key_changes.changed(b"a", Change::Expired);
        assert!(!expired_before.is_changed(10));
    }

    #[tokio::test]
    async fn listener_gets_authors_and_one_flush_event() {
        let (key_changes, listener) = with_listener();
        key_changes.changed(b"ignored", Change::Deleted);
        let interest = key_changes.interest();
        let author = Author {
            client: 7,
            command: "set",
        };
        on_behalf_of(author, async {
            key_changes.changed(b"own", Change::Deleted);
            key_changes.changed(b"evicted", Change::Evicted);
        })
        .await;
        key_changes.changed(b"others", Change::Deleted);
        let flushing = key_changes.flushing(Prefix::default());
        key_changes.changed(b"a", Change::Flushed);
        drop(flushing);
        drop(interest);
        key_changes.changed(b"ignored", Change::Deleted);
        let expected = ["own Some(7)", "evicted None", "others None", "all"];
        assert_eq!(*listener.0.lock(), expected);
    }
}
