//! Checks that each value has one ETag, and each ETag one value, through any proxy and leader.

use std::collections::BTreeMap;

/// The ETags that clients have seen.
#[derive(Debug, Default)]
pub(crate) struct Etags {
    /// The ID of the value of each ETag.
    values: BTreeMap<String, u64>,
    /// For each key, the ID of the value whose ETag was seen last.
    last_seen: BTreeMap<u8, u64>,
}

impl Etags {
    /// Records that the value `id` of `key` has `etag`. An error describes a violation.
    pub(crate) fn record(&mut self, key: u8, id: u64, etag: &str) -> Result<(), String> {
        if let Some(other) = self.of(id).filter(|it| it != etag) {
            return Err(format!("value {id} has the ETags {other} and {etag}"));
        }
        self.last_seen.insert(key, id);
        match self.values.insert(etag.to_owned(), id) {
            Some(other) if other != id => Err(format!("values {other} and {id} have ETag {etag}")),
            _ => Ok(()),
        }
    }

    /// Returns the ETag of the value `id`.
    pub(crate) fn of(&self, id: u64) -> Option<String> {
        let found = self.values.iter().find(|(_, it)| **it == id);
        found.map(|(etag, _)| etag.clone())
    }

    /// Returns the ID of the value with `etag`.
    pub(crate) fn value(&self, etag: &str) -> Option<u64> {
        self.values.get(etag).copied()
    }

    /// Returns the ID of the value of `key` whose ETag was seen last.
    pub(crate) fn last_seen(&self, key: u8) -> Option<u64> {
        self.last_seen.get(&key).copied()
    }
}
