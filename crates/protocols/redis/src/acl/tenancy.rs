//! The two rules, not in Redis, that make a user a tenant.
//!
//! ```text
//! prefix=acme:    prepends this to all the user's keys and channels; no others are reachable
//! quota=10gb      limits the bytes of the values under the prefix, in the units of redis.conf
//! prefix=         removes the prefix and the quota
//! quota=0         removes the quota
//! ```
//!
//! Users with the same prefix form one tenant, with the smallest of their quotas.

use infinicache_cache::{PerTenant, Prefix};
use infinicache_daemon::ByteSize;

use super::rule_error::RuleError;

/// The maximum number of tenants. Each adds lines to `INFO` and series to the metrics.
const MAX_TENANTS: usize = 1_000;

/// A user's tenant prefix and quota. The prefix is empty if the user is not a tenant.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Tenancy {
    pub(crate) prefix: Prefix,
    pub(crate) quota: Option<u64>,
}

impl Tenancy {
    /// Applies a `prefix=` or `quota=` rule. Returns `None` for any other rule.
    pub(super) fn apply(&mut self, rule: &[u8]) -> Option<Result<(), RuleError>> {
        let at = rule.iter().position(|&byte| byte == b'=')?;
        let (name, value) = (rule[..at].to_ascii_lowercase(), &rule[at + 1..]);
        Some(match &name[..] {
            b"prefix" if value.is_empty() => {
                *self = Self::default();
                Ok(())
            }
            b"prefix" => Prefix::new(value)
                .map(|prefix| self.prefix = prefix)
                .ok_or(RuleError::InvalidPrefix),
            b"quota" => parse_quota(value)
                .map(|bytes| self.quota = Some(bytes).filter(|&bytes| bytes > 0))
                .ok_or(RuleError::InvalidQuota),
            _ => return None,
        })
    }

    /// Returns the rules that recreate this tenancy.
    pub(super) fn describe(&self) -> impl Iterator<Item = Vec<u8>> {
        let prefix = Some(&self.prefix).filter(|prefix| !prefix.is_empty());
        let prefix = prefix.map(|prefix| format!("prefix={}", prefix.as_str()));
        let quota = self.quota.map(|bytes| format!("quota={bytes}"));
        prefix.into_iter().chain(quota).map(String::into_bytes)
    }
}

/// Groups users into tenants, and returns each tenant's quota.
///
/// # Errors
///
/// If one prefix starts with another, or there are too many tenants.
pub(super) fn tenants<'a>(
    users: impl Iterator<Item = &'a Tenancy>,
) -> Result<PerTenant<Option<u64>>, RuleError> {
    let mut all: Vec<&Tenancy> = users.filter(|it| !it.prefix.is_empty()).collect();
    // Sort the smallest quota first and "no quota" last, so that deduplication keeps the smallest.
    all.sort_unstable_by_key(|it| (&it.prefix, it.quota.is_none(), it.quota));
    all.dedup_by_key(|it| &it.prefix);
    // In sorted order, a prefix is directly followed by those that start with it.
    if all
        .windows(2)
        .any(|two| two[0].prefix.overlaps(&two[1].prefix))
    {
        return Err(RuleError::Overlaps);
    }
    if all.len() > MAX_TENANTS {
        return Err(RuleError::TooManyTenants);
    }
    Ok(all
        .into_iter()
        .map(|it| (it.prefix.clone(), it.quota))
        .collect())
}

/// Parses a size as `redis.conf` does: `10gb` and `10GB` are 10 GiB, and `10g` is 10^10 bytes.
fn parse_quota(text: &[u8]) -> Option<u64> {
    let size = ByteSize::parse_as_redis(str::from_utf8(text).ok()?).ok()?;
    // A fraction of a byte must not be rounded to 0, which removes the quota.
    let is_zero = !text.iter().any(|byte| (b'1'..=b'9').contains(byte));
    (size.0 > 0 || is_zero).then_some(size.0)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn tenancy(rules: &str) -> Tenancy {
        let mut tenancy = Tenancy::default();
        for rule in rules.split_whitespace() {
            tenancy.apply(rule.as_bytes()).unwrap().unwrap();
        }
        tenancy
    }

    #[test]
    fn quota_uses_redis_units() {
        for (text, expected) in [
            ("10gb", Some(10 << 30)),
            ("10GB", Some(10 << 30)),
            ("10g", Some(10_000_000_000)),
            ("1MiB", Some(1 << 20)),
            ("0", Some(0)),
            ("", None),
            ("gb", None),
            ("-1", None),
            ("1.5gb", Some(3 << 29)),
            ("1Gi", Some(1 << 30)),
            ("1e9", Some(1_000_000_000)),
            ("0.0001k", None),
            ("99999999tb", None),
        ] {
            assert_eq!(parse_quota(text.as_bytes()), expected, "{text:?}");
        }
    }

    #[test]
    fn shared_prefix_gets_the_smallest_quota() {
        let users = [
            "prefix=a:",
            "prefix=a: quota=7",
            "prefix=a: quota=9",
            "quota=1",
            "prefix=b:",
        ];
        let users = users.map(tenancy);
        let tenants = tenants(users.iter()).unwrap();
        let quotas: Vec<_> = tenants
            .iter()
            .map(|(it, quota)| (it.as_str(), *quota))
            .collect();
        assert_eq!(quotas, [("a:", Some(7)), ("b:", None)]);
    }

    #[test]
    fn rejects_overlapping_and_too_many_prefixes() {
        for (one, other, expected) in [
            ("prefix=acme", "prefix=acme2:", Err(RuleError::Overlaps)),
            ("prefix=acme:x:", "prefix=acme:", Err(RuleError::Overlaps)),
            ("prefix=acme:", "prefix=acme2:", Ok(())),
        ] {
            let users = [one, other].map(tenancy);
            assert_eq!(tenants(users.iter()).map(drop), expected, "{one} {other}");
        }
        let many = (0..=MAX_TENANTS).map(|number| tenancy(&format!("prefix={number}:")));
        let many: Vec<_> = many.collect();
        assert_eq!(tenants(many.iter()), Err(RuleError::TooManyTenants));
        assert!(tenants(many[1..].iter()).is_ok());
    }
}
