//! The policies of a cache, as their file has them.

use std::{
    fs,
    num::NonZero,
    path::PathBuf,
    sync::{Arc, PoisonError, RwLock, RwLockReadGuard},
    time::{Duration, SystemTime},
};

use anyhow::{Context, ensure};
use infinicache_erasure::{Code, UNIT_MIN};
use infinicache_tiers::{
    Origin, TierMetrics,
    policy::{self, KeyPolicy},
};
use infinicache_wire::NodeClass;

use crate::{
    database::Database,
    tenant::Prefix,
    tier_options::{LastPolicies, TierOptions},
};

/// Each policy with its origin, in the order in which they are tried.
type Table = Vec<(KeyPolicy, Option<Arc<Origin>>)>;

/// Settings by key prefix; by default none.
#[derive(Debug, Default)]
pub(crate) struct Policies {
    file: Option<PathBuf>,
    has_store: bool,
    /// That of the pool.
    code: Option<Code>,
    unit_min: Option<NonZero<u64>>,
    backup_after: Duration,
    metrics: TierMetrics,
    table: RwLock<Table>,
    last: LastPolicies,
}

impl Policies {
    /// Those of the file that the options name, which has to be usable when the process starts. A
    /// replica that takes over later does with what it has read last.
    pub(crate) fn load(
        options: &TierOptions,
        code: Code,
        metrics: &TierMetrics,
    ) -> anyhow::Result<Arc<Self>> {
        let policies = Self {
            file: options.policy_file.clone(),
            has_store: options.has_store(),
            code: Some(code),
            unit_min: Some(options.unit_min),
            backup_after: options.backup_after,
            metrics: metrics.clone(),
            table: RwLock::default(),
            last: options.last_policies.clone(),
        };
        if let Err(error) = policies.refresh() {
            policies.take_over(policies.last.borrow().ok_or(error)?)?;
        }
        Ok(Arc::new(policies))
    }

    /// Reads the file again; whether it says something else. After an error all stays as it was.
    pub(crate) fn refresh(&self) -> anyhow::Result<bool> {
        let Some(file) = &self.file else {
            return Ok(false);
        };
        let read = || self.take_over(policy::parse(&fs::read_to_string(file)?)?);
        let is_other =
            read().with_context(|| format!("unusable policies in {}", file.display()))?;
        self.last.send_replace(Some(self.all()));
        Ok(is_other)
    }

    fn take_over(&self, policies: Vec<KeyPolicy>) -> anyhow::Result<bool> {
        if self.all() == policies {
            return Ok(false);
        }
        let with_origin = |policy: KeyPolicy| {
            ensure!(
                self.has_store || !policy.needs_store(),
                "{}* needs a --store",
                policy.prefix
            );
            if let (Some(chosen), Some(pool)) = (policy.code, self.code) {
                ensure!(
                    chosen.within(pool).is_some(),
                    "{}*: {chosen} has less parity or more chunks than the pool's {pool}",
                    policy.prefix
                );
            }
            ensure!(
                !policy.is_counted() || Prefix::new(policy.prefix.as_bytes()).is_some(),
                "{}*: quota, warm and until take a prefix that a tenant could have",
                policy.prefix
            );
            let origin = policy
                .origin
                .as_ref()
                .map(|it| Origin::new(it, &self.metrics));
            let origin = origin
                .transpose()
                .with_context(|| format!("{}*", policy.prefix))?;
            Ok((policy, origin))
        };
        let table = policies
            .into_iter()
            .map(with_origin)
            .collect::<anyhow::Result<_>>()?;
        *self.table.write().unwrap_or_else(PoisonError::into_inner) = table;
        Ok(true)
    }

    pub(crate) fn all(&self) -> Vec<KeyPolicy> {
        self.table()
            .iter()
            .map(|(policy, _)| policy.clone())
            .collect()
    }

    /// A setting of the policy of a stored key.
    pub(crate) fn of<T>(
        &self,
        key: &[u8],
        setting: impl FnOnce(&KeyPolicy) -> Option<T>,
    ) -> Option<T> {
        self.look_up(key, |policy, _| setting(policy))
    }

    /// Whether a stored key has the prefix of a policy that has ended.
    pub(crate) fn has_ended(&self, key: &[u8], now: impl Fn() -> SystemTime) -> bool {
        let ends_it = |it: &KeyPolicy| {
            it.until.is_some()
                && Database::key(key).starts_with(it.prefix.as_bytes())
                && it.has_ended(now())
        };
        self.file.is_some() && self.table().iter().any(|(it, _)| ends_it(it))
    }

    /// Whether the policy of a stored key says where its values go.
    pub(crate) fn places(&self, key: &[u8]) -> bool {
        self.of(key, |it| {
            Some(it.class > Some(NodeClass::Memory) || it.code.is_some() || it.unit_min.is_some())
        })
        .unwrap_or(false)
    }

    /// The code for a value of a stored key, in a pool that has nodes enough for its own.
    pub(crate) fn code(&self, key: &[u8], size: Option<u64>, pool: Code) -> Code {
        let (code, unit_min) = self
            .of(key, |it| Some((it.code, it.unit_min)))
            .unwrap_or_default();
        let widest = code.and_then(|it| it.within(pool)).unwrap_or(pool);
        widest.for_size(size, unit_min.or(self.unit_min).unwrap_or(UNIT_MIN))
    }

    /// How old a value of a stored key is when it is backed up.
    pub(crate) fn backup_after(&self, key: &[u8]) -> Duration {
        self.of(key, |it| it.backup_after)
            .unwrap_or(self.backup_after)
    }

    /// The origin of a stored key, and what the key is called there.
    pub(crate) fn origin<'a>(&self, key: &'a [u8]) -> Option<(Arc<Origin>, &'a [u8])> {
        self.look_up(key, |policy, origin| {
            Some((origin?.clone(), &Database::key(key)[policy.prefix.len()..]))
        })
    }

    fn look_up<T>(
        &self,
        key: &[u8],
        take: impl FnOnce(&KeyPolicy, Option<&Arc<Origin>>) -> Option<T>,
    ) -> Option<T> {
        self.file.as_ref()?;
        let (table, database) = (self.table(), Database::of(key).number());
        let (policy, origin) = table
            .iter()
            .find(|(it, _)| it.covers(database, Database::key(key)))?;
        take(policy, origin.as_ref())
    }

    fn table(&self) -> RwLockReadGuard<'_, Table> {
        self.table.read().unwrap_or_else(PoisonError::into_inner)
    }
}

#[cfg(test)]
mod tests {
    use clap::{Args, Command, FromArgMatches};

    use super::*;

    #[test]
    fn a_bad_file_stops_a_start_and_no_later_term() {
        let file = std::env::temp_dir().join(format!("policies-{}", std::process::id()));
        let flags = ["proxy", "--policy-file", file.to_str().unwrap()];
        let flags = TierOptions::augment_args(Command::new("proxy")).get_matches_from(flags);
        let options = TierOptions::from_arg_matches(&flags).unwrap();
        for (text, count) in [
            ("typo", None),
            ("* code=3+0", None),
            ("* code=3+1", None),
            ("* ttl=1s", Some(1)),
            ("typo", Some(1)),
        ] {
            fs::write(&file, text).unwrap();
            let loaded =
                Policies::load(&options, Code::new(2, 1).unwrap(), &TierMetrics::default());
            assert_eq!(loaded.ok().map(|it| it.all().len()), count);
        }
        fs::remove_file(file).unwrap();
    }
}
