//! How much there is of some objects.

use super::object::Object;
use crate::keys::database::Database;

/// How much there is of some objects.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Tally {
    /// By the number of the database.
    pub databases: [KeyCount; Database::COUNT],
    /// Bytes of the values that are on nodes.
    pub bytes: u64,
    /// Objects that are on nodes, including internal and flushed ones.
    pub(crate) on_nodes: u64,
    /// Objects that are not.
    pub(crate) parked: u64,
    /// Bytes of their values.
    pub(crate) parked_bytes: u64,
    /// Objects of a tenant that were evicted.
    pub evicted: u64,
}

/// How many keys a database has.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct KeyCount {
    pub keys: u64,
    /// Those of them that expire.
    pub expiring: u64,
}

impl Tally {
    /// How many keys there are in all databases.
    pub fn keys(&self) -> u64 {
        self.databases.iter().map(|count| count.keys).sum()
    }

    /// Counts an object, and its key if clients see it.
    pub(super) fn add(&mut self, object: &Object, is_visible: bool) {
        if object.residence.is_parked() {
            self.parked += 1;
            self.parked_bytes += value_bytes(object);
        } else {
            self.on_nodes += 1;
            self.bytes += value_bytes(object);
        }
        if is_visible {
            let database = self.database_of(object);
            database.keys += 1;
            database.expiring += u64::from(object.expiration().at_ms().is_some());
        }
    }

    pub(super) fn subtract(&mut self, object: &Object, is_visible: bool) {
        if object.residence.is_parked() {
            self.parked -= 1;
            self.parked_bytes -= value_bytes(object);
        } else {
            self.on_nodes -= 1;
            self.bytes -= value_bytes(object);
        }
        if is_visible {
            let database = self.database_of(object);
            database.keys -= 1;
            database.expiring -= u64::from(object.expiration().at_ms().is_some());
        }
    }

    /// Returns the same with the keys of one database only, or of all.
    pub(crate) fn only(mut self, database: Option<Database>) -> Self {
        for (number, count) in (0..).zip(&mut self.databases) {
            if database.is_some_and(|it| it.number() != number) {
                *count = KeyCount::default();
            }
        }
        self
    }

    /// Stops counting the keys that `flushed` counts. Their bytes count until they are deleted.
    pub(super) fn subtract_keys(&mut self, flushed: &Self) {
        for (count, flushed) in self.databases.iter_mut().zip(flushed.databases) {
            count.keys -= flushed.keys;
            count.expiring -= flushed.expiring;
        }
    }

    fn database_of(&mut self, object: &Object) -> &mut KeyCount {
        &mut self.databases[usize::from(Database::of(object.key()).number())]
    }
}

/// Returns what an object counts for in quotas. A head counts for its whole value, and the parts for nothing.
fn value_bytes(object: &Object) -> u64 {
    if object.is_internal() {
        0
    } else {
        object.size()
    }
}
