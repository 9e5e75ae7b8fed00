//! Keyspace notifications: publishes changes to keys on Pub/Sub channels.
//!
//! Depending on `notify-keyspace-events`, the proxy publishes the event on `__keyspace@0__:key` and
//! the key on `__keyevent@0__:event`. Clients that keep copies or sessions rely on `expired`.

use std::sync::{
    Arc,
    atomic::{AtomicU32, Ordering::Relaxed},
};

use bytes::Bytes;
use infinicache_cache::{
    Database, PerTenant, Prefix,
    key_changes::{Author, Change, Interest, KeyChanges, KeyListener},
};
use parking_lot::{Mutex, RwLock};

use super::{channels::Channels, clients::ClientRegistry};

/// The flags of `notify-keyspace-events`, in the order in which Redis prints them. Flags for
/// unsupported features, such as lists, are accepted but never produce events.
const LETTERS: &[u8; 14] = b"g$lshzxetdKEmn";

/// The classes that `A` stands for: the first ten of [`LETTERS`].
const ALL: u32 = (1 << 10) - 1;

/// The publisher of keyspace notifications.
pub(crate) struct KeyEvents {
    /// The enabled flags, one bit for each of [`LETTERS`].
    classes: AtomicU32,
    interest: Mutex<Option<Interest>>,
    key_changes: KeyChanges,
    channels: Arc<Channels>,
    clients: Arc<ClientRegistry>,
    /// Each tenant also gets the events for its keys on channels under its own prefix.
    tenants: RwLock<PerTenant<Option<u64>>>,
}

const GENERIC: u32 = class(b'g');
const STRING: u32 = class(b'$');
const EXPIRED: u32 = class(b'x');
const EVICTED: u32 = class(b'e');
const NEW: u32 = class(b'n');

/// The flags that select the channels on which events are published.
const KEYSPACE: u32 = class(b'K');
const KEYEVENT: u32 = class(b'E');

/// Returns the bit for `letter`, which must be in [`LETTERS`].
const fn class(letter: u8) -> u32 {
    let mut index = 0;
    while LETTERS[index] != letter {
        index += 1;
    }
    1 << index
}

impl KeyEvents {
    pub(crate) fn new(
        key_changes: KeyChanges,
        channels: Arc<Channels>,
        clients: Arc<ClientRegistry>,
    ) -> Arc<Self> {
        let events = Arc::new(Self {
            classes: AtomicU32::new(0),
            interest: Mutex::default(),
            key_changes: key_changes.clone(),
            channels,
            clients,
            tenants: RwLock::default(),
        });
        let listener = Arc::downgrade(&events);
        key_changes.add_listener(listener);
        events
    }

    /// Replaces the set of tenants.
    pub(crate) fn set_tenants(&self, tenants: PerTenant<Option<u64>>) {
        *self.tenants.write() = tenants;
    }

    /// Returns whether any flag is set.
    pub(crate) fn is_enabled(&self) -> bool {
        self.classes.load(Relaxed) != 0
    }

    /// Returns the enabled flags, formatted as the value of `notify-keyspace-events`.
    pub(crate) fn letters(&self) -> String {
        let classes = self.classes.load(Relaxed);
        let is_all = classes & ALL == ALL;
        let letters = LETTERS.iter().enumerate();
        let letters = letters.filter(|(index, _)| {
            let class = 1 << index;
            classes & class != 0 && !(is_all && class <= ALL)
        });
        let all = is_all.then_some('A').into_iter();
        all.chain(letters.map(|(_, letter)| char::from(*letter)))
            .collect()
    }

    /// Sets `notify-keyspace-events` to `letters`. With `validate_only`, changes nothing.
    pub(crate) fn set(&self, letters: &[u8], validate_only: bool) -> Result<(), String> {
        let mut classes = 0;
        for letter in letters {
            classes |= match letter {
                b'A' => ALL,
                letter if LETTERS.contains(letter) => class(*letter),
                _ => {
                    let message = "Invalid event class character. Use 'Ag$lshzxeKEtmdn'.";
                    return Err(message.into());
                }
            };
        }
        if !validate_only {
            let mut interest = self.interest.lock();
            *interest = (classes != 0).then(|| self.key_changes.interest());
            self.classes.store(classes, Relaxed);
        }
        Ok(())
    }

    fn publish(&self, stored: &[u8], class: u32, event: &'static str) {
        let classes = self.classes.load(Relaxed);
        if classes & class == 0 {
            return;
        }
        let (database, key) = (Database::of(stored).number(), Database::key(stored));
        let event = Bytes::from(event);
        let publish = |prefix: &Prefix, kind: &str, suffix: &Bytes, payload: &Bytes| {
            let channel = format!("__{kind}@{database}__:");
            let channel = Bytes::from([channel.as_bytes(), suffix].concat());
            let channel = prefix.encode_owned(&channel);
            self.channels.publish(&self.clients, &channel, payload);
        };
        let tenants = self.tenants.read();
        let tenant = tenants.owner_of(key).map(|(prefix, _)| prefix.clone());
        drop(tenants);
        for prefix in std::iter::once(Prefix::default()).chain(tenant) {
            let key = Bytes::copy_from_slice(prefix.strip(key).unwrap_or(key));
            if classes & KEYSPACE != 0 {
                publish(&prefix, "keyspace", &key, &event);
            }
            if classes & KEYEVENT != 0 {
                publish(&prefix, "keyevent", &event, &key);
            }
        }
    }
}

impl KeyListener for KeyEvents {
    fn changed(&self, key: &[u8], change: Change, author: Option<Author>) {
        let command = match (change, author) {
            (Change::Expired, _) => return self.publish(key, EXPIRED, "expired"),
            (Change::Evicted, _) => return self.publish(key, EVICTED, "evicted"),
            (_, Some(author)) => author.command,
            // Without an author, the proxy rewrote the value itself, which clients do not see.
            (_, None) => return,
        };
        let (class, event) = match change {
            Change::ExpiryChanged { expires: true } => (GENERIC, "expire"),
            Change::ExpiryChanged { expires: false } => (GENERIC, "persist"),
            Change::Stored { is_new, .. } => {
                if is_new {
                    self.publish(key, NEW, "new");
                }
                store_event(command)
            }
            _ => match command {
                "rename" | "renamenx" => (GENERIC, "rename_from"),
                "move" => (GENERIC, "move_from"),
                _ => (GENERIC, "del"),
            },
        };
        self.publish(key, class, event);
        if event == "set" && matches!(change, Change::Stored { expires: true, .. }) {
            self.publish(key, GENERIC, "expire");
        }
    }

    /// Does nothing: Redis publishes no event for a flush.
    fn flushed(&self, _: &Prefix) {}
}

/// Returns the class and name of the event for a value stored by `command`.
fn store_event(command: &str) -> (u32, &'static str) {
    match command {
        "incr" | "decr" | "incrby" | "decrby" => (STRING, "incrby"),
        "incrbyfloat" => (STRING, "incrbyfloat"),
        "append" => (STRING, "append"),
        "setrange" => (STRING, "setrange"),
        "setbit" | "bitfield" => (STRING, "setbit"),
        "rename" | "renamenx" => (GENERIC, "rename_to"),
        "move" => (GENERIC, "move_to"),
        "copy" => (GENERIC, "copy_to"),
        "restore" => (GENERIC, "restore"),
        _ => (STRING, "set"),
    }
}
