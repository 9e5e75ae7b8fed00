//! How much there is of some objects.

use super::object::Object;
use crate::database::Database;

/// How much there is of some objects.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Tally {
    /// By the number of the database.
    pub(crate) databases: [KeyCount; Database::COUNT],
    /// Bytes of the values that are on nodes.
    pub(crate) bytes: u64,
    /// Objects that are not.
    pub(crate) parked: u64,
    /// Objects of a tenant that were evicted.
    pub(crate) evicted: u64,
}

/// How many keys a database has.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct KeyCount {
    pub(crate) keys: u64,
    /// Those of them that expire.
    pub(crate) expiring: u64,
}

impl Tally {
    /// How many keys there are in all databases.
    pub(crate) fn keys(&self) -> u64 {
        self.databases.iter().map(|count| count.keys).sum()
    }

    pub(super) fn add(&mut self, object: &Object) {
        if object.residence.is_parked() {
            self.parked += 1;
        } else {
            self.bytes += object.size();
        }
        let database = self.database_of(object);
        database.keys += 1;
        database.expiring += u64::from(object.expiration().at_ms().is_some());
    }

    pub(super) fn subtract(&mut self, object: &Object) {
        if object.residence.is_parked() {
            self.parked -= 1;
        } else {
            self.bytes -= object.size();
        }
        let database = self.database_of(object);
        database.keys -= 1;
        database.expiring -= u64::from(object.expiration().at_ms().is_some());
    }

    fn database_of(&mut self, object: &Object) -> &mut KeyCount {
        &mut self.databases[usize::from(Database::of(object.key()).number())]
    }
}
