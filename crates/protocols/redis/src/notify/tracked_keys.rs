//! Which clients may have cached which keys, to tell them when these change.
//!
//! A key is remembered before it is read, and forgotten with the first change: a client that reads
//! it again hears of it again. Messages for clients wait in their [inboxes](super::inbox) until the
//! proxy has queued the reply that it is making, so no value comes after the word that it is old.
//!
//! As Redis has it, keys of one name are one key here, whichever their databases.

use std::{
    collections::BTreeMap,
    sync::{Arc, atomic::Ordering::Relaxed},
};

use bytes::Bytes;
use infinicache_cache::{
    Database, Prefix,
    key_changes::{Author, Change, Interest, KeyChanges, KeyListener},
};
use infinicache_host::hash::HashMap;
use parking_lot::{Mutex, MutexGuard, RwLock, RwLockReadGuard, RwLockWriteGuard};
use redis_protocol::resp2::types::BytesFrame;

use super::{
    clients::{ClientEntry, ClientRegistry},
    message::{Message, SharedBytes, encoded},
    tracking::{Tracking, TrackingMode},
};

/// Bytes that the keys may take. Beyond that, the proxy tells all clients to begin anew.
const MOST_BYTES: usize = 64 << 20;

/// What a key takes besides its bytes, and a client with each of its keys.
const OVERHEAD: usize = 64;
const OF_CLIENT: usize = 8;

/// Which clients hear of which keys.
pub(crate) struct TrackedKeys {
    key_changes: KeyChanges,
    clients: Arc<ClientRegistry>,
    trackers: RwLock<Trackers>,
    keys: Mutex<ReadKeys>,
}

#[derive(Default)]
struct Trackers {
    /// These clients hear of the keys that they have read.
    readers: BTreeMap<u64, Tracker>,
    /// These clients hear of all keys, or of those with some prefixes.
    broadcasts: BTreeMap<u64, Tracker>,
}

struct Tracker {
    client: Arc<ClientEntry>,
    /// What all that it names is behind.
    prefix: Prefix,
    tracking: Arc<Tracking>,
    _interest: Interest,
}

#[derive(Default)]
struct ReadKeys {
    /// With the ids of those who have read them, in order. Some may be gone.
    readers: HashMap<Box<[u8]>, Vec<u64>>,
    bytes: usize,
}

impl TrackedKeys {
    pub(crate) fn new(key_changes: KeyChanges, clients: Arc<ClientRegistry>) -> Arc<Self> {
        let tracked_keys = Arc::new(Self {
            key_changes: key_changes.clone(),
            clients,
            trackers: RwLock::default(),
            keys: Mutex::default(),
        });
        let listener = Arc::downgrade(&tracked_keys);
        key_changes.tell(listener);
        tracked_keys
    }

    /// Tells a client of changes from now on, as it has asked to be told.
    pub(crate) fn start(&self, client: &Arc<ClientEntry>, tracking: Arc<Tracking>, prefix: Prefix) {
        client.is_redirect_broken.store(false, Relaxed);
        let tracker = Tracker {
            client: client.clone(),
            prefix,
            tracking: tracking.clone(),
            _interest: self.key_changes.interest(),
        };
        let mut trackers = self.trackers_mut();
        let among = match tracking.mode {
            TrackingMode::Broadcast => &mut trackers.broadcasts,
            _ => &mut trackers.readers,
        };
        among.insert(client.id, tracker);
    }

    /// How many clients track keys.
    pub(crate) fn clients(&self) -> usize {
        let trackers = self.trackers();
        trackers.readers.len() + trackers.broadcasts.len()
    }

    pub(crate) fn stop(&self, client: u64) {
        let mut trackers = self.trackers_mut();
        trackers.readers.remove(&client);
        trackers.broadcasts.remove(&client);
        if trackers.readers.is_empty() {
            *self.keys() = ReadKeys::default();
        }
    }

    /// A client is about to read these keys, which are named as others see them.
    pub(crate) fn remember(&self, client: u64, keys: impl Iterator<Item = impl AsRef<[u8]>>) {
        let mut known = self.keys();
        for key in keys {
            known.remember(key.as_ref(), client);
        }
        if known.bytes > MOST_BYTES {
            *known = ReadKeys::default();
            drop(known);
            for tracker in self.trackers().readers.values() {
                self.tell(tracker, None);
            }
        }
    }

    /// Tells a client, or the client that it redirects to, that some keys have changed, or all.
    fn tell(&self, tracker: &Tracker, keys: Option<SharedBytes>) {
        let Tracker {
            client,
            prefix,
            tracking,
            ..
        } = tracker;
        let is_of_other = tracking.redirect.is_some();
        let invalidated = Message::Invalidated { keys, is_of_other };
        let Some(redirect) = tracking.redirect else {
            return client.send(invalidated);
        };
        match self.clients.confidant(redirect, prefix) {
            Some(other) => other.send(invalidated),
            None => {
                client.is_redirect_broken.store(true, Relaxed);
                client.send(Message::RedirectBroken(redirect));
            }
        }
    }

    fn keys(&self) -> MutexGuard<'_, ReadKeys> {
        self.keys.lock()
    }

    fn trackers(&self) -> RwLockReadGuard<'_, Trackers> {
        self.trackers.read()
    }

    fn trackers_mut(&self) -> RwLockWriteGuard<'_, Trackers> {
        self.trackers.write()
    }
}

impl KeyListener for TrackedKeys {
    fn changed(&self, stored: &[u8], _: Change, author: Option<Author>) {
        let key = Database::key(stored);
        let readers = self.keys().forget(key);
        let trackers = self.trackers();
        let readers = readers.iter().filter_map(|id| trackers.readers.get(id));
        let broadcasts = trackers.broadcasts.values();
        let broadcasts = broadcasts.filter(|tracker| {
            let own = tracker.prefix.own(key);
            own.is_some_and(|key| tracker.tracking.broadcasts(key))
        });
        // Each client gets the key as it knows it: the longer its prefix, the shorter the key.
        let mut told: Vec<(usize, SharedBytes)> = Vec::new();
        for tracker in readers.chain(broadcasts) {
            if tracker.tracking.skips_own && author.is_some_and(|it| it.client == tracker.client.id)
            {
                continue;
            }
            let Some(own) = tracker.prefix.own(key) else {
                continue;
            };
            let made = told.iter().find(|(length, _)| *length == own.len());
            let keys = made.map(|(_, keys)| keys.clone()).unwrap_or_else(|| {
                let key = BytesFrame::BulkString(Bytes::copy_from_slice(own));
                let keys = self.clients.share(encoded(&BytesFrame::Array(vec![key])));
                told.push((own.len(), keys.clone()));
                keys
            });
            self.tell(tracker, Some(keys));
        }
    }

    fn flushed(&self, prefix: &Prefix) {
        self.keys().forget_all(prefix);
        let trackers = self.trackers();
        let all = trackers
            .readers
            .values()
            .chain(trackers.broadcasts.values());
        for tracker in all.filter(|tracker| tracker.prefix.overlaps(prefix)) {
            self.tell(tracker, None);
        }
    }
}

impl ReadKeys {
    fn remember(&mut self, key: &[u8], client: u64) {
        let readers = match self.readers.get_mut(key) {
            Some(readers) => readers,
            None => {
                self.bytes += key.len() + OVERHEAD;
                self.readers.entry(key.into()).or_default()
            }
        };
        if let Err(place) = readers.binary_search(&client) {
            readers.insert(place, client);
            self.bytes += OF_CLIENT;
        }
    }

    /// Forgets who has read the keys that begin with a prefix.
    fn forget_all(&mut self, prefix: &Prefix) {
        if prefix.is_empty() {
            *self = Self::default();
            return;
        }
        let Self { readers, bytes } = self;
        readers.retain(|key, readers| {
            let stays = prefix.own(key).is_none();
            if !stays {
                *bytes -= cost(key, readers);
            }
            stays
        });
    }

    /// Who has read a key.
    fn forget(&mut self, key: &[u8]) -> Vec<u64> {
        let Some(readers) = self.readers.remove(key) else {
            return Vec::new();
        };
        self.bytes -= cost(key, &readers);
        readers
    }
}

fn cost(key: &[u8], readers: &[u64]) -> usize {
    key.len() + OVERHEAD + readers.len() * OF_CLIENT
}

#[cfg(test)]
mod tests {
    use super::{super::clients::fixture::client, *};

    #[test]
    fn keys_are_forgotten_with_their_first_change_and_with_the_last_client() {
        let clients = Arc::<ClientRegistry>::default();
        let tracked_keys = TrackedKeys::new(KeyChanges::default(), clients.clone());
        let reader = client(&clients, 1);
        let tracking = Arc::new(Tracking::parse(&[], None, |_| false).unwrap());
        tracked_keys.start(&reader, tracking, Prefix::default());
        let keys = ["a", "b", "a"].map(Bytes::from);
        tracked_keys.remember(1, keys.iter());
        let bytes = |keys: usize| keys * (1 + OVERHEAD + OF_CLIENT);
        assert_eq!(tracked_keys.keys().bytes, bytes(2));
        tracked_keys.changed(b"a", Change::Deleted, None);
        let one = reader.inbox.bytes();
        tracked_keys.changed(b"a", Change::Deleted, None);
        assert_eq!(
            (tracked_keys.keys().bytes, reader.inbox.bytes()),
            (bytes(1), one)
        );
        tracked_keys.stop(1);
        assert_eq!(tracked_keys.keys().bytes, 0);
    }

    #[test]
    fn when_too_many_keys_are_cached_all_clients_begin_anew() {
        let clients = Arc::<ClientRegistry>::default();
        let tracked_keys = TrackedKeys::new(KeyChanges::default(), clients.clone());
        let reader = client(&clients, 1);
        let tracking = Arc::new(Tracking::parse(&[], None, |_| false).unwrap());
        tracked_keys.start(&reader, tracking, Prefix::default());
        let mut number = 0;
        while !reader.inbox.has_some() {
            let mut key = vec![0; 60_000];
            key.extend(format!("{number}").bytes());
            tracked_keys.remember(1, [Bytes::from(key)].iter());
            number += 1;
            assert!(tracked_keys.keys().bytes <= MOST_BYTES);
        }
        assert_eq!(tracked_keys.keys().bytes, 0);
    }
}
