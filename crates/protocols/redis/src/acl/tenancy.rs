//! What makes a user a tenant: two rules that Redis has not.
//!
//! ```text
//! prefix=acme:    all that it names is behind this, and there are no other names for it
//! quota=10gb      the values below the prefix may take so many bytes, in units of redis.conf
//! prefix=         it is no tenant, and has no quota
//! quota=0         it has no quota
//! ```
//!
//! Several users with one prefix are one tenant, with the smallest of their quotas.

use infinicache_cache::{PerTenant, Prefix};
use infinicache_daemon::ByteSize;

use super::rule_error::RuleError;

/// How many tenants there may be: each has its lines in `INFO` and the metrics.
const MOST: usize = 1_000;

/// Whose tenant a user is, and what that may have.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Tenancy {
    pub(crate) prefix: Prefix,
    pub(crate) quota: Option<u64>,
}

impl Tenancy {
    /// Changes it by a rule, if it is one of these.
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
                .ok_or(RuleError::NotAPrefix),
            b"quota" => bytes(value)
                .map(|bytes| self.quota = Some(bytes).filter(|&bytes| bytes > 0))
                .ok_or(RuleError::NotAQuota),
            _ => return None,
        })
    }

    /// The rules that make it.
    pub(super) fn describe(&self) -> impl Iterator<Item = Vec<u8>> {
        let prefix = Some(&self.prefix).filter(|prefix| !prefix.is_empty());
        let prefix = prefix.map(|prefix| format!("prefix={}", prefix.as_str()));
        let quota = self.quota.map(|bytes| format!("quota={bytes}"));
        prefix.into_iter().chain(quota).map(String::into_bytes)
    }
}

/// The tenants that users are divided into, and what each may have.
///
/// # Errors
///
/// If one could name what another has, or there are too many.
pub(super) fn tenants<'a>(
    users: impl Iterator<Item = &'a Tenancy>,
) -> Result<PerTenant<Option<u64>>, RuleError> {
    let mut all: Vec<&Tenancy> = users.filter(|it| !it.prefix.is_empty()).collect();
    // The smallest quota first, and none last.
    all.sort_unstable_by_key(|it| (&it.prefix, it.quota.is_none(), it.quota));
    all.dedup_by_key(|it| &it.prefix);
    // What begins with a prefix comes right behind it.
    if all
        .windows(2)
        .any(|two| two[0].prefix.overlaps(&two[1].prefix))
    {
        return Err(RuleError::Overlaps);
    }
    if all.len() > MOST {
        return Err(RuleError::TooManyTenants);
    }
    Ok(all
        .into_iter()
        .map(|it| (it.prefix.clone(), it.quota))
        .collect())
}

/// A number of bytes as `redis.conf` has it: `10gb` and `10GB` are as many, and `10g` are fewer.
fn bytes(text: &[u8]) -> Option<u64> {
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
    fn a_quota_is_in_the_units_of_redis() {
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
            assert_eq!(bytes(text.as_bytes()), expected, "{text:?}");
        }
    }

    #[test]
    fn users_with_one_prefix_are_one_tenant_with_the_smallest_quota() {
        let users = [
            "prefix=a:",
            "prefix=a: quota=7",
            "prefix=a: quota=9",
            "quota=1",
            "prefix=b:",
        ];
        let users = users.map(tenancy);
        let tenants = tenants(users.iter()).unwrap();
        let told: Vec<_> = tenants
            .iter()
            .map(|(it, quota)| (it.as_str(), *quota))
            .collect();
        assert_eq!(told, [("a:", Some(7)), ("b:", None)]);
    }

    #[test]
    fn no_tenant_can_name_what_another_has() {
        for (one, other, expected) in [
            ("prefix=acme", "prefix=acme2:", Err(RuleError::Overlaps)),
            ("prefix=acme:x:", "prefix=acme:", Err(RuleError::Overlaps)),
            ("prefix=acme:", "prefix=acme2:", Ok(())),
        ] {
            let users = [one, other].map(tenancy);
            assert_eq!(tenants(users.iter()).map(drop), expected, "{one} {other}");
        }
        let many = (0..=MOST).map(|number| tenancy(&format!("prefix={number}:")));
        let many: Vec<_> = many.collect();
        assert_eq!(tenants(many.iter()), Err(RuleError::TooManyTenants));
        assert!(tenants(many[1..].iter()).is_ok());
    }
}
