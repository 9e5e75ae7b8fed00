//! The policies of `--bucket` and `--mirror` flags, and how they are merged with the policy file.
//!
//! A flag's settings override those of the file's line for the same prefix. The other settings of
//! that line still apply. Without such a line, the flag's own hides nothing that a shorter prefix says.

use std::{cmp::Reverse, time::Duration};

use anyhow::{Context, Result};
use infinicache_policy::KeyPolicy;

/// The `ttl` of a bucket with an origin, unless the flag or the file sets one.
const DEFAULT_ORIGIN_TTL: Duration = Duration::from_secs(60);

/// The policy line of one flag.
pub(super) struct ExtraPolicy {
    prefix: String,
    settings: String,
}

/// A setting that a bucket inherits from a shorter prefix, and that can cost it its values.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum InheritedRisk {
    Ttl(Duration),
    NoBackup,
}

impl ExtraPolicy {
    /// Splits each line into its prefix and its settings, which are checked when they are merged.
    pub(super) fn parse_all(lines: &[String]) -> Result<Vec<Self>> {
        let parse = |line: &String| {
            let (keys, settings) = line.split_once(' ').unwrap_or((line, ""));
            let prefix = keys.strip_suffix('*');
            Ok(Self {
                prefix: prefix.context("--bucket: invalid name")?.to_owned(),
                settings: settings.to_owned(),
            })
        };
        lines.iter().map(parse).collect()
    }

    /// Returns whether a line of the file is for this bucket, which is in database 0.
    pub(super) fn applies_to(&self, policy: &KeyPolicy) -> bool {
        policy.prefix == self.prefix && policy.database.is_none_or(|it| it == 0)
    }

    /// Returns the time to live and the origin that the keys would have without this policy, unless it excludes them.
    /// Lookups find the other settings of shorter prefixes by themselves.
    fn inherited(&self, from_file: &[KeyPolicy]) -> Option<KeyPolicy> {
        let mut words = self.settings.split_whitespace();
        let is_excluded =
            words.any(|it| it.starts_with("origin=") || it.eq_ignore_ascii_case("evict=never"));
        let covers = |policy: &&KeyPolicy| policy.covers(0, self.prefix.as_bytes());
        let outer = from_file.iter().find(covers).filter(|_| !is_excluded)?;
        let key = format!("{}{{key}}", &self.prefix[outer.prefix.len()..]);
        Some(KeyPolicy {
            ttl: outer.ttl,
            origin: outer.origin.as_ref().map(|url| url.replace("{key}", &key)),
            origin_settings: outer.origin_settings.clone(),
            stale_if_error: outer.stale_if_error,
            revalidate_after: outer.revalidate_after,
            ..KeyPolicy::default()
        })
    }

    /// Returns the settings that can cost this bucket its values, and that it gets only from a shorter
    /// prefix of the file. Up to release 0.4.0, the flag's own line hid them.
    pub(super) fn inherited_risks(&self, from_file: &[KeyPolicy]) -> Vec<InheritedRisk> {
        let line = from_file.iter().find(|it| self.applies_to(it));
        let Ok(own) = self.merge(line, |_| Ok(())) else {
            return Vec::new();
        };
        // What an origin or an upstream has can be fetched again.
        if own.origin.is_some() || self.prefix.starts_with("mirror/") {
            return Vec::new();
        }
        let mut risks = Vec::new();
        if line.is_none() && own.ttl.is_none() {
            let ttl = self.inherited(from_file).and_then(|outer| outer.ttl);
            risks.extend(ttl.map(InheritedRisk::Ttl));
        }
        let mut outer = from_file
            .iter()
            .filter(|it| it.covers(0, self.prefix.as_bytes()));
        if own.backup_after.is_none() && outer.find_map(|it| it.backup_after) == Some(Duration::MAX)
        {
            risks.push(InheritedRisk::NoBackup);
        }
        risks
    }

    /// Returns the pattern of its keys, as a line of the file starts.
    pub(super) fn keys(&self) -> String {
        format!("{}*", self.prefix)
    }

    /// Returns this policy on top of `base`, if `check` accepts it. Errors name the flag.
    pub(super) fn merge(
        &self,
        base: Option<&KeyPolicy>,
        check: impl Fn(&KeyPolicy) -> Result<()>,
    ) -> Result<KeyPolicy> {
        let merge = || {
            let mut base = base.cloned().unwrap_or_default();
            base.prefix.clone_from(&self.prefix);
            let mut words = self.settings.split_whitespace();
            let origin = words.find_map(|it| it.strip_prefix("origin="));
            // The credentials of one origin must not be sent to another.
            if origin.is_some() && origin != base.origin.as_deref() {
                base.origin_settings = Default::default();
            }
            let mut policy = KeyPolicy::parse(&format!("{base:#} {}", self.settings))?;
            if origin.is_some() {
                policy.ttl.get_or_insert(DEFAULT_ORIGIN_TTL);
            }
            check(&policy).map(|()| policy)
        };
        merge().with_context(|| format!("{self:?}"))
    }
}

/// Formats the flag without its settings, which may contain a signature.
impl std::fmt::Debug for ExtraPolicy {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let name = self.prefix.trim_end_matches('/');
        match name.strip_prefix("mirror/") {
            Some(upstream) => write!(f, "--mirror {upstream}"),
            None => write!(f, "--bucket {name}"),
        }
    }
}

/// Returns the policies of the file and the flags, in matching order.
pub(super) fn merge_all(
    from_file: &[KeyPolicy],
    extras: &[ExtraPolicy],
    check: impl Fn(&KeyPolicy) -> Result<()>,
) -> Result<Vec<KeyPolicy>> {
    let mut policies = from_file.to_vec();
    for extra in extras {
        let mut is_merged = false;
        for policy in policies.iter_mut().filter(|it| extra.applies_to(it)) {
            *policy = extra.merge(Some(policy), &check)?;
            is_merged = true;
        }
        if !is_merged {
            policies.push(extra.merge(extra.inherited(from_file).as_ref(), &check)?);
        }
    }
    policies.sort_by_key(|it| Reverse((it.prefix.len(), it.database)));
    Ok(policies)
}

#[cfg(test)]
mod tests {

    use super::*;

    fn merged(file: &str, flag: &str) -> String {
        let extras = ExtraPolicy::parse_all(&[flag.to_owned()]).unwrap();
        match merge_all(&infinicache_policy::parse(file).unwrap(), &extras, |_| {
            Ok(())
        }) {
            Ok(all) => Vec::from_iter(all.iter().map(ToString::to_string)).join("; "),
            Err(error) => format!("{error:#}"),
        }
    }

    #[test]
    fn only_settings_that_a_bucket_does_not_state_are_risks() {
        use InheritedRisk::{NoBackup, Ttl};

        let hour = Duration::from_secs(3600);
        let both = "* ttl=1h backup-after=never";
        let quota = "b/* quota=1GiB";
        for (file, flag, expected) in [
            (both, quota, vec![Ttl(hour), NoBackup]),
            (both, "b/* quota=1GiB ttl=1d", vec![NoBackup]),
            (both, "b/* quota=1GiB evict=never", vec![NoBackup]),
            (both, "b/* origin=s3://x/{key}", vec![]),
            (both, "mirror/hub/* quota=1GiB", vec![]),
            ("* ttl=1h\nb/*", quota, vec![]),
            ("* backup-after=never\nb/*", quota, vec![NoBackup]),
            ("* backup-after=never\nb* backup-after=1m", quota, vec![]),
            ("b/* ttl=1h backup-after=never", quota, vec![]),
            ("a/* ttl=1h backup-after=never", quota, vec![]),
        ] {
            let extras = ExtraPolicy::parse_all(&[flag.to_owned()]).unwrap();
            let risks = extras[0].inherited_risks(&infinicache_policy::parse(file).unwrap());
            assert_eq!(risks, expected, "{file}; {flag}");
        }
    }

    #[test]
    fn flag_overrides_the_line_for_its_prefix() {
        let file = "b/* origin=s3://x/{key} origin-region=eu ttl=5s";
        for (file, flag, expected) in [
            ("* ttl=1s", "b/* ttl=2s", "b/* ttl=2s; * ttl=1s"),
            (
                "b/* ttl=1s quota=1GiB",
                "b/* ttl=2s",
                "b/* ttl=2s quota=1GiB",
            ),
            ("b/* db=0 ttl=1s", "b/* ttl=2s", "b/* db=0 ttl=2s"),
            (
                "b/* db=3 ttl=1s",
                "b/* ttl=2s",
                "b/* db=3 ttl=1s; b/* ttl=2s",
            ),
            (
                "",
                "b/* origin=s3://x/{key}",
                "b/* ttl=60s origin=s3://x/{key}",
            ),
            (
                file,
                "b/* origin=s3://y/{key}",
                "b/* ttl=5s origin=s3://y/{key}",
            ),
            (
                file,
                "b/* origin-region=us",
                "b/* ttl=5s origin=s3://x/{key} origin-region=us",
            ),
            (
                "* ttl=1s",
                "b/* quota=1GiB",
                "b/* ttl=1s quota=1GiB; * ttl=1s",
            ),
            (
                "* ttl=1s",
                "b/* quota=1GiB evict=never",
                "b/* quota=1GiB evict=never; * ttl=1s",
            ),
            (
                "* origin=s3://x/{key} origin-region=eu",
                "b/* quota=1GiB",
                "b/* origin=s3://x/b/{key} origin-region=eu quota=1GiB; * origin=s3://x/{key} origin-region=eu",
            ),
            ("", "b/* ttl=0", "--bucket b: ttl must be greater than 0"),
        ] {
            assert_eq!(merged(file, flag), expected);
        }
    }
}
