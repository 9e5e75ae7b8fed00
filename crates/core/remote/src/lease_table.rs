//! A holder's [key leases](infinicache_wire::key_lease), as a state machine.
//!
//! All times are on the [lease clock](infinicache_host::clock::boottime).

use std::{
    ops::Range,
    time::{Duration, Instant},
};

use bytes::Bytes;
use infinicache_host::{
    failpoint::fail_point,
    hash::{HashMap, HashSet, IdMap},
};
use infinicache_wire::{
    HiddenDatabase, Version,
    key_lease::{Grant, LeasedReads, MAX_REPORTS, Renewal, Renewed, Revoked},
};

/// The approximate memory for all entries, in bytes.
const MAX_BYTES: usize = 32 << 20;

/// The free memory below which no further keys are requested. It fits the location of any small value.
const MIN_FREE_BYTES: usize = 16 << 10;

/// The percentage of each duration that is relied on, to allow for clock drift.
const RELIED_PERCENT: u32 = 90;

/// The readers who may use a lease.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(crate) enum LeaseScope {
    /// This process itself, in its selected database or a hidden one.
    Lookup(Option<HiddenDatabase>),
    /// The Redis clients in this [scope](Grant::scope).
    Clients(u64),
}

/// A key as its readers name it.
pub(crate) type LeasedKey = (LeaseScope, Bytes);

/// A read under a lease.
#[derive(Debug, PartialEq, Eq, Hash)]
pub(crate) struct LeasedRead {
    pub(crate) range: Range<u64>,
    /// True if the reader reports its bytes as it delivers them.
    pub(crate) is_reported: bool,
}

/// The leases of one session, each with a value of type `T`.
#[derive(Debug)]
pub(crate) struct LeaseTable<T> {
    session: Option<Session>,
    entries: HashMap<LeasedKey, Entry<T>>,
    /// The entries by the key's ID.
    names: IdMap<u64, Vec<LeasedKey>>,
    /// The entries that end once they are idle.
    watched: HashSet<LeasedKey>,
    bytes: usize,
    /// The number of reads since the last renewal, by the key's ID.
    reads: IdMap<(u64, LeasedRead), u32>,
}

#[derive(Clone, Copy, Debug)]
struct Session {
    id: Version,
    sequence: u64,
    valid_until: Instant,
}

#[derive(Debug)]
struct Entry<T> {
    value: T,
    id: u64,
    bytes: usize,
    valid_until: Instant,
    used: Instant,
}

impl<T> Default for LeaseTable<T> {
    fn default() -> Self {
        Self {
            session: None,
            entries: HashMap::default(),
            names: IdMap::default(),
            watched: HashSet::default(),
            bytes: 0,
            reads: IdMap::default(),
        }
    }
}

impl<T> LeaseTable<T> {
    /// Returns whether a grant for `key` would probably be accepted.
    pub(crate) fn wants_grant(&self, key: &LeasedKey) -> bool {
        self.session.is_some()
            && (self.bytes + MIN_FREE_BYTES <= MAX_BYTES || self.entries.contains_key(key))
    }

    /// Calls `read` on the value of a valid lease. It returns the read to count, and the result.
    pub(crate) fn read<R>(
        &mut self,
        key: &LeasedKey,
        now: Instant,
        read: impl FnOnce(&T) -> Option<(LeasedRead, R)>,
    ) -> Option<R> {
        let is_valid = now < self.session?.valid_until || fail_point("key_leases_expire");
        let entry = self.entries.get_mut(key)?;
        if !is_valid || now >= entry.valid_until || self.reads.len() >= MAX_REPORTS {
            return None;
        }
        let (read, result) = read(&entry.value)?;
        entry.used = now;
        *self.reads.entry((entry.id, read)).or_default() += 1;
        Some(result)
    }

    /// Adds the `grant` of a request that was `sent` then, unless it is void or there is no space for
    /// the `bytes` of its value. Returns the value that the key had before.
    pub(crate) fn insert(
        &mut self,
        (scope, key): &LeasedKey,
        grant: &Grant,
        sent: Instant,
        value: T,
        bytes: usize,
    ) -> Option<T> {
        self.session
            .filter(|it| it.id == grant.session && it.sequence <= grant.sequence)?;
        let bytes = bytes + key.len();
        // Copied, or the key would keep its whole read buffer alive.
        let key = (*scope, Bytes::copy_from_slice(key));
        let before = self.remove(&key);
        if self.bytes + bytes <= MAX_BYTES {
            self.bytes += bytes;
            let names = self.names.entry(grant.key).or_default();
            names.reserve_exact(1);
            names.push(key.clone());
            let entry = Entry {
                value,
                id: grant.key,
                bytes,
                valid_until: end(sent, grant.valid_ms),
                used: sent,
            };
            self.entries.insert(key, entry);
        }
        before
    }

    /// Returns the value of a lease, whether it is valid or not.
    pub(crate) fn peek(&self, key: &LeasedKey) -> Option<&T> {
        Some(&self.entries.get(key)?.value)
    }

    pub(crate) fn remove(&mut self, key: &LeasedKey) -> Option<T> {
        let entry = self.entries.remove(key)?;
        self.bytes -= entry.bytes;
        self.watched.remove(key);
        if let Some(names) = self.names.get_mut(&entry.id) {
            names.retain(|it| it != key);
            if names.is_empty() {
                self.names.remove(&entry.id);
            }
        }
        Some(entry.value)
    }

    /// Makes the lease on `key` end once it is [idle](Self::remove_idle).
    pub(crate) fn watch(&mut self, key: &LeasedKey) {
        if let Some((key, _)) = self.entries.get_key_value(key) {
            self.watched.insert(key.clone());
        }
    }

    /// Removes the watched leases that have not been used for `idle`. Visits no others.
    pub(crate) fn remove_idle(&mut self, now: Instant, idle: Duration) {
        let over = self
            .watched
            .iter()
            .filter(|key| now >= self.entries[*key].used + idle);
        for key in Vec::from_iter(over.cloned()) {
            self.remove(&key);
        }
    }

    /// Removes the leases that have expired.
    pub(crate) fn remove_expired(&mut self, now: Instant) {
        let over = self
            .entries
            .iter()
            .filter(|(_, entry)| now >= entry.valid_until);
        for key in Vec::from_iter(over.map(|(key, _)| key.clone())) {
            self.remove(&key);
        }
    }

    /// Returns the next request of `holder`, which reports the reads since the last one.
    pub(crate) fn renewal(&mut self, holder: u64) -> Renewal {
        let mut renewal = Renewal {
            holder,
            session: self.session.map(|it| it.id),
            acknowledged: self.session.map_or(0, |it| it.sequence),
            ..Renewal::default()
        };
        for ((id, read), count) in self.reads.drain() {
            let list = if read.is_reported {
                &mut renewal.reported_reads
            } else {
                &mut renewal.reads
            };
            list.push(LeasedReads(id, read.range, count));
        }
        renewal
    }

    /// Applies the reply to a renewal that was `sent` then.
    pub(crate) fn renewed(&mut self, reply: &Renewed, sent: Instant) {
        if self.session.is_some_and(|it| it.id != reply.session) {
            self.clear();
        }
        for revoked in &reply.revoked {
            match revoked {
                Revoked::All => self.clear(),
                Revoked::Key(id) => {
                    for key in self.names.remove(id).unwrap_or_default() {
                        self.remove(&key);
                    }
                }
            }
        }
        self.session = Some(Session {
            id: reply.session,
            sequence: reply.sequence,
            valid_until: end(sent, reply.valid_ms),
        });
    }

    fn clear(&mut self) {
        self.entries.clear();
        self.names.clear();
        self.watched.clear();
        self.bytes = 0;
    }
}

fn end(sent: Instant, valid_ms: u32) -> Instant {
    sent + Duration::from_millis(valid_ms.into()) * RELIED_PERCENT / 100
}

#[cfg(test)]
mod tests {
    use infinicache_host::clock;

    use super::*;

    fn reply(epoch: u64, sequence: u64, revoked: &[Revoked]) -> Renewed {
        Renewed {
            session: Version { epoch, counter: 0 },
            valid_ms: 500,
            sequence,
            revoked: revoked.into(),
        }
    }

    /// Inserts the key `k` with the ID 9, as granted at the time of `at`.
    fn insert(table: &mut LeaseTable<()>, at: &Renewed, scope: u64, sent: Instant) {
        let grant = Grant {
            session: at.session,
            sequence: at.sequence,
            key: 9,
            valid_ms: 2000,
            scope: Some(scope),
        };
        table.insert(
            &(LeaseScope::Clients(scope), "k".into()),
            &grant,
            sent,
            (),
            1,
        );
    }

    fn has(table: &mut LeaseTable<()>, scope: u64, now: Instant) -> bool {
        table
            .read(&(LeaseScope::Clients(scope), "k".into()), now, |()| {
                Some((
                    LeasedRead {
                        range: 0..5,
                        is_reported: false,
                    },
                    (),
                ))
            })
            .is_some()
    }

    #[test]
    fn lease_ends_with_its_session_or_its_own_time() {
        let mut table = LeaseTable::default();
        let start = clock::now();
        let at = |ms| start + Duration::from_millis(ms);
        let reply = reply(1, 0, &[]);
        table.renewed(&reply, start);
        insert(&mut table, &reply, 0, start);
        assert!(has(&mut table, 0, at(449)) && !has(&mut table, 0, at(450)));
        table.renewed(&reply, at(1700));
        assert!(has(&mut table, 0, at(1799)) && !has(&mut table, 0, at(1800)));
        assert_eq!(table.renewal(0).reads, [LeasedReads(9, 0..5, 2)]);
        table.remove_expired(at(1800));
        assert_eq!((table.bytes, table.names.len()), (0, 0));
    }

    #[test]
    fn full_table_wants_grants_only_for_its_own_keys() {
        let mut table = LeaseTable::default();
        let now = clock::now();
        let reply = reply(1, 0, &[]);
        table.renewed(&reply, now);
        let key = |scope| (LeaseScope::Clients(scope), Bytes::from("k"));
        let grant = Grant {
            session: reply.session,
            sequence: 0,
            key: 8,
            valid_ms: 2000,
            scope: Some(0),
        };
        table.insert(&key(0), &grant, now, (), MAX_BYTES - MIN_FREE_BYTES - 1);
        assert!(table.wants_grant(&key(1)));
        insert(&mut table, &reply, 1, now);
        assert!(table.wants_grant(&key(1)) && !table.wants_grant(&key(2)));
        table.remove(&key(1));
        assert!(table.wants_grant(&key(2)));
    }

    #[test]
    fn revocation_ends_all_scopes_and_the_grants_that_it_has_overtaken() {
        let first = reply(1, 0, &[]);
        let now = clock::now();
        for later in [
            reply(1, 1, &[Revoked::Key(9)]),
            reply(1, 1, &[Revoked::All]),
            reply(2, 0, &[]),
        ] {
            let mut table = LeaseTable::default();
            table.renewed(&first, now);
            insert(&mut table, &first, 1, now);
            assert!(has(&mut table, 1, now) && !has(&mut table, 2, now));
            insert(&mut table, &first, 2, now);
            table.renewed(&later, now);
            insert(&mut table, &first, 3, now);
            assert!((1..=3).all(|it| !has(&mut table, it, now)), "{later:?}");
            insert(&mut table, &later, 3, now);
            assert!(has(&mut table, 3, now));
        }
    }
}
