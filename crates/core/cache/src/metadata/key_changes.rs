//! Changes of keys, for those who want to hear of them.
//!
//! `WATCH` asks of a few keys whether they have changed since ([`KeyChanges::watch`]). Client-side
//! caching hears of each change as it happens ([`KeyListener`]). While no client asks for either, a
//! change costs a look at one number.

use std::sync::{
    Arc, Weak,
    atomic::{
        AtomicU64, AtomicUsize,
        Ordering::{Relaxed, SeqCst},
        fence,
    },
};

use infinicache_host::hash::DashMap;
use parking_lot::RwLock;

use crate::keys::tenant::Prefix;

tokio::task_local! {
    /// Whose command this task runs, if a listener needs to know.
    static AUTHOR: Author;
}

/// Whose command it is that changes keys, and which.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Author {
    pub client: u64,
    pub command: &'static str,
}

/// What has changed a key.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Change {
    /// A command has stored a value. `is_new` if there was none before, `expires` if it is to
    /// expire.
    Stored { is_new: bool, expires: bool },
    /// A command has removed its value.
    Deleted,
    /// A command has set when its value expires, or that it does not.
    Dated { expires: bool },
    /// Its time had come. Who watches the key knows that time.
    Expired,
    /// There was no room for its value, or it was lost.
    Evicted,
    /// All keys are removed. Listeners hear of that once.
    Flushed,
}

/// Hears of changes.
pub trait KeyListener: Send + Sync {
    /// A key has changed; `author` is whose command did that, if the caller has [named
    /// it](on_behalf_of).
    fn changed(&self, key: &[u8], change: Change, author: Option<Author>);

    /// All keys may be gone that begin with this, whichever their databases.
    fn flushed(&self, prefix: &Prefix);
}

/// Who wants to hear of which changes. Clones are handles to the same.
#[derive(Clone, Default)]
pub struct KeyChanges(Arc<Watchers>);

#[derive(Default)]
struct Watchers {
    /// How many want to hear of anything.
    interested: AtomicUsize,
    keys: DashMap<Box<[u8]>, KeyWatchers>,
    listeners: RwLock<Vec<Weak<dyn KeyListener>>>,
}

#[derive(Default)]
struct KeyWatchers {
    count: usize,
    /// How often the key has changed since the first of them came.
    changes: Arc<AtomicU64>,
}

/// While it lives, listeners and watchers hear of changes.
pub struct Interest(KeyChanges);

/// A key that is watched, until this is dropped.
pub(crate) struct WatchedKey {
    interest: Interest,
    key: Box<[u8]>,
    changes: Arc<AtomicU64>,
    /// How many of them there were before.
    before: u64,
    /// When its value expires, in milliseconds since 1970.
    expires_at: Option<u64>,
}

/// All keys with a prefix are being removed, until this is dropped.
pub struct Flushing(KeyChanges, Prefix);

/// Runs a command so that listeners learn the author of its changes.
pub async fn on_behalf_of<F: Future>(author: Author, work: F) -> F::Output {
    AUTHOR.scope(author, work).await
}

impl KeyChanges {
    /// `listener` hears of all changes while there is any [`Interest`].
    pub fn tell(&self, listener: Weak<dyn KeyListener>) {
        let mut listeners = self.0.listeners.write();
        listeners.push(listener);
    }

    /// The listener is to be told from now on.
    pub fn interest(&self) -> Interest {
        self.0.interested.fetch_add(1, Relaxed);
        // Who reads after this either sees a change, or hears of it: see `changed`.
        fence(SeqCst);
        Interest(self.clone())
    }

    /// Watches a key. `expires_at` finds out when its value expires, if it has one that does.
    pub(super) fn watch(&self, key: &[u8], expires_at: impl FnOnce() -> Option<u64>) -> WatchedKey {
        let changes = {
            let mut watchers = self.0.keys.entry(key.into()).or_default();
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

    /// A key has changed; who looks at it sees that by now.
    pub fn changed(&self, key: &[u8], change: Change) {
        fence(SeqCst);
        if self.0.interested.load(Relaxed) > 0 {
            self.announce(key, change);
        }
    }

    fn announce(&self, key: &[u8], change: Change) {
        if change != Change::Expired
            && let Some(watchers) = self.0.keys.get(key)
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

    /// Marks the watched keys as changed for which `is_changed` is true.
    pub(super) fn change_watched(&self, is_changed: impl Fn(&[u8]) -> bool) {
        for watched in self.0.keys.iter().filter(|it| is_changed(it.key())) {
            watched.changes.fetch_add(1, SeqCst);
        }
    }

    /// The caller is about to remove all keys with a prefix: listeners hear of it once that is over,
    /// however it ends.
    pub fn flushing(&self, prefix: Prefix) -> Flushing {
        Flushing(self.clone(), prefix)
    }

    fn listeners(&self) -> Vec<Arc<dyn KeyListener>> {
        let listeners = self.0.listeners.read();
        listeners.iter().filter_map(Weak::upgrade).collect()
    }
}

impl WatchedKey {
    /// Whether the key has changed since it is watched, or its value has expired.
    ///
    /// Who holds the key's lock while asking knows that it stays so.
    pub(crate) fn is_changed(&self, now_ms: u64) -> bool {
        self.changes.load(SeqCst) != self.before || self.expires_at.is_some_and(|at| at <= now_ms)
    }
}

impl Drop for WatchedKey {
    fn drop(&mut self) {
        let KeyChanges(watchers) = &self.interest.0;
        watchers.keys.remove_if_mut(&self.key, |_, watchers| {
            watchers.count -= 1;
            watchers.count == 0
        });
    }
}

impl Drop for Interest {
    fn drop(&mut self) {
        self.0.0.interested.fetch_sub(1, Relaxed);
    }
}

impl Drop for Flushing {
    fn drop(&mut self) {
        if self.0.0.interested.load(Relaxed) > 0 {
            self.0.listeners().iter().for_each(|it| it.flushed(&self.1));
        }
    }
}

impl std::fmt::Debug for KeyChanges {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let interested = self.0.interested.load(Relaxed);
        write!(f, "KeyChanges({interested} interested)")
    }
}

#[cfg(test)]
mod tests {
    use parking_lot::Mutex;

    use super::*;

    /// What a listener has heard.
    #[derive(Default)]
    struct Told(Mutex<Vec<String>>);

    impl KeyListener for Told {
        fn changed(&self, key: &[u8], _: Change, author: Option<Author>) {
            let client = author.map(|author| author.client);
            let line = format!("{} {client:?}", key.escape_ascii());
            self.0.lock().push(line);
        }

        fn flushed(&self, _: &Prefix) {
            self.0.lock().push("all".into());
        }
    }

    fn told() -> (KeyChanges, Arc<Told>) {
        let (key_changes, listener) = (KeyChanges::default(), Arc::new(Told::default()));
        let weak = Arc::downgrade(&listener);
        key_changes.tell(weak);
        (key_changes, listener)
    }

    #[test]
    fn a_watched_key_has_changed_once_it_has_and_leaves_nothing_behind() {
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
        assert!(key_changes.0.keys.is_empty());
        assert_eq!(key_changes.0.interested.load(Relaxed), 0);
    }

    #[test]
    fn a_value_that_expires_has_changed_at_its_time_whenever_it_is_removed() {
        let key_changes = KeyChanges::default();
        let live = key_changes.watch(b"a", || Some(10));
        let expired_before = key_changes.watch(b"a", || None);
        assert!(!live.is_changed(9) && live.is_changed(10));
        key_changes.changed(b"a", Change::Expired);
        assert!(!expired_before.is_changed(10));
    }

    #[tokio::test]
    async fn a_listener_hears_who_changed_a_key_and_once_that_all_are_gone() {
        let (key_changes, listener) = told();
        key_changes.changed(b"unheard", Change::Deleted);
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
        key_changes.changed(b"unheard", Change::Deleted);
        let expected = ["own Some(7)", "evicted None", "others None", "all"];
        assert_eq!(*listener.0.lock(), expected);
    }
}
