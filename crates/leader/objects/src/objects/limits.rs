//! Quotas, and the usage that counts toward them.

use std::sync::Arc;

use infinicache_engine::Error;
use infinicache_keys::tenant::{PerTenant, Prefix};

use super::reservation::Reservations;
use crate::metadata::{Metadata, catalog::tally::Tally, quotas::QuotaOwner};

/// A tenant's usage and quota.
#[derive(Clone, Debug)]
pub struct TenantUsage {
    /// The tenant's key prefix.
    pub prefix: Prefix,
    /// The tenant's keys and bytes.
    pub tally: Tally,
    /// The limit on the tenant's value bytes, if any.
    pub quota: Option<u64>,
}

/// The quotas of tenants, of policies and of the whole cache. Clones share the same state.
#[derive(Clone)]
pub struct Limits {
    pub(super) metadata: Arc<Metadata>,
    pub(super) reservations: Arc<Reservations>,
}

impl Limits {
    /// Replaces the set of tenants and their quotas.
    pub fn set_tenants(&self, tenants: PerTenant<Option<u64>>) {
        self.metadata
            .quotas
            .set(QuotaOwner::Tenant, tenants, |all| {
                self.metadata.catalog.set_tenants(&all);
            });
    }

    /// Replaces the set of policy prefixes whose usage is tracked, and their quotas.
    pub fn set_policy_quotas(&self, quotas: PerTenant<Option<u64>>) {
        self.metadata.quotas.set(QuotaOwner::Policy, quotas, |all| {
            self.metadata.catalog.set_tenants(&all);
        });
    }

    /// Returns the usage and quota of each tenant.
    pub fn tenants(&self) -> Vec<TenantUsage> {
        let usage = |(prefix, quota): (Prefix, Option<u64>)| TenantUsage {
            tally: self.metadata.catalog.tally(&prefix),
            prefix,
            quota,
        };
        self.metadata.quotas.all().into_iter().map(usage).collect()
    }

    /// Sets the limit on the total size of all values. With `None`, only node capacity limits it.
    pub fn set_memory_limit(&self, limit: Option<u64>) {
        self.metadata.quotas.limit_all(limit);
    }

    /// Returns the limit on the total size of all values, if any.
    pub fn memory_limit(&self) -> Option<u64> {
        self.metadata.quotas.limit()
    }

    /// Returns whether the global limit is too small for any value.
    pub fn rejects_all_writes(&self) -> bool {
        self.metadata.quotas.refuse_all()
    }

    /// Checks that a value of `size` bytes fits within each quota of a stored key.
    pub fn check_quotas(&self, stored: &[u8], size: u64) -> Result<(), Error> {
        self.metadata.quotas.check_size(stored, size)
    }

    /// Returns the limit and the prefix of the smallest quota that applies to a stored key.
    pub fn smallest_quota(&self, key: &[u8]) -> Option<(u64, Prefix)> {
        let quotas = self.metadata.quotas.of(key);
        quotas
            .filter_map(|quota| Some((quota.max_bytes?, quota.prefix.clone())))
            .min()
    }

    /// Returns whether no quota of a stored key is exceeded.
    pub fn is_within_quotas(&self, key: &[u8]) -> bool {
        let mut quotas = self.metadata.quotas.of(key);
        quotas.all(|quota| !self.reservations.is_exceeded(&quota))
    }

    /// Evicts other values until the quotas of `key` hold, after it has got bytes that they did not
    /// count.
    pub fn enforce_quotas(&self, key: &[u8]) {
        self.reservations.enforce_quotas(key);
    }

    /// Evicts one value from each quota that is exceeded because it is new or was lowered. Returns
    /// whether anything was evicted.
    pub fn evict_over_quota(&self) -> bool {
        self.reservations.evict_over_quota()
    }
}
