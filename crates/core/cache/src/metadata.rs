//! Metadata: which objects there are, and what keeps changes of them in order.
//!
//! - [`catalog`]: the objects, by key and by last use;
//! - [`key_locks`]: one change of a key at a time;
//! - [`key_changes`]: who wants to hear of them;
//! - [`parts`]: values that are being written in pieces; [`heads`]: when they were last used;
//! - [`tombstones`]: deleted values that a later run could still find;
//! - [`read_leases`]: remote reads that keep an object from being freed;
//! - [`quotas`]: how much each tenant may have;
//! - [`removals`]: the latest values that are gone.

pub(crate) mod catalog;
pub(crate) mod heads;
pub mod key_changes;
pub(crate) mod key_locks;
pub(crate) mod parts;
pub(crate) mod quotas;
pub(crate) mod read_leases;
pub(crate) mod removals;
pub(crate) mod tombstones;

use std::{
    sync::Arc,
    time::{Duration, SystemTime, UNIX_EPOCH},
};

use bytes::Bytes;
use infinicache_engine::Error;
use infinicache_host::random;
use infinicache_pool::PoolClock;
use infinicache_tiers::Log;

use self::{
    catalog::{Catalog, Object, ObjectRef, Tally},
    heads::Heads,
    key_locks::{HeldKeys, KeyLocks},
    parts::Chains,
    quotas::{QuotaOwner, Quotas},
    read_leases::ReadLeases,
    tombstones::Tombstones,
};
use crate::{
    keys::{
        database::Database,
        internal_key::InternalKey,
        namespace::KeySpace,
        tenant::{PerTenant, Prefix},
    },
    policies::Policies,
};

/// Slots that are looked at in one go: nothing else can change meanwhile.
const SCANNED_AT_ONCE: usize = 1_000;

/// What a run of the proxy knows of the objects.
pub(crate) struct Metadata {
    clock: PoolClock,
    pub(crate) catalog: Catalog,
    pub(crate) key_locks: KeyLocks,
    pub(crate) chains: Chains,
    pub(crate) heads: Heads,
    pub(crate) tombstones: Arc<Tombstones>,
    pub(crate) read_leases: ReadLeases,
    pub(crate) quotas: Quotas,
    pub(crate) policies: Arc<Policies>,
    /// That of the backing store.
    pub(crate) log: Option<Arc<Log>>,
}

/// How much a tenant has, and may have.
#[derive(Clone, Debug)]
pub struct TenantUsage {
    pub prefix: Prefix,
    pub tally: Tally,
    /// Bytes of values that it may have, if there is a bound.
    pub quota: Option<u64>,
}

impl Metadata {
    /// No objects; they expire by `clock`.
    pub(crate) fn new(
        clock: PoolClock,
        tombstones: Arc<Tombstones>,
        policies: Arc<Policies>,
        log: Option<Arc<Log>>,
    ) -> Self {
        Self {
            clock,
            catalog: Catalog::default(),
            key_locks: KeyLocks::default(),
            chains: Chains::default(),
            heads: Heads::default(),
            tombstones,
            read_leases: ReadLeases::default(),
            quotas: Quotas::default(),
            policies,
            log,
        }
    }

    /// Milliseconds since 1970, by the pool's clock.
    pub(crate) fn now_ms(&self) -> u64 {
        self.clock.unix_ms()
    }

    /// The same as policies tell it.
    pub(crate) fn now(&self) -> SystemTime {
        UNIX_EPOCH + Duration::from_millis(self.now_ms())
    }

    /// When a value of `key` expires that is stored now without a time to live.
    pub(crate) fn default_expiry(&self, key: &[u8]) -> Option<u64> {
        let ttl = self.policies.of(key, |policy| policy.ttl);
        let ttl = ttl.filter(|_| !Database::is_internal(key))?;
        Some(self.now_ms().saturating_add(ttl.as_millis() as u64))
    }

    /// For how long an object has been old enough for a backup, if it has none yet.
    pub(crate) fn backup_lag(&self, object: &Object) -> Option<Duration> {
        self.log
            .as_ref()
            .filter(|_| !object.residence.is_backed_up() && self.catalog.is_visible(object))?;
        let after = self.policies.backup_after(object.key());
        self.age(object).checked_sub(after)
    }

    /// Returns the time since an object's value was committed.
    pub(crate) fn age(&self, object: &Object) -> Duration {
        let committed_ms = object.version().counter / 1000;
        Duration::from_millis(self.now_ms().saturating_sub(committed_ms))
    }

    /// Returns whether an object has neither expired nor been flushed.
    pub(crate) fn is_live(&self, object: &Object) -> bool {
        !object.expiration().is_over(self.now_ms()) && !self.catalog.is_flushed(object)
    }

    /// There are these tenants from now on, with these quotas.
    pub(crate) fn set_tenants(&self, tenants: PerTenant<Option<u64>>) {
        self.quotas.set(QuotaOwner::Tenant, tenants, |all| {
            self.catalog.set_tenants(&all);
        });
    }

    /// The same of the prefixes that policies count.
    pub(crate) fn set_policy_quotas(&self, quotas: PerTenant<Option<u64>>) {
        self.quotas.set(QuotaOwner::Policy, quotas, |all| {
            self.catalog.set_tenants(&all);
        });
    }

    /// How much each tenant has, and may have.
    pub(crate) fn tenants(&self) -> Vec<TenantUsage> {
        let usage = |(prefix, quota): (Prefix, Option<u64>)| TenantUsage {
            tally: self.catalog.tally(&prefix),
            prefix,
            quota,
        };
        self.quotas.all().into_iter().map(usage).collect()
    }

    /// Returns the head that needs `object`, if that is a part of a current value.
    pub(crate) fn head_of(&self, object: &Object) -> Option<Arc<Object>> {
        let InternalKey::Part(key, part) = InternalKey::decode(object.key())? else {
            return None;
        };
        let head = self.catalog.peek(&key)?;
        head.parts()?.has(part).then_some(head)
    }

    /// Whether the value of a key may cover earlier ones, which would be found in its place.
    pub(crate) fn may_cover(&self, key: &[u8]) -> bool {
        self.key_locks.is_locked(key) || self.tombstones.has(key)
    }

    /// The value of a key: it can be read for as long as the answer is held.
    pub(crate) fn find(&self, key: &[u8]) -> Option<ObjectRef> {
        self.catalog.get(key, || self.now_ms()).map(ObjectRef)
    }

    /// The same of one that is not read: it does not count as used.
    pub(crate) fn peek(&self, key: &[u8]) -> Option<ObjectRef> {
        let found = self.catalog.peek(key);
        found.filter(|object| self.is_live(object)).map(ObjectRef)
    }

    /// Waits while `key` is changed together with others, unless the caller does that, who holds
    /// `held`: such changes are seen together.
    pub(crate) async fn settled(&self, key: &[u8], held: &HeldKeys) {
        let locks = &self.key_locks;
        if locks.quiet().is_none() && !held.contains(key) && locks.is_locked(key) {
            drop(locks.lock(key).await);
        }
    }

    /// Waits until the backing store says nothing of `key` that is not so any more. Before that a later
    /// run could go back to it.
    ///
    /// # Errors
    ///
    /// [`Error::TimedOut`] if the store does not answer.
    pub(crate) async fn until_logged(&self, key: &[u8]) -> Result<(), Error> {
        match &self.log {
            Some(log) if !log.is_settled(key) => Box::pin(log.until_settled(key)).await,
            _ => Ok(()),
        }
    }

    /// The same before a change, which is refused if it would be in doubt: the value stays readable then.
    pub(crate) async fn admit_change(&self, key: &[u8]) -> Result<(), Error> {
        let Some(log) = &self.log else { return Ok(()) };
        let is_logged = self
            .catalog
            .peek(key)
            .is_some_and(|it| it.residence.backup().is_some());
        if is_logged && log.is_stalled() || self.until_logged(key).await.is_err() {
            return Err(Error::Unreachable(
                "the backing store does not answer: the key is unchanged".into(),
            ));
        }
        Ok(())
    }

    /// The values of keys as they are at one moment.
    pub(crate) async fn find_all(&self, keys: &[Bytes], held: &HeldKeys) -> Vec<Option<ObjectRef>> {
        let find = || keys.iter().map(|key| self.find(key)).collect();
        let quiet = self.key_locks.quiet();
        let found = find();
        if quiet.is_some() && self.key_locks.quiet() == quiet {
            return found;
        }
        let _held = self.key_locks.hold(keys, held).await;
        find()
    }

    /// Some keys that have values, as clients name them, beginning at `cursor`, and where to go on; that is
    /// 0 at the end.
    ///
    /// Who goes on to the end has met each key at least once that has had a value all the time.
    pub(crate) fn scan(&self, among: &KeySpace, cursor: u64, count: usize) -> (Vec<Bytes>, u64) {
        let now_ms = self.now_ms();
        let mut keys = Vec::new();
        let mut from = usize::try_from(cursor).unwrap_or(usize::MAX);
        // Where hardly any slot is taken, few keys are better than a long wait.
        let mut left = count.saturating_mul(10);
        while keys.len() < count && left > 0 {
            let some = (count - keys.len()).min(left).min(SCANNED_AT_ONCE);
            let (objects, next) = self.catalog.walk(&among.prefix, from, some);
            let live = objects
                .iter()
                .filter(|it| !it.expiration().is_over(now_ms) && !self.catalog.is_flushed(it))
                .filter_map(|object| among.key(object.key()));
            keys.extend(live.map(Bytes::copy_from_slice));
            let Some(next) = next else {
                return (keys, 0);
            };
            (from, left) = (next, left - some);
        }
        (keys, from as u64)
    }

    /// Any key that has a value, though not each is as likely as the others.
    pub(crate) fn random_key(&self, among: &KeySpace) -> Option<Bytes> {
        if self.catalog.live(among, self.now_ms()) == 0 {
            return None;
        }
        let slots = self.catalog.slots() as u64;
        let from = random::u64().unwrap_or(0).checked_rem(slots)?;
        self.next_key(among, from)
            .or_else(|| self.next_key(among, 0))
    }

    fn next_key(&self, among: &KeySpace, mut cursor: u64) -> Option<Bytes> {
        loop {
            let (keys, next) = self.scan(among, cursor, SCANNED_AT_ONCE);
            if let Some(key) = keys.into_iter().next() {
                return Some(key);
            }
            if next == 0 {
                return None;
            }
            cursor = next;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::{catalog::fixture::object, *};

    #[test]
    fn what_is_looked_at_does_not_count_as_used() {
        let metadata = Metadata::new(PoolClock::default(), Arc::default(), Arc::default(), None);
        let value = object("key", 10, (1, 2), None);
        metadata.catalog.insert(value.clone());
        let expired = object("expired", 10, (1, 2), Some(1));
        metadata.catalog.insert(expired);
        assert!(metadata.peek(b"key").is_some() && metadata.peek(b"expired").is_none());
        assert!(!value.reference_bit().is_set());
        metadata.find(b"key").unwrap();
        assert!(value.reference_bit().is_set());
    }

    #[test]
    fn logs_name_an_object_by_the_hash_of_its_key() {
        let named = format!("{:?}", object("secret", 10, (1, 2), None));
        assert!(named.contains("key_hash: 2bb80d537b1da3e3"), "{named}");
        assert!(!named.contains("secret"), "{named}");
    }
}
