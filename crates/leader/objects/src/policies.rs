//! Looks up the policy for a stored key.

use std::{
    num::NonZero,
    time::{Duration, SystemTime},
};

use infinicache_erasure::{Code, UNIT_MAX, UNIT_MIN};
use infinicache_keys::database::Database;
use infinicache_policy::KeyPolicy;
use infinicache_wire::{NodeClass, pages::PAGE_BYTES};
use parking_lot::RwLock;

/// The settings by key prefix. The default has no policies.
#[derive(Debug, Default)]
pub struct KeyPolicies {
    defaults: PolicyDefaults,
    /// In matching order.
    table: RwLock<Vec<KeyPolicy>>,
}

/// The settings that apply where no policy has them.
#[derive(Debug, Default)]
pub struct PolicyDefaults {
    /// False if there will never be a policy. Lookups then take no lock.
    pub has_policies: bool,
    /// The bytes of a value for each data chunk.
    pub unit_min: Option<NonZero<u64>>,
    /// The age at which a value is backed up.
    pub backup_after: Duration,
    /// The size of new pages.
    pub page_bytes: Option<u64>,
}

impl KeyPolicies {
    /// Creates an empty table.
    pub fn new(defaults: PolicyDefaults) -> Self {
        Self {
            defaults,
            table: RwLock::default(),
        }
    }

    /// Replaces all policies. They must be in matching order.
    pub fn replace(&self, policies: Vec<KeyPolicy>) {
        *self.table.write() = policies;
    }

    /// Returns the policies in matching order.
    pub fn all(&self) -> Vec<KeyPolicy> {
        self.table.read().clone()
    }

    /// Returns the sum of the quotas with `evict=never`, except those within another.
    pub fn reserved_bytes(&self) -> u64 {
        let mut never = self.all();
        never.retain(|it| it.never_evicts);
        let is_outermost = |inner: &&KeyPolicy| {
            let contains =
                |it: &KeyPolicy| it.prefix != inner.prefix && inner.prefix.starts_with(&it.prefix);
            !never.iter().any(contains)
        };
        let quotas = never.iter().filter(is_outermost).filter_map(|it| it.quota);
        quotas.fold(0, |sum, it| sum.saturating_add(it.0))
    }

    /// Returns a setting of a stored key, from the policy with the longest prefix that has it.
    pub fn of<T>(&self, key: &[u8], setting: impl Fn(&KeyPolicy) -> Option<T>) -> Option<T> {
        if !self.defaults.has_policies {
            return None;
        }
        let table = self.table.read();
        let database = Database::of(key).number();
        let covers = |policy: &&KeyPolicy| policy.covers(database, Database::key(key));
        table.iter().filter(covers).find_map(setting)
    }

    /// Like [`Self::of`], but only from the policy with the longest prefix. This is for an origin and a time to
    /// live, which a longer prefix switches off by omitting them.
    pub fn of_longest<T>(
        &self,
        key: &[u8],
        setting: impl Fn(&KeyPolicy) -> Option<T>,
    ) -> Option<T> {
        self.of(key, |policy| Some(setting(policy)))?
    }

    /// Returns whether a stored key has the prefix of a policy whose `until` time has passed.
    pub(crate) fn has_ended(&self, key: &[u8], now: impl Fn() -> SystemTime) -> bool {
        let ends_it = |it: &KeyPolicy| {
            it.until.is_some()
                && Database::key(key).starts_with(it.prefix.as_bytes())
                && it.has_ended(now())
        };
        self.defaults.has_policies && self.table.read().iter().any(ends_it)
    }

    /// Returns whether the policy for a stored key overrides the node class, code or unit size.
    pub fn overrides_placement(&self, key: &[u8]) -> bool {
        self.of(key, |it| it.class) > Some(NodeClass::Memory) || self.overrides_code(key)
    }

    /// Returns whether the policy for a stored key overrides the code or the unit size.
    pub fn overrides_code(&self, key: &[u8]) -> bool {
        let overrides = |it: &KeyPolicy| (it.code.is_some() || it.unit_min.is_some()).then_some(());
        self.of(key, overrides).is_some()
    }

    /// Returns the code for a value of a stored key, assuming enough nodes for the `pool` code.
    pub fn code(&self, key: &[u8], size: Option<u64>, pool: Code) -> Code {
        let code = self.of(key, |it| it.code);
        let unit_min = self.of(key, |it| it.unit_min);
        let widest = code.and_then(|it| it.within(pool)).unwrap_or(pool);
        widest.for_size(size, unit_min.unwrap_or(self.unit_min()))
    }

    /// Returns the bytes of a value for each data chunk, where no policy sets that.
    pub(crate) fn unit_min(&self) -> NonZero<u64> {
        self.defaults.unit_min.unwrap_or(UNIT_MIN)
    }

    /// Returns the age at which a value of a stored key is backed up.
    pub(crate) fn backup_after(&self, key: &[u8]) -> Duration {
        self.of(key, |it| it.backup_after)
            .unwrap_or(self.defaults.backup_after)
    }

    /// Returns the code for the only page of an object that is not pinned, if it is not its `usual` one: as many
    /// whole copies as fit in the same memory.
    pub fn code_of_whole(&self, key: &[u8], size: u64, usual: Code) -> Option<Code> {
        let has_choice = || self.of(key, |policy| policy.code).is_none();
        (size <= UNIT_MAX as u64 && has_choice())
            .then(|| Code::new(1, usual.parity() / usual.data()).ok())?
    }

    /// Returns the size of new pages.
    pub fn page_bytes(&self) -> u64 {
        self.defaults.page_bytes.unwrap_or(PAGE_BYTES)
    }

    /// Returns whether a stored key has an origin. Keys of hidden databases have none.
    pub fn has_origin(&self, key: &[u8]) -> bool {
        !Database::of(key).is_hidden()
            && self
                .of(key, |policy| Some(policy.origin.is_some()))
                .unwrap_or(false)
    }

    /// Returns when a value of a stored key expires if it gets its policy's time to live at `now_ms`.
    pub fn default_expiry(&self, key: &[u8], now_ms: impl FnOnce() -> u64) -> Option<u64> {
        let ttl = self.of_longest(key, |policy| policy.ttl)?;
        Some(now_ms().saturating_add(ttl.as_millis() as u64))
    }
}
