//! Quotas: how many bytes of values each tenant, or the keys of a policy, may have, in all databases, and how many there may
//! be at all.
//!
//! What is being written counts from the moment it is there, so that a tenant makes room for it
//! before others have to. What is stored, the [`catalog`](super::catalog) knows.

use std::{
    fmt,
    sync::{
        Arc,
        atomic::{
            AtomicBool, AtomicU64,
            Ordering::{AcqRel, Acquire, Release},
        },
    },
};

use parking_lot::{RwLock, RwLockReadGuard, RwLockWriteGuard};

use crate::keys::{
    database::Database,
    tenant::{PerTenant, Prefix},
};

/// A limit of all values below which none fits: what one takes besides its bytes is about as much.
const LEAST_LIMIT: u64 = 1 << 10;

/// All quotas. While there are none, they cost a look at one flag.
#[derive(Debug, Default)]
pub(crate) struct Quotas {
    are_some: AtomicBool,
    limits: RwLock<QuotaLimits>,
}

#[derive(Debug, Default)]
struct QuotaLimits {
    of_all: Option<Arc<Quota>>,
    of_tenants: PerTenant<Arc<Quota>>,
    of_policies: PerTenant<Arc<Quota>>,
}

/// Whose a quota of a prefix is.
#[derive(Clone, Copy, Debug)]
pub(super) enum QuotaOwner {
    Tenant,
    Policy,
}

/// What a tenant may have, or all together.
#[derive(Debug)]
pub(crate) struct Quota {
    /// Whose it is; empty for that of all.
    pub(crate) prefix: Prefix,
    /// Bytes of values; none if there is no bound.
    pub(crate) most: Option<u64>,
    /// Bytes of values that are being written.
    incoming: Arc<AtomicU64>,
}

/// Bytes of a value that is being written, which count for a quota until this is dropped.
#[derive(Debug)]
pub(crate) struct Incoming {
    bytes: u64,
    all: Arc<AtomicU64>,
}

impl Quotas {
    /// There are these quotas of one kind from now on. `count` hears of the prefixes of both kinds.
    pub(super) fn set(
        &self,
        of: QuotaOwner,
        quotas: PerTenant<Option<u64>>,
        count: impl FnOnce(PerTenant<()>),
    ) {
        let mut limits = self.write();
        let table = match of {
            QuotaOwner::Tenant => &mut limits.of_tenants,
            QuotaOwner::Policy => &mut limits.of_policies,
        };
        *table = quotas
            .iter()
            .map(|(prefix, most)| {
                (
                    prefix.clone(),
                    Quota::after(table.get(prefix), prefix, *most),
                )
            })
            .collect();
        let all = limits.of_tenants.iter().chain(limits.of_policies.iter());
        count(all.map(|(prefix, _)| (prefix.clone(), ())).collect());
        self.are_some.store(limits.are_some(), Release);
    }

    /// All values together may have so many bytes from now on; `None` for what the nodes hold.
    pub(crate) fn limit_all(&self, most: Option<u64>) {
        let mut limits = self.write();
        let before = limits.of_all.take();
        limits.of_all = most.map(|_| Quota::after(before.as_ref(), &Prefix::default(), most));
        self.are_some.store(limits.are_some(), Release);
    }

    /// Bytes that all values together may have, if that is bounded.
    pub(crate) fn limit(&self) -> Option<u64> {
        if !self.are_some.load(Acquire) {
            return None;
        }
        self.read().of_all.as_ref()?.most
    }

    /// Whether no value fits, however many go.
    pub(crate) fn refuse_all(&self) -> bool {
        self.limit().is_some_and(|limit| limit < LEAST_LIMIT)
    }

    /// Those that count for a key, as it is stored: of policies, of its tenant, and of all. The narrowest makes
    /// room first.
    pub(crate) fn of(&self, stored: &[u8]) -> impl Iterator<Item = Arc<Quota>> + use<> {
        let mut quotas = Vec::new();
        if self.are_some.load(Acquire) {
            let (limits, key) = (self.read(), Database::key(stored));
            let of_prefixes = limits
                .of_policies
                .all_of(key)
                .chain(limits.of_tenants.whose(key));
            quotas.extend(
                of_prefixes
                    .map(|(_, quota)| quota)
                    .chain(&limits.of_all)
                    .cloned(),
            );
        }
        quotas.into_iter()
    }

    /// Returns all quotas that have a bound, the narrowest kind first.
    pub(crate) fn bounded(&self) -> Vec<Arc<Quota>> {
        let limits = self.read();
        let of_prefixes = limits.of_policies.iter().chain(limits.of_tenants.iter());
        let all = of_prefixes.map(|(_, quota)| quota).chain(&limits.of_all);
        all.filter(|it| it.most.is_some()).cloned().collect()
    }

    /// Each tenant, and the bytes that it may have.
    pub(super) fn all(&self) -> Vec<(Prefix, Option<u64>)> {
        let limits = self.read();
        let quotas = limits.of_tenants.iter();
        quotas
            .map(|(prefix, quota)| (prefix.clone(), quota.most))
            .collect()
    }

    fn read(&self) -> RwLockReadGuard<'_, QuotaLimits> {
        self.limits.read()
    }

    fn write(&self) -> RwLockWriteGuard<'_, QuotaLimits> {
        self.limits.write()
    }
}

impl QuotaLimits {
    fn are_some(&self) -> bool {
        self.of_all.is_some() || !self.of_tenants.is_empty() || !self.of_policies.is_empty()
    }
}

impl Quota {
    /// One that takes the place of another: what is being written counts on.
    fn after(before: Option<&Arc<Self>>, prefix: &Prefix, most: Option<u64>) -> Arc<Self> {
        let incoming = before.map(|quota| quota.incoming.clone());
        Arc::new(Self {
            prefix: prefix.clone(),
            most,
            incoming: incoming.unwrap_or_default(),
        })
    }

    /// Bytes that are being written.
    pub(crate) fn incoming(&self) -> u64 {
        self.incoming.load(Acquire)
    }

    /// A value that is being written, of which so many bytes have come.
    pub(crate) fn begin(&self, bytes: u64) -> Incoming {
        let all = self.incoming.clone();
        let mut incoming = Incoming { bytes: 0, all };
        incoming.grow_to(bytes);
        incoming
    }
}

impl fmt::Display for Quota {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let most = self.most.unwrap_or(u64::MAX);
        if self.prefix.is_empty() {
            return write!(f, "all values may have, {most}");
        }
        let tenant = self.prefix.as_str();
        write!(f, "the quota of {tenant}, {most}")
    }
}

impl Incoming {
    pub(crate) fn counts_for(&self, quota: &Quota) -> bool {
        Arc::ptr_eq(&self.all, &quota.incoming)
    }

    /// So many of its bytes have come.
    pub(crate) fn grow_to(&mut self, bytes: u64) {
        let more = bytes.saturating_sub(self.bytes);
        self.all.fetch_add(more, AcqRel);
        self.bytes += more;
    }
}

impl Drop for Incoming {
    fn drop(&mut self) {
        self.all.fetch_sub(self.bytes, AcqRel);
    }
}
