//! The keys that gateways are changing at the origin, past the backlog.
//!
//! The origin evaluates the conditions of those writes, and the leader those of entries. Neither sees
//! the other's write, so without this record two writers could both create the same key. And a request
//! whose outcome is unknown could arrive after the next change of its key.

use std::{
    collections::BTreeMap,
    time::{Duration, Instant},
};

use bytes::Bytes;
use infinicache_wire::{Version, write_back::CLAIM_LIFETIME};

/// The claims by their stored key and ID. There is one for each request that is in progress or in doubt.
#[derive(Debug, Default)]
pub(crate) struct Bypasses(BTreeMap<(Bytes, u64), Bypass>);

#[derive(Debug)]
struct Bypass {
    /// The version since which the claim has not lapsed. `None` if it is recovered or has ended.
    since: Option<Version>,
    /// The changes of its key with higher versions wait for it. A gateway up to release 0.4 asks for none.
    place: Option<Version>,
    renewed: Instant,
}

impl Bypass {
    fn unbroken_since(&self, now: Instant) -> Option<Version> {
        if now < self.renewed + CLAIM_LIFETIME {
            self.since
        } else {
            None
        }
    }
}

fn name(key: &[u8], id: u64) -> (Bytes, u64) {
    (Bytes::copy_from_slice(key), id)
}

impl Bypasses {
    /// Adds or renews the claim `id` at `version`. Returns the version since which it has not lapsed.
    pub(crate) fn insert(
        &mut self,
        key: &[u8],
        id: u64,
        version: Version,
        now: Instant,
    ) -> Version {
        let current = self.0.get(&name(key, id));
        let since = current
            .and_then(|claim| claim.unbroken_since(now))
            .unwrap_or(version);
        let claim = Bypass {
            since: Some(since),
            place: current.and_then(|claim| claim.place),
            renewed: now,
        };
        self.0.insert(name(key, id), claim);
        since
    }

    /// Adds a claim that a previous leader has recorded. Its request may have left, so it precedes all changes.
    pub(crate) fn recover(&mut self, key: &[u8], id: u64, now: Instant) {
        let claim = Bypass {
            since: None,
            place: Some(Version::default()),
            renewed: now,
        };
        self.0.insert(name(key, id), claim);
    }

    /// Makes the changes of `key` after `version` wait for the claim `id`.
    pub(crate) fn place(&mut self, key: &[u8], id: u64, version: Version) {
        if let Some(claim) = self.0.get_mut(&name(key, id)) {
            claim.place = Some(version);
        }
    }

    pub(crate) fn is_placed(&self, key: &[u8], id: u64) -> bool {
        self.0
            .get(&name(key, id))
            .is_some_and(|claim| claim.place.is_some())
    }

    /// Ends the effects of the claim `id`, and returns whether it exists. It stays until its record is deleted.
    pub(crate) fn end(&mut self, key: &[u8], id: u64) -> bool {
        let Some(claim) = self.0.get_mut(&name(key, id)) else {
            return false;
        };
        claim.since = None;
        claim.place = None;
        true
    }

    pub(crate) fn remove(&mut self, key: &[u8], id: u64) {
        self.0.remove(&name(key, id));
    }

    /// Returns the keys and IDs of the claims that have not been renewed for the `lifetime` of their key.
    pub(crate) fn expired(
        &self,
        now: Instant,
        lifetime: impl Fn(&[u8]) -> Duration,
    ) -> Vec<(Bytes, u64)> {
        let expired = self
            .0
            .iter()
            .filter(|((key, _), claim)| now >= claim.renewed + lifetime(key));
        expired.map(|(name, _)| name.clone()).collect()
    }

    /// Returns whether `key` has a claim that has not lapsed.
    pub(crate) fn contains(&self, key: &[u8], now: Instant) -> bool {
        self.of(key)
            .any(|claim| claim.unbroken_since(now).is_some())
    }

    /// Returns whether `key` has a claim whose place is before `version`.
    pub(crate) fn has_before(&self, key: &[u8], version: Version) -> bool {
        self.of(key)
            .any(|claim| claim.place.is_some_and(|place| place < version))
    }

    fn of(&self, key: &[u8]) -> impl Iterator<Item = &Bypass> {
        let claims = self.0.range(name(key, 0)..=name(key, u64::MAX));
        claims.map(|(_, claim)| claim)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn late_renewal_starts_a_claim_again() {
        let version = |counter| Version { epoch: 1, counter };
        let now = Instant::now();
        let mut bypasses = Bypasses::default();
        let mut renew = |counter, after| bypasses.insert(b"k", 7, version(counter), now + after);
        assert_eq!(renew(1, Duration::ZERO), version(1));
        assert_eq!(renew(2, CLAIM_LIFETIME / 2), version(1));
        assert_eq!(renew(3, CLAIM_LIFETIME * 2), version(3));
    }
}
