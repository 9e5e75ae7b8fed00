//! The keys that gateways are changing at the origin, past the backlog.
//!
//! The origin evaluates the conditions of those writes, and the leader those of entries. Neither sees
//! the other's write, so without this record two writers could both create the same key.

use std::{collections::BTreeMap, time::Instant};

use bytes::Bytes;
use infinicache_wire::write_back::CLAIM_LIFETIME;

/// When each claim expires, by its stored key and ID. There is one for each request in progress.
#[derive(Debug, Default)]
pub(crate) struct Bypasses(BTreeMap<(Bytes, u64), Instant>);

impl Bypasses {
    /// Adds or renews the claim `id`.
    pub(crate) fn insert(&mut self, key: &[u8], id: u64, now: Instant) {
        self.0
            .insert((Bytes::copy_from_slice(key), id), now + CLAIM_LIFETIME);
    }

    /// Removes the claim `id`, and those of dead gateways.
    pub(crate) fn remove(&mut self, id: u64, now: Instant) {
        self.0
            .retain(|(_, other), expires| *other != id && now < *expires);
    }

    pub(crate) fn contains(&self, key: &Bytes, now: Instant) -> bool {
        let mut claims = self.0.range((key.clone(), 0)..=(key.clone(), u64::MAX));
        claims.any(|(_, expires)| now < *expires)
    }
}
