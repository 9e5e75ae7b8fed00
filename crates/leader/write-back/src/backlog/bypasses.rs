//! The keys that gateways are changing at the origin, past the backlog.
//!
//! The origin evaluates the conditions of those writes, and the leader those of entries. Neither sees
//! the other's write, so without this record two writers could both create the same key.

use std::{collections::BTreeMap, time::Instant};

use bytes::Bytes;
use infinicache_wire::{Version, write_back::CLAIM_LIFETIME};

/// The claims by their stored key and ID. There is one for each request in progress.
#[derive(Debug, Default)]
pub(crate) struct Bypasses(BTreeMap<(Bytes, u64), Bypass>);

#[derive(Debug)]
struct Bypass {
    /// The version since which the claim has not lapsed.
    since: Version,
    expires: Instant,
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
        let name = (Bytes::copy_from_slice(key), id);
        let current = self.0.get(&name).filter(|claim| now < claim.expires);
        let since = current.map_or(version, |claim| claim.since);
        let expires = now + CLAIM_LIFETIME;
        self.0.insert(name, Bypass { since, expires });
        since
    }

    /// Removes the claim `id`, and those of dead gateways.
    pub(crate) fn remove(&mut self, id: u64, now: Instant) {
        self.0
            .retain(|(_, other), claim| *other != id && now < claim.expires);
    }

    pub(crate) fn contains(&self, key: &Bytes, now: Instant) -> bool {
        let mut claims = self.0.range((key.clone(), 0)..=(key.clone(), u64::MAX));
        claims.any(|(_, claim)| now < claim.expires)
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
        assert_eq!(renew(1, std::time::Duration::ZERO), version(1));
        assert_eq!(renew(2, CLAIM_LIFETIME / 2), version(1));
        assert_eq!(renew(3, CLAIM_LIFETIME * 2), version(3));
    }
}
