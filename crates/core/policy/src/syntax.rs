//! Parses policy files, after [`infinicache_host::text::decode`] has converted their text.

use std::{cmp::Reverse, num::NonZero, time::Duration};

use anyhow::{Context, Result, bail, ensure};
use infinicache_daemon::{
    ByteSize, ParseUnitError, parse_duration,
    units::{AmbiguousSize, parse_date},
};
use infinicache_erasure::UNIT_MAX;
use infinicache_host::text::{
    excerpt,
    settings::{split_at_spaces, split_comment},
};
use infinicache_origin::OriginSettings;

use super::settings::{CodeChoice, KeyPolicy};

/// The limit on policies in a file, because a lookup scans them all.
const MAX_POLICIES: usize = 256;

/// A policy and its position in the file.
#[derive(Clone, Debug)]
pub struct PolicyLine {
    /// The line number, from 1.
    pub number: usize,
    /// The policy.
    pub policy: KeyPolicy,
    /// Warnings about settings that are valid but probably unintended.
    pub warnings: Vec<String>,
}

/// Parses a policy file. The first policy that [covers](KeyPolicy::covers) a key applies to it.
///
/// # Errors
///
/// The first invalid line, with its number.
pub fn parse(text: &str) -> Result<Vec<KeyPolicy>> {
    Ok(parse_lines(text)?.into_iter().map(|it| it.policy).collect())
}

/// Like [`parse`], with line numbers and warnings.
///
/// # Errors
///
/// The first invalid line, with its number.
pub fn parse_lines(text: &str) -> Result<Vec<PolicyLine>> {
    let mut table: Vec<PolicyLine> = Vec::new();
    for (number, line) in (1..).zip(text.lines()) {
        let (line, _) = split_comment(line);
        if line.is_empty() {
            continue;
        }
        let (policy, warnings) = parse_line(line).with_context(|| format!("line {number}"))?;
        let has_same_keys = |it: &&PolicyLine| {
            (&it.policy.prefix, it.policy.database) == (&policy.prefix, policy.database)
        };
        if let Some(first) = table.iter().find(has_same_keys) {
            bail!(
                "line {number}: these keys already have a policy in line {}",
                first.number
            );
        }
        ensure!(
            table.len() < MAX_POLICIES,
            "line {number}: more than {MAX_POLICIES} policies"
        );
        table.push(PolicyLine {
            number,
            policy,
            warnings,
        });
    }
    table.sort_by_key(|it| Reverse((it.policy.prefix.len(), it.policy.database)));
    Ok(table)
}

fn parse_line(line: &str) -> Result<(KeyPolicy, Vec<String>)> {
    // The caller replaces invalid UTF-8, which is harmless only in comments.
    ensure!(
        !line.contains(char::REPLACEMENT_CHARACTER),
        "invalid UTF-8: save the file as UTF-8"
    );
    let line = line.trim_start();
    let (keys, settings) = line.split_once(char::is_whitespace).unwrap_or((line, ""));
    let prefix = keys.strip_suffix('*').with_context(|| {
        format!(
            "{}: expected a key prefix followed by *, such as layers/*",
            excerpt(keys)
        )
    })?;
    let mut warnings = Vec::new();
    if prefix.contains('*') {
        warnings.push(format!(
            "{}: only the last * is a wildcard, so this applies to keys that contain a literal *",
            excerpt(keys)
        ));
    }
    let mut policy = KeyPolicy {
        prefix: prefix.to_owned(),
        ..KeyPolicy::default()
    };
    // Sizes, durations and dates may contain spaces. A URL may not.
    for setting in split_at_spaces(settings, "origin") {
        let name = setting.key();
        let value = setting.value.as_deref().with_context(|| {
            let word = excerpt(&setting.name);
            format!("{word}: expected NAME=VALUE, such as ttl=24h")
        })?;
        policy.set(&name, value)?;
        warnings.extend(warn_about(&name, value));
    }
    let is_whole_prefix = !policy.prefix.is_empty() && policy.database.is_none();
    ensure!(
        is_whole_prefix || !policy.is_counted(),
        "quota, warm and until require a prefix, and cannot be combined with db"
    );
    ensure!(
        !policy.never_evicts || policy.origin.is_none(),
        "evict=never cannot be combined with origin: use infinicache warm --pin"
    );
    ensure!(
        !policy.never_evicts || policy.quota.is_some(),
        "evict=never requires a quota, such as quota=1GiB"
    );
    ensure!(
        policy.until.is_none() || policy.origin.is_none(),
        "until cannot be combined with origin"
    );
    ensure!(
        policy.origin.is_some()
            || policy.stale_if_error.is_none()
                && policy.revalidate_after.is_none()
                && policy.origin_settings == OriginSettings::default(),
        "revalidate-after, stale-if-error and the origin-* settings require origin"
    );
    Ok((policy, warnings))
}

fn warn_about(name: &str, value: &str) -> Option<String> {
    match name {
        "quota" | "warm" | "unit-min" => AmbiguousSize::of(value).map(|size| {
            format!(
                "{name}={value} is {} bytes here, but {} bytes in an ACL file: use a unit such as \
                 G or GiB",
                size.decimal, size.binary
            )
        }),
        "ttl" | "backup-after" | "park-after" | "keep-unread" | "revalidate-after"
        | "stale-if-error" => value
            .ends_with('M')
            .then(|| format!("{name}={value} is in minutes, not months: use m or d")),
        _ => None,
    }
}

impl KeyPolicy {
    /// Parses one line, which may end with a comment.
    ///
    /// # Errors
    ///
    /// If the line is invalid.
    pub fn parse(line: &str) -> Result<Self> {
        Ok(parse_line(split_comment(line).0)?.0)
    }

    /// Applies one setting, whose name is in lower case. Does not check it against the others.
    ///
    /// # Errors
    ///
    /// If the name is unknown or the value is invalid.
    pub fn set(&mut self, name: &str, value: &str) -> Result<()> {
        let invalid = || format!("{name} {}", excerpt(value));
        let keyword = value.to_ascii_lowercase();
        match name {
            "db" => self.database = Some(parse_database(value).with_context(invalid)?),
            "ttl" => self.ttl = Some(parse_duration(value).with_context(invalid)?),
            "backup-after" => self.backup_after = Some(parse_delay(value).with_context(invalid)?),
            "park-after" => self.park_after = Some(parse_delay(value).with_context(invalid)?),
            "origin" => self.origin = Some(value.to_owned()),
            "revalidate-after" => {
                self.revalidate_after = Some(parse_delay(value).with_context(invalid)?);
            }
            "stale-if-error" => {
                self.stale_if_error = Some(parse_duration(value).with_context(invalid)?);
            }
            // The value may be a URL with a password, so the error omits it.
            _ if name.starts_with("origin-") => {
                let set = self.origin_settings.set(name, value);
                set.with_context(|| excerpt(name))?;
            }
            "class" => self.class = Some(keyword.parse().with_context(invalid)?),
            "code" if keyword == "copies" => self.code = Some(CodeChoice::Copies),
            "code" => self.code = Some(CodeChoice::Exactly(value.parse().with_context(invalid)?)),
            "unit-min" => self.unit_min = Some(parse_unit_min(value).with_context(invalid)?),
            "quota" => self.quota = Some(value.parse().with_context(invalid)?),
            "evict" if matches!(&*keyword, "never" | "auto") => {
                self.never_evicts = keyword == "never";
            }
            "evict" => bail!("{}: expected never or auto", invalid()),
            "keep-unread" => self.keep_unread = Some(parse_delay(value).with_context(invalid)?),
            "warm" => self.warm = Some(value.parse().with_context(invalid)?),
            "until" => self.until = Some(parse_date(value).with_context(invalid)?),
            _ => bail!(
                "unknown setting {}: expected db, ttl, backup-after, park-after, origin, \
                 origin-*, revalidate-after, stale-if-error, class, code, unit-min, quota, evict, \
                 keep-unread, warm or until",
                excerpt(name)
            ),
        }
        ensure!(
            self.ttl != Some(Duration::ZERO),
            "ttl must be greater than 0"
        );
        Ok(())
    }
}

fn parse_database(text: &str) -> Result<u8> {
    let number = text.parse().ok().filter(|it| *it < 16);
    number.context("expected a number from 0 to 15")
}

/// Parses a duration, or `never`, which is [`Duration::MAX`].
///
/// # Errors
///
/// If the text is neither.
pub fn parse_delay(text: &str) -> Result<Duration, ParseUnitError> {
    if text.trim().eq_ignore_ascii_case("never") {
        Ok(Duration::MAX)
    } else {
        parse_duration(text)
    }
}

/// Parses the number of bytes for which a value gets another data chunk.
///
/// # Errors
///
/// If the text is not a size from 16 KiB to a full unit.
pub fn parse_unit_min(text: &str) -> Result<NonZero<u64>> {
    let ByteSize(bytes) = text.parse()?;
    let is_unit = (16 << 10..=UNIT_MAX as u64).contains(&bytes);
    NonZero::new(bytes)
        .filter(|_| is_unit)
        .context("expected a size from 16KiB to 256KiB")
}

#[cfg(test)]
mod tests {
    use proptest::{prelude::*, test_runner::RngSeed};

    use super::*;

    fn canonical(text: &str) -> String {
        let lines = parse(text).unwrap().into_iter().map(|it| format!("{it:#}"));
        lines.collect::<Vec<_>>().join("\n")
    }

    #[test]
    fn case_spaces_and_comments_are_ignored() {
        for (text, expected) in [
            ("\n\tA/*\tTTL=1D\t# a day, ttl=2h\n\n", "A/* ttl=86400s"),
            ("a* ttl = 1h 30m db =3 #x", "a* db=3 ttl=5400s"),
            ("a* Park-After=Never", "a* park-after=never"),
            (
                "a* Revalidate-After=NEVER origin=http://h/{key}",
                "a* origin=http://h/{key} revalidate-after=never",
            ),
            (
                "a* ttl='1h 1s' origin=\"http://h/{key}\"",
                "a* ttl=3601s origin=http://h/{key}",
            ),
            ("a* class=Disk code=COPIES", "a* class=disk code=copies"),
            (
                "a* quota=300 mib warm= 1.5Gi",
                "a* quota=300MiB warm=1536MiB",
            ),
            (
                "a* until=2027-01-31 14:00 +02:00 quota=10gb",
                "a* quota=10GiB until=2027-01-31T12:00:00Z",
            ),
            (
                "a#b* origin=http://h/A/{key}?v=1#c # comment",
                "a#b* origin=http://h/A/{key}?v=1#c",
            ),
            ("# men\u{FFFD}\n*", "*"),
        ] {
            assert_eq!(canonical(text), expected);
        }
    }

    #[test]
    fn origin_settings_are_printed_without_secrets() {
        let text =
            "a* Origin-Redirect-Host=*.A,b origin=http://h/{key}?sig=hidden stale-if-error=1h";
        assert_eq!(
            parse(text).unwrap()[0].to_string(),
            "a* origin=http://h/{key}?sig=*** origin-redirect-host=*.a origin-redirect-host=b \
             stale-if-error=3600s"
        );
        for name in ["origin-proxy", "origin-endpoint"] {
            let error = parse(&format!(
                "* origin=s3://b/{{key}} {name}=http://me:hidden@h"
            ));
            assert!(!format!("{:#}", error.unwrap_err()).contains("hidden"));
        }
    }

    #[test]
    fn likely_mistakes_parse_with_a_warning() {
        for (text, expected) in [
            ("a/** ttl=1s", "a/** ttl=1s"),
            ("*/b/* ttl=1s", "*/b/* ttl=1s"),
            ("a* quota=1MB", "a* quota=1000000"),
            ("a* ttl=1M", "a* ttl=60s"),
        ] {
            assert_eq!(canonical(text), expected);
            assert_eq!(parse_lines(text).unwrap()[0].warnings.len(), 1, "{text}");
        }
        let lines = parse_lines("a* quota=1G warm=1GiB ttl=1m").unwrap();
        assert!(lines[0].warnings.is_empty());
    }

    #[test]
    fn errors_name_line_value_and_expected_form() {
        for (text, expected) in [
            ("a ttl=1s", r#"line 1: "a": expected a key prefix"#),
            ("\n* ttl", r#"line 2: "ttl": expected NAME=VALUE"#),
            ("* ttl=0", "line 1: ttl must be greater than 0"),
            ("* ttl=1h 30", r#"line 1: ttl "1h 30": expected a duration"#),
            ("* db=16", r#"line 1: db "16": expected a number"#),
            ("* park=1s", r#"line 1: unknown setting "park": expected"#),
            ("* quota=1GiB", "line 1: quota, warm and until require"),
            (
                "a* quota=1 gig",
                r#"line 1: quota "1 gig": expected a size"#,
            ),
            ("a* until=soon", r#"line 1: until "soon": expected a date"#),
            ("* unit-min=1MiB", r#"line 1: unit-min "1MiB": expected"#),
            ("* code=0+1", r#"line 1: code "0+1": "#),
            ("* origin=http://h/ {key}", r#"line 1: "{key}": expected"#),
            ("* stale-if-error=1h", "line 1: revalidate-after, stale-if"),
            (
                "* revalidate-after=1s",
                "line 1: revalidate-after, stale-if",
            ),
            ("* origin-region=eu", "line 1: revalidate-after, stale-if"),
            ("* origin-token=a", r#"line 1: "origin-token": unknown"#),
            (
                "* origin-timeout=0",
                r#"line 1: "origin-timeout": expected"#,
            ),
            ("men\u{FFFD}*", "line 1: invalid UTF-8"),
            (
                "a*\na*",
                "line 2: these keys already have a policy in line 1",
            ),
        ] {
            let error = format!("{:#}", parse(text).unwrap_err());
            assert!(error.starts_with(expected), "{error}");
        }
    }

    proptest! {
        #![proptest_config(ProptestConfig { rng_seed: RngSeed::Fixed(1), ..ProptestConfig::default() })]

        #[test]
        fn policies_round_trip(
            text in "([a#é*]{0,3}\\*([ \t](TTL|db|quota|origin|origin-timeout|origin-token-file|revalidate-after|stale-if-error|#) ?= ?(1|1 ?[dG]|a#b|#|)){0,3}\n){0,3}",
        ) {
            if let Ok(table) = parse(&text) {
                prop_assert_eq!(parse(&canonical(&text)).unwrap(), table);
            }
        }
    }
}
