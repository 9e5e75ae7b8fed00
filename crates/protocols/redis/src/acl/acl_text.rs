//! Parses the text of an ACL file: Redis's format, plus comments and case-insensitive keywords.
//!
//! Each line is rewritten to Redis's format for [`Users::parse`], so line numbers stay the same.

use anyhow::{Context, Result, anyhow, bail, ensure};
use bytes::Bytes;
use infinicache_daemon::{ByteSize, units::AmbiguousSize};

use super::{
    rule_error::RuleError,
    user::{InvalidRules, User},
    users::{DEFAULT, Users},
};

/// The length at which the list of errors in a file is cut off, in bytes.
const MAX_ERROR_BYTES: usize = 2048;

/// A word this long after `#` is a mistyped hash rather than the start of a comment.
const HASH_LIKE_LENGTH: usize = 24;

/// The warning for a user name or password in quotes.
const QUOTES_COUNT: &str = "quotes are part of a user name or password, as in Redis: remove them \
                            unless clients send them too";

/// A parsed ACL file that defines at least one user.
#[derive(Debug)]
pub(crate) struct AclText {
    pub(crate) users: Users,
    /// True if the file has a line for `default`. Without one, that user may do everything.
    pub(super) defines_default: bool,
    /// Line numbers and warnings for rules that are valid but probably mistakes.
    pub(super) warnings: Vec<(usize, String)>,
}

impl AclText {
    /// Parses text that [`infinicache_host::text::decode`] has converted.
    ///
    /// # Errors
    ///
    /// If a line is invalid or there is no user. The message contains no password.
    pub(crate) fn parse(text: &[u8]) -> Result<Self> {
        let (mut rewritten, mut warnings) = (Vec::new(), Vec::new());
        let (mut defines_default, mut miscased_default) = (false, None);
        for (number, line) in (1..).zip(text.split(|&byte| byte == b'\n')) {
            let words = line.split(u8::is_ascii_whitespace);
            let words: Vec<&[u8]> = words.filter(|word| !word.is_empty()).collect();
            match &words[..] {
                [] | [[b'#', ..], ..] => {}
                [keyword, name, rest @ ..] if keyword.eq_ignore_ascii_case(b"user") => {
                    let rules = without_comment(rest).with_context(|| format!("line {number}"))?;
                    let rules = join_quota_units(rules);
                    ensure!(
                        !rules
                            .iter()
                            .any(|rule| matches!(rule[..], [b'"' | b'\'', ..])),
                        "line {number}: a rule begins with a quote: write rules without quotes"
                    );
                    let mut passwords = rules.iter().filter_map(|rule| rule.strip_prefix(b">"));
                    if unquoted(name).is_some() || passwords.any(|it| unquoted(it).is_some()) {
                        warnings.push((number, QUOTES_COUNT.to_owned()));
                    }
                    let ambiguous = rules.iter().filter_map(|rule| warn_about(rule));
                    warnings.extend(ambiguous.map(|warning| (number, warning)));
                    if *name == DEFAULT {
                        defines_default = true;
                    } else if unquoted(name).unwrap_or(name).eq_ignore_ascii_case(DEFAULT) {
                        miscased_default = Some(number);
                    }
                    rewritten.extend([&b"user"[..], name, &rules.join(&b' ')].join(&b' '));
                }
                _ => bail!("line {number}: expected \"user NAME RULE...\" or a # comment"),
            }
            rewritten.push(b'\n');
        }
        ensure!(
            !rewritten.trim_ascii().is_empty(),
            "the file defines no users, so anyone could use the cache without a password"
        );
        if let Some(number) = miscased_default.filter(|_| !defines_default) {
            bail!(
                "line {number}: user names are case-sensitive and literal, so this leaves the user \
                 \"default\" without a password: write it in lower case, without quotes"
            );
        }
        let users = Users::parse(&rewritten).map_err(|mut errors| {
            if errors.len() > MAX_ERROR_BYTES {
                errors.replace_range(errors.floor_char_boundary(MAX_ERROR_BYTES).., "...");
            }
            anyhow!(errors)
        })?;
        Ok(Self {
            users,
            defines_default,
            warnings,
        })
    }

    /// Returns whether the user `default` needs a password or lacks any permission.
    pub(super) fn restricts_default(&self) -> bool {
        let mut users = self.users.clone().into_iter();
        users.any(|(name, user)| name == DEFAULT && user != User::unlimited())
    }
}

/// Returns the rules before a trailing comment.
///
/// `#` also introduces a password hash. Taking a mistyped hash for a comment would drop the
/// restrictions that follow it, so `#word` begins a comment only if no rule follows.
fn without_comment<'a>(words: &'a [&'a [u8]]) -> Result<&'a [&'a [u8]]> {
    for (index, word) in words.iter().enumerate() {
        match word {
            [b'#'] | [b'#', b'#', ..] => {}
            [b'#', text @ ..] if !is_hash_like(text) => ensure!(
                !words[index + 1..].iter().any(|word| is_rule(word)),
                "expected a password hash of 64 hexadecimal digits after #, or a space to begin a \
                 comment"
            ),
            _ => continue,
        }
        return Ok(&words[..index]);
    }
    Ok(words)
}

/// Returns what is between the quotes, if `word` is in quotes.
fn unquoted(word: &[u8]) -> Option<&[u8]> {
    match word {
        [b'"', inner @ .., b'"'] | [b'\'', inner @ .., b'\''] => Some(inner),
        _ => None,
    }
}

fn is_hash_like(text: &[u8]) -> bool {
    text.len() >= HASH_LIKE_LENGTH || text.iter().all(u8::is_ascii_hexdigit)
}

/// Returns whether `word` has the form of a rule, even an invalid one.
fn is_rule(word: &[u8]) -> bool {
    let applied = User::default().with(&[Bytes::copy_from_slice(word)]);
    !matches!(applied, Err(InvalidRules::Rule(_, RuleError::Syntax)))
}

/// Joins the two words of `quota=300 MiB` into one rule.
fn join_quota_units(words: &[&[u8]]) -> Vec<Vec<u8>> {
    let mut rules: Vec<Vec<u8>> = Vec::new();
    for word in words {
        let is_size = |number| {
            let size = format!("{number} {}", word.escape_ascii());
            ByteSize::parse_as_redis(&size).is_ok()
        };
        match rules.last_mut() {
            Some(last) if quota(last).is_some_and(is_size) => last.extend_from_slice(word),
            _ => rules.push(word.to_vec()),
        }
    }
    rules
}

/// Returns the value of a `quota=` rule.
fn quota(rule: &[u8]) -> Option<&str> {
    let (name, value) = str::from_utf8(rule).ok()?.split_once('=')?;
    name.eq_ignore_ascii_case("quota").then_some(value)
}

fn warn_about(rule: &[u8]) -> Option<String> {
    let value = quota(rule)?;
    let AmbiguousSize { decimal, binary } = AmbiguousSize::of(value)?;
    Some(format!(
        "quota={value} is {binary} bytes here, but {decimal} bytes in policies and flags: use a \
         unit such as G or GiB"
    ))
}

#[cfg(test)]
mod tests {
    use proptest::{prelude::*, test_runner::RngSeed};

    use super::*;

    const HASH: &str = "5e884898da28047151d0e56f8dc6292773603d0d6aabbdd62a11ef721d1542d8";

    fn error(text: &str) -> String {
        format!("{:#}", AclText::parse(text.as_bytes()).unwrap_err())
    }

    #[test]
    fn comments_case_and_tabs_do_not_matter() {
        let plain = format!("user app on #{HASH} >a#b ~#* +get prefix=a: quota=300mib");
        let expected = Users::parse(plain.as_bytes()).unwrap();
        for text in [
            format!("# users\n\n\t#user old on\n{plain}\n"),
            format!("{plain} # nopass +@all"),
            format!("{plain}\t## on"),
            format!("{plain} #for the web shop"),
            format!("USER\tapp\tON #{HASH} >a#b ~#* +GET PREFIX=a: QUOTA=300 MiB"),
        ] {
            assert_eq!(
                AclText::parse(text.as_bytes()).unwrap().users,
                expected,
                "{text}"
            );
        }
    }

    #[test]
    fn quotes_are_never_silently_literal() {
        assert!(error("user \"default\" off").contains("without quotes"));
        let refused = error("user app on \">hunter2\"");
        assert!(refused.contains("without quotes") && !refused.contains("hunter2"));
        for text in ["user 'app' on", "user app on >\"hunter2\""] {
            let parsed = AclText::parse(text.as_bytes()).unwrap();
            assert_eq!(parsed.users, Users::parse(text.as_bytes()).unwrap());
            assert_eq!(parsed.warnings, [(1, QUOTES_COUNT.to_owned())]);
        }
    }

    #[test]
    fn mistyped_hash_is_not_a_comment() {
        for rules in [
            &format!("#{}", &HASH[1..]),
            &format!("#{}", HASH.to_uppercase()),
            &format!("#{}x", &HASH[1..]),
            "#5e88",
            "#SHA-256 prefix=a:",
            "#hunter2 -@dangerous",
            "#hunter2 off",
        ] {
            let error = error(&format!("\nuser app on >p ~* +@all {rules}"));
            assert!(error.starts_with("line 2: "), "{error}");
            assert!(!error.contains("hunter2"), "{error}");
        }
    }

    #[test]
    fn rejects_files_that_open_the_cache_by_mistake() {
        for text in ["", "\n \t\n", "# user default off\n"] {
            assert!(error(text).contains("no users"));
        }
        assert!(error("USER DEFAULT OFF").starts_with("line 1: "));
        assert!(AclText::parse(b"user Default on\nuser default off").is_ok());
    }

    #[test]
    fn warns_about_an_ambiguous_quota() {
        let text = b"user a prefix=a: quota=10gb\nuser b prefix=b: quota=10GB";
        let parsed = AclText::parse(text).unwrap();
        assert!(matches!(parsed.warnings[..], [(2, _)]));
        let tenants = parsed.users.tenants().unwrap();
        assert!(tenants.iter().all(|(_, quota)| *quota == Some(10 << 30)));
    }

    #[test]
    fn error_list_is_bounded() {
        assert!(error(&"user a x\n".repeat(1000)).len() <= MAX_ERROR_BYTES + 3);
    }

    proptest! {
        #![proptest_config(ProptestConfig { rng_seed: RngSeed::Fixed(1), ..ProptestConfig::default() })]

        #[test]
        fn redis_format_keeps_its_meaning(
            text in "(user [ab#]( (on|>#?p|~#|&#|\\+get|\\(~a|#|\\+set\\)|prefix=#|quota=1|#a{64})){0,5}\n){1,2}",
        ) {
            if let Ok(users) = Users::parse(text.as_bytes()) {
                prop_assert_eq!(AclText::parse(text.as_bytes()).unwrap().users, users);
            }
        }
    }
}
