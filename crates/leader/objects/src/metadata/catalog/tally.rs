//! Key, object and byte counts.

use infinicache_keys::database::Database;

use crate::object::Object;

/// Usage statistics for a set of objects.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Tally {
    /// Key counts, indexed by database number.
    pub databases: [KeyCount; Database::COUNT],
    /// The key counts of the hidden databases.
    pub(crate) hidden: [KeyCount; Database::HIDDEN],
    /// The total size of the values on nodes, in bytes.
    pub bytes: u64,
    /// The number of objects on nodes, including internal and flushed ones.
    pub on_nodes: u64,
    /// The number of parked objects.
    pub parked: u64,
    /// The total size of the parked values, in bytes.
    pub parked_bytes: u64,
    /// The number of evicted objects. Counted only for tenants.
    pub evicted: u64,
}

/// The key counts of one database.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct KeyCount {
    /// The number of keys.
    pub keys: u64,
    /// The number of keys with an expiry time.
    pub expiring: u64,
}

impl Tally {
    /// Returns the number of keys in all databases that clients can select.
    pub fn keys(&self) -> u64 {
        self.databases.iter().map(|count| count.keys).sum()
    }

    /// Returns the number of keys, including those of the hidden databases.
    pub fn keys_with_hidden(&self) -> u64 {
        self.keys() + self.hidden.iter().map(|count| count.keys).sum::<u64>()
    }

    /// Returns the counts of all databases by number.
    fn counts(&mut self) -> impl Iterator<Item = &mut KeyCount> {
        self.databases.iter_mut().chain(&mut self.hidden)
    }

    /// Returns the number of keys in `database`.
    pub(super) fn keys_in(mut self, database: Database) -> u64 {
        self.counts()
            .nth(database.number().into())
            .map_or(0, |it| it.keys)
    }

    /// Counts an object, and its key if clients see it.
    pub(super) fn add(&mut self, object: &Object, is_visible: bool) {
        let (objects, bytes) = self.tier_of(object);
        *objects += 1;
        *bytes += object.quota_bytes();
        if is_visible {
            let database = self.database_of(object);
            database.keys += 1;
            database.expiring += u64::from(object.expiration().at_ms().is_some());
        }
    }

    pub(super) fn subtract(&mut self, object: &Object, is_visible: bool) {
        let (objects, bytes) = self.tier_of(object);
        *objects -= 1;
        *bytes -= object.quota_bytes();
        if is_visible {
            let database = self.database_of(object);
            database.keys -= 1;
            database.expiring -= u64::from(object.expiration().at_ms().is_some());
        }
    }

    /// Returns a copy that counts only the keys of `database`, or of all databases for `None`.
    pub(crate) fn only(mut self, database: Option<Database>) -> Self {
        for (number, count) in (0..).zip(self.counts()) {
            if database.is_some_and(|it| it.number() != number) {
                *count = KeyCount::default();
            }
        }
        self
    }

    /// Stops counting the keys that `flushed` counts. Their bytes count until they are deleted.
    pub(super) fn subtract_keys(&mut self, flushed: &Self) {
        for (count, flushed) in self
            .counts()
            .zip(flushed.databases.iter().chain(&flushed.hidden))
        {
            count.keys -= flushed.keys;
            count.expiring -= flushed.expiring;
        }
    }

    /// Returns the counts of objects and of bytes that include `object`.
    fn tier_of(&mut self, object: &Object) -> (&mut u64, &mut u64) {
        if object.residence.is_parked() {
            (&mut self.parked, &mut self.parked_bytes)
        } else {
            (&mut self.on_nodes, &mut self.bytes)
        }
    }

    fn database_of(&mut self, object: &Object) -> &mut KeyCount {
        let number = usize::from(Database::of(object.key()).number());
        match number.checked_sub(Database::COUNT) {
            Some(hidden) => &mut self.hidden[hidden],
            None => &mut self.databases[number],
        }
    }
}
