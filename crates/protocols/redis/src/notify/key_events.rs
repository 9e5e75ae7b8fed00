//! Keyspace notifications: what happens to keys, on channels.
//!
//! As `notify-keyspace-events` has it, the proxy publishes the event on `__keyspace@0__:key`, and the
//! key on `__keyevent@0__:event`. Clients that keep copies or sessions wait for `expired`.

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

/// The letters of `notify-keyspace-events`, in the order in which Redis tells them. Those of what
/// there is not, such as lists, are taken and never come true.
const LETTERS: &[u8; 14] = b"g$lshzxetdKEmn";

/// `A` stands for the first so many.
const ALL: u32 = (1 << 10) - 1;

/// Which events are published.
pub(crate) struct KeyEvents {
    /// A bit for each of the [`LETTERS`].
    classes: AtomicU32,
    interest: Mutex<Option<Interest>>,
    key_changes: KeyChanges,
    channels: Arc<Channels>,
    clients: Arc<ClientRegistry>,
    /// They hear of their keys on channels of their own.
    tenants: RwLock<PerTenant<Option<u64>>>,
}

const GENERIC: u32 = class(b'g');
const STRING: u32 = class(b'$');
const EXPIRED: u32 = class(b'x');
const EVICTED: u32 = class(b'e');
const NEW: u32 = class(b'n');

/// On which channels events are published.
const KEYSPACE: u32 = class(b'K');
const KEYEVENT: u32 = class(b'E');

const fn class(letter: u8) -> u32 {
    let mut place = 0;
    while LETTERS[place] != letter {
        place += 1;
    }
    1 << place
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
        key_changes.tell(listener);
        events
    }

    /// There are these tenants from now on.
    pub(crate) fn set_tenants(&self, tenants: PerTenant<Option<u64>>) {
        *self.tenants.write() = tenants;
    }

    /// Whether any event may be published.
    pub(crate) fn are_wanted(&self) -> bool {
        self.classes.load(Relaxed) != 0
    }

    /// The letters of those that are.
    pub(crate) fn letters(&self) -> String {
        let classes = self.classes.load(Relaxed);
        let is_all = classes & ALL == ALL;
        let letters = LETTERS.iter().enumerate();
        let letters = letters.filter(|(place, _)| {
            let class = 1 << place;
            classes & class != 0 && !(is_all && class <= ALL)
        });
        let all = is_all.then_some('A').into_iter();
        all.chain(letters.map(|(_, letter)| char::from(*letter)))
            .collect()
    }

    /// Publishes the events of these letters from now on, unless it is only `asked` whether they
    /// are letters.
    pub(crate) fn set(&self, letters: &[u8], is_asked: bool) -> Result<(), String> {
        let mut classes = 0;
        for letter in letters {
            classes |= match letter {
                b'A' => ALL,
                letter if LETTERS.contains(letter) => class(*letter),
                _ => {
                    let why = "Invalid event class character. Use 'Ag$lshzxeKEtmdn'.";
                    return Err(why.into());
                }
            };
        }
        if !is_asked {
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
        let publish = |prefix: &Prefix, kind: &str, about: &Bytes, told: &Bytes| {
            let channel = format!("__{kind}@{database}__:");
            let channel = Bytes::from([channel.as_bytes(), about].concat());
            let channel = prefix.kept(&channel);
            self.channels.publish(&self.clients, &channel, told);
        };
        let tenants = self.tenants.read();
        let tenant = tenants.whose(key).map(|(prefix, _)| prefix.clone());
        drop(tenants);
        for prefix in std::iter::once(Prefix::default()).chain(tenant) {
            let key = Bytes::copy_from_slice(prefix.own(key).unwrap_or(key));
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
            // The proxy stores a value anew by itself, too.
            (_, None) => return,
        };
        let (class, event) = match change {
            Change::Dated { expires: true } => (GENERIC, "expire"),
            Change::Dated { expires: false } => (GENERIC, "persist"),
            Change::Stored { is_new, .. } => {
                if is_new {
                    self.publish(key, NEW, "new");
                }
                stored(command)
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

    /// Redis tells nothing then.
    fn flushed(&self, _: &Prefix) {}
}

/// The event of a value that a command has stored.
fn stored(command: &str) -> (u32, &'static str) {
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
