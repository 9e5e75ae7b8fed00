//! Loads the policy file, and opens the origins in it.

mod extra;

use std::{
    collections::BTreeMap,
    path::{Path, PathBuf},
    sync::Arc,
    time::Duration,
};

use anyhow::{Context, ensure};
use infinicache_erasure::Code;
use infinicache_objects::{KeyPolicies, PolicyDefaults, Prefix};
use infinicache_origin::{KeyOrigins, Origin, OriginOptions, Origins};
use infinicache_pages::{Body, OpenRange};
use infinicache_policy::KeyPolicy;
use infinicache_read_through::{Collection, OriginSource, Sources};
use infinicache_store::StoreMetrics;
use infinicache_wire::{pages::Record, transfers::OriginObject, write_back::WriteBackOptions};
use parking_lot::Mutex;
use tracing::warn;

use self::extra::{ExtraPolicy, InheritedRisk};
use crate::tier_options::{LastPolicies, TierOptions};

/// The default `revalidate-after` in a bucket, whose clients download an object in many requests.
const BUCKET_REVALIDATE_AFTER: Duration = Duration::from_secs(2);

/// Settings by key prefix. The default has no policies.
#[derive(Debug, Default)]
pub struct Policies {
    file: Option<PathBuf>,
    extra: Vec<ExtraPolicy>,
    bucket_prefixes: Vec<String>,
    pub(crate) collections: Vec<Collection>,
    pub(crate) write_back: Vec<(String, WriteBackOptions)>,
    has_store: bool,
    /// The pool's erasure code.
    code: Option<Code>,
    origins: Origins,
    pub(crate) keys: Arc<KeyPolicies>,
    pub(crate) sources: Arc<Sources>,
    last: LastPolicies,
    /// Held during a refresh, so that a slow one cannot overwrite the result of a later one.
    refreshing: Mutex<()>,
}

impl Policies {
    /// Loads the policy file and the extra policies of `options`. If the file is invalid when a
    /// replica takes over, falls back to the last valid policies that this process read.
    ///
    /// # Errors
    ///
    /// Fails if the file is unreadable or invalid and there is nothing to fall back to, as at
    /// startup.
    pub fn load(
        options: &TierOptions,
        code: Code,
        metrics: &StoreMetrics,
    ) -> anyhow::Result<Arc<Self>> {
        let policies = Self {
            file: options.policy_file.clone(),
            extra: ExtraPolicy::parse_all(&options.extra_policies)?,
            bucket_prefixes: options.bucket_prefixes.clone(),
            collections: options.collections.clone(),
            write_back: options.write_back.clone(),
            has_store: options.has_store(),
            code: Some(code),
            keys: Arc::new(KeyPolicies::new(PolicyDefaults {
                has_policies: options.has_policies(),
                unit_min: Some(options.unit_min),
                backup_after: options.backup_after,
                page_bytes: options.page_bytes,
            })),
            origins: Origins::new(options.origins.clone(), metrics.origins().clone()),
            sources: Arc::default(),
            last: options.last_policies.clone(),
            refreshing: Mutex::default(),
        };
        if policies.file.is_none() {
            policies.apply(&[])?;
        } else if let Err(error) = policies.refresh() {
            policies.apply(&policies.last.fall_back(error)?)?;
        }
        Ok(Arc::new(policies))
    }

    /// Loads a cache's policy file and the lines of [`TierOptions::extra_policies`] in a front, which uses only their origins.
    ///
    /// # Errors
    ///
    /// Fails if the file is unreadable, or if it or a line is invalid.
    pub fn load_origins_with(
        file: Option<PathBuf>,
        extra_policies: &[String],
        options: OriginOptions,
    ) -> anyhow::Result<Arc<Self>> {
        let policies = Self {
            file,
            extra: ExtraPolicy::parse_all(extra_policies)?,
            has_store: true,
            origins: Origins::new(options, Default::default()),
            ..Self::default()
        };
        match policies.file {
            Some(_) => policies.refresh()?,
            None => policies.apply(&[])?,
        };
        Ok(Arc::new(policies))
    }

    /// Reloads the file and returns whether the policies changed.
    ///
    /// # Errors
    ///
    /// Fails if the file is unreadable or invalid. The previous policies stay in effect.
    pub fn refresh(&self) -> anyhow::Result<bool> {
        let Some(file) = &self.file else {
            return Ok(false);
        };
        let _lock = self.refreshing.lock();
        let read = || {
            let parse = |text: &[u8], last: Option<&Vec<_>>| {
                self.parse(file, text, last.is_some_and(|it| !it.is_empty()))
            };
            self.last.update(infinicache_host::text::read(file)?, parse)
        };
        let policies =
            read().with_context(|| format!("cannot use the policy file {}", file.display()))?;
        self.apply(&policies)
    }

    /// Parses and validates the text of `file`, and logs its warnings.
    fn parse(
        &self,
        file: &Path,
        text: &[u8],
        had_policies: bool,
    ) -> anyhow::Result<Vec<KeyPolicy>> {
        let lines = infinicache_policy::parse_lines(&String::from_utf8_lossy(text))?;
        // A rewrite that has failed or is in progress must not remove quotas.
        ensure!(
            !lines.is_empty() || !had_policies,
            "the file has no policies: to remove them all, leave a line with only * in it"
        );
        for line in &lines {
            let checked = self.check(&line.policy);
            checked.with_context(|| format!("line {}", line.number))?;
            for extra in self.extra.iter().filter(|it| it.applies_to(&line.policy)) {
                let checked = extra.merge(Some(&line.policy), |it| self.check(it));
                checked.with_context(|| format!("line {}", line.number))?;
            }
        }
        let file = file.display();
        if lines.is_empty() {
            warn!(event = "no_policies", %file, "the policy file has no policies");
        }
        for line in &lines {
            for warning in &line.warnings {
                warn!(event = "policy_warning", %file, line = line.number, warning, "check this policy");
            }
        }
        let policies = Vec::from_iter(lines.into_iter().map(|it| it.policy));
        self.warn_of_inherited_risks(&policies);
        Ok(policies)
    }

    /// Logs each setting of a shorter prefix that can cost a bucket its values.
    fn warn_of_inherited_risks(&self, from_file: &[KeyPolicy]) {
        for extra in &self.extra {
            for risk in extra.inherited_risks(from_file) {
                match risk {
                    InheritedRisk::Ttl(ttl) => warn!(
                        event = "bucket_inherits_ttl",
                        keys = extra.keys(),
                        ?ttl,
                        "a bucket's values expire by the ttl of a shorter prefix; add a line for \
                         its keys to the policy file, without a ttl to keep them or with one to confirm it"
                    ),
                    InheritedRisk::NoBackup if self.has_store => warn!(
                        event = "bucket_inherits_no_backup",
                        keys = extra.keys(),
                        "a bucket's values get no backup, because a shorter prefix has \
                         backup-after=never; set backup-after for its keys in the policy file"
                    ),
                    InheritedRisk::NoBackup => {}
                }
            }
        }
    }

    /// Checks that this cache's configuration supports a policy.
    fn check(&self, policy: &KeyPolicy) -> anyhow::Result<()> {
        ensure!(
            self.has_store || !policy.needs_store(),
            "backup-after and park-after require --store"
        );
        if let (Some(chosen), Some(pool)) = (policy.code, self.code) {
            ensure!(
                chosen.within(pool).is_some(),
                "code {chosen} has less parity or more chunks than the pool's {pool}"
            );
        }
        ensure!(
            !policy.is_counted() || Prefix::new(policy.prefix.as_bytes()).is_some(),
            "quota, warm and until require a prefix of at most {} printable ASCII characters, \
             without * ? [ ] ^ \\ , = \" '",
            Prefix::MAX_LEN
        );
        self.new_origin(policy).map(drop)
    }

    fn new_origin(&self, policy: &KeyPolicy) -> anyhow::Result<Option<OriginSource>> {
        let origin = policy.origin_config().map(|it| self.origins.open(&it));
        let origin = origin.transpose().context("origin")?;
        Ok(origin.map(|it| OriginSource::new(it, policy, self.revalidate_after(policy))))
    }

    /// Returns the policy's `revalidate-after`, or its default.
    fn revalidate_after(&self, policy: &KeyPolicy) -> Duration {
        let overlaps = |bucket: &String| {
            policy.prefix.starts_with(bucket) || bucket.starts_with(&policy.prefix)
        };
        let serves_s3 =
            policy.database.is_none_or(|it| it == 0) && self.bucket_prefixes.iter().any(overlaps);
        let default = if serves_s3 {
            BUCKET_REVALIDATE_AFTER
        } else {
            Duration::MAX
        };
        policy.revalidate_after.unwrap_or(default)
    }

    /// Replaces the table by the file's policies and the extra ones, and returns whether it changed.
    fn apply(&self, from_file: &[KeyPolicy]) -> anyhow::Result<bool> {
        let policies = extra::merge_all(from_file, &self.extra, |it| self.check(it))?;
        if self.keys.all() == policies {
            return Ok(false);
        }
        let table = policies
            .iter()
            .map(|it| Ok((it.clone(), self.new_origin(it)?)))
            .collect::<anyhow::Result<_>>()?;
        self.sources.replace(table, &self.keys);
        Ok(true)
    }

    /// Returns the policies in matching order.
    pub fn all(&self) -> Vec<KeyPolicy> {
        self.keys.all()
    }

    /// Returns whether a policy gives the keys that start with `prefix` an origin.
    pub fn has_origin(&self, prefix: &[u8]) -> bool {
        self.sources.of(prefix).is_some()
    }

    /// Returns each origin, and the pattern of its keys.
    pub fn origins_by_pattern(&self) -> Vec<(String, Arc<Origin>)> {
        self.sources.origins_by_pattern()
    }

    /// Returns the hashes of all origins.
    pub fn origin_ids(&self) -> Vec<u64> {
        self.sources.origin_ids()
    }

    /// Returns the origin of `object`, if this process has the same for its key as the leader.
    pub fn same_origin(&self, object: &OriginObject) -> Option<Arc<Origin>> {
        self.sources.same_origin(object)
    }

    /// Requests page `index` of `object` from its [origin](Self::same_origin).
    pub fn read_page(&self, object: &OriginObject, record: &Record, index: u64) -> Option<Body> {
        self.sources.read_page(object, record, index)
    }

    /// Returns the sum of the quotas with `evict=never`, except those within another.
    pub fn reserved_bytes(&self) -> u64 {
        self.keys.reserved_bytes()
    }

    /// Returns the [failure](Origin::failure) of each origin that has one, by the pattern of its keys.
    pub fn origin_failures(&self) -> BTreeMap<String, String> {
        let origins = self.origins_by_pattern().into_iter();
        let failures =
            origins.filter_map(|(keys, origin)| Some((keys, origin.failure()?.to_string())));
        failures.collect()
    }
}

impl KeyOrigins for Policies {
    fn origin_of<'a>(&self, key: &'a [u8]) -> Option<(Arc<Origin>, &'a [u8])> {
        self.sources.origin_of(key)
    }

    fn keeps_all(&self, prefix: &[u8]) -> bool {
        self.sources.keeps_all(prefix)
    }
}

impl infinicache_pages::Origins for Policies {
    fn open(&self, database: u8, key: &[u8], record: &Record) -> Option<OpenRange> {
        self.sources.open(database, key, record)
    }
}

#[cfg(test)]
mod tests {
    use std::fs;

    use clap::{Args, Command, FromArgMatches};

    use super::*;

    #[test]
    fn invalid_file_fails_startup_but_not_a_later_term() {
        let file = std::env::temp_dir().join(format!("policies-{}", std::process::id()));
        let flags = ["proxy", "--policy-file", file.to_str().unwrap()];
        let flags = TierOptions::augment_args(Command::new("proxy")).get_matches_from(flags);
        let options = TierOptions::from_arg_matches(&flags).unwrap();
        for (text, count) in [
            ("typo", None),
            ("* code=3+0", None),
            ("* code=3+1", None),
            ("", Some(0)),
            ("* ttl=1s\n", Some(1)),
            ("typo", Some(1)),
            ("", Some(1)),
            ("\u{FEFF}# keys settings\r\n", Some(1)),
            ("a*\rb*\r", Some(2)),
            ("*", Some(1)),
        ] {
            fs::write(&file, text).unwrap();
            let loaded =
                Policies::load(&options, Code::new(2, 1).unwrap(), &StoreMetrics::default());
            assert_eq!(loaded.ok().map(|it| it.all().len()), count);
        }
        fs::remove_file(file).unwrap();
    }

    #[test]
    fn longer_prefix_hides_only_the_settings_that_it_has() {
        let keys = KeyPolicies::new(PolicyDefaults {
            has_policies: true,
            ..PolicyDefaults::default()
        });
        let file = "* class=disk code=copies unit-min=64KiB keep-unread=7d backup-after=1s park-after=2s ttl=1h\n\
            a/* keep-unread=1h\nb/* class=memory";
        let flags = ExtraPolicy::parse_all(&["m/* quota=1GiB".into()]).unwrap();
        keys.replace(
            extra::merge_all(
                &infinicache_policy::parse(file).unwrap(),
                &flags,
                |_| Ok(()),
            )
            .unwrap(),
        );
        let describe = |key: &[u8]| {
            let policy = KeyPolicy {
                class: keys.of(key, |it| it.class),
                keep_unread: keys.of(key, |it| it.keep_unread),
                ttl: keys.of_longest(key, |it| it.ttl),
                ..KeyPolicy::default()
            };
            assert_eq!(keys.code(key, None, Code::new(4, 2).unwrap()).data(), 1);
            policy
        };
        for (key, expected) in [
            ("a/1", "* class=disk keep-unread=1h"),
            ("b/1", "* class=memory keep-unread=7d"),
            ("m/1", "* class=disk keep-unread=7d ttl=1h"),
        ] {
            assert_eq!(
                describe(key.as_bytes()),
                KeyPolicy::parse(expected).unwrap(),
                "{key}"
            );
        }
    }

    #[test]
    fn only_buckets_are_revalidated_by_default() {
        let policies = Policies {
            bucket_prefixes: vec!["lake/".into()],
            ..Policies::default()
        };
        for (line, expected) in [
            ("lake/*", BUCKET_REVALIDATE_AFTER),
            ("lake/raw/*", BUCKET_REVALIDATE_AFTER),
            ("*", BUCKET_REVALIDATE_AFTER),
            ("lake/* revalidate-after=never", Duration::MAX),
            ("lake/* db=1", Duration::MAX),
            ("files/*", Duration::MAX),
            ("files/* revalidate-after=0s", Duration::ZERO),
        ] {
            let policy = KeyPolicy::parse(&format!("{line} origin=http://h/{{key}}")).unwrap();
            assert_eq!(policies.revalidate_after(&policy), expected, "{line}");
        }
    }

    #[test]
    fn extra_policies_apply_without_a_file_and_survive_reloads() {
        let file = std::env::temp_dir().join(format!("extra-policies-{}", std::process::id()));
        let extra = ["web/* origin=http://127.0.0.1:1/{key}".to_owned()];
        let load = |file| Policies::load_origins_with(file, &extra, OriginOptions::default());
        let alone = load(None).unwrap();
        assert_eq!(alone.origin_of(b"web/a").unwrap().1, b"a");
        assert!(alone.sources.of(b"web/a").is_some() && alone.origin_of(b"webs/a").is_none());

        fs::write(&file, "a/* ttl=1s\n").unwrap();
        let policies = load(Some(file.clone())).unwrap();
        fs::write(&file, "web/* ttl=5s\n").unwrap();
        assert!(policies.refresh().unwrap());
        fs::write(&file, "web/* until=2099-01-01T00:00:00Z\n").unwrap();
        let error = format!("{:#}", policies.refresh().unwrap_err());
        assert!(error.contains("line 1: --bucket web: until"), "{error}");
        let lines = Vec::from_iter(policies.all().iter().map(ToString::to_string));
        assert_eq!(lines, ["web/* ttl=5s origin=http://127.0.0.1:1/{key}"]);
        fs::remove_file(file).unwrap();
    }
}
