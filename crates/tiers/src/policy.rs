//! Policies: settings by database and key prefix.
//!
//! ```text
//! # keys      settings
//! *           backup-after=30s
//! layers/*    origin=s3://registry/blobs/{key} ttl=24h
//! scratch/*   db=3 backup-after=never park-after=never
//! ```
//!
//! The line with the longest prefix counts for a key, and no other; of two as long, the one that names
//! the key's database. But a `quota` and an `until` are about all keys with their prefix.

use std::{
    cmp::Reverse,
    fmt,
    num::NonZero,
    time::{Duration, SystemTime},
};

use anyhow::{Context, bail, ensure};
use infinicache_daemon::{ByteSize, ParseUnitError, parse_duration};
use infinicache_erasure::{Code, UNIT_MAX};
use infinicache_wire::NodeClass;

/// Most policies of a table: a look-up goes through them.
const MOST: usize = 256;

/// What becomes of the values of some keys. What it does not set is as for the whole cache.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct KeyPolicy {
    /// What the keys begin with.
    pub prefix: String,
    /// Their database; any, if there is none.
    pub database: Option<u8>,
    /// The time to live of a value that is stored without one.
    pub ttl: Option<Duration>,
    /// How old a value is when it is backed up; [`Duration::MAX`] is never.
    pub backup_after: Option<Duration>,
    /// For how long a value is not read before it is parked; [`Duration::MAX`] is never.
    pub park_after: Option<Duration>,
    /// The template of their [`Origin`](crate::Origin), in which `{key}` is what follows the prefix.
    pub origin: Option<String>,
    /// The class of nodes that their values go to first.
    pub class: Option<NodeClass>,
    /// Their widest code.
    pub code: Option<CodeChoice>,
    /// A value gets a data chunk for each so many bytes.
    pub unit_min: Option<NonZero<u64>>,
    /// Bytes of values that they may have on nodes.
    pub quota: Option<ByteSize>,
    /// For so many bytes of values nodes are woken ahead, once.
    pub warm: Option<ByteSize>,
    /// When their values are dropped, and no others taken: the end of a [job](crate::job).
    pub until: Option<SystemTime>,
}

/// The code that a policy asks for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum CodeChoice {
    /// `copies`: one data chunk, and the parity of the pool.
    Copies,
    /// `K+P`.
    Exactly(Code),
}

impl CodeChoice {
    /// That code in a pool; `None` if it has less parity or more chunks than the pool's. The proxy removes
    /// as many silent members as that can spare, and has buffers for its stripes.
    pub fn within(self, pool: Code) -> Option<Code> {
        match self {
            Self::Copies => Code::new(1, pool.parity()).ok(),
            Self::Exactly(code) => {
                (code.parity() >= pool.parity() && code.width() <= pool.width()).then_some(code)
            }
        }
    }
}

impl fmt::Display for CodeChoice {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Copies => f.write_str("copies"),
            Self::Exactly(code) => code.fmt(f),
        }
    }
}

impl KeyPolicy {
    /// Whether it is about a key.
    pub fn covers(&self, database: u8, key: &[u8]) -> bool {
        self.database.is_none_or(|it| it == database) && key.starts_with(self.prefix.as_bytes())
    }

    /// Whether it depends on how much its keys have.
    pub fn is_counted(&self) -> bool {
        self.quota.is_some() || self.warm.is_some() || self.until.is_some()
    }

    /// Whether its end has come.
    pub fn has_ended(&self, now: SystemTime) -> bool {
        self.until.is_some_and(|until| until <= now)
    }

    /// Whether it sends values to a backing store.
    pub fn needs_store(&self) -> bool {
        [self.backup_after, self.park_after]
            .iter()
            .flatten()
            .any(|it| *it != Duration::MAX)
    }

    pub(crate) fn parse(line: &str) -> anyhow::Result<Self> {
        let mut words = line.split_whitespace();
        let prefix = words.next().and_then(|it| it.strip_suffix('*'));
        let prefix = prefix
            .context("a line begins with a prefix and *")?
            .to_owned();
        let mut policy = Self {
            prefix,
            ..Self::default()
        };
        for word in words {
            let (name, value) = word.split_once('=').context("a setting is NAME=VALUE")?;
            policy.set(name, value).context(name.to_owned())?;
        }
        let is_whole_prefix = !policy.prefix.is_empty() && policy.database.is_none();
        ensure!(
            is_whole_prefix || !policy.is_counted(),
            "quota, warm and until take a prefix, and no db"
        );
        ensure!(
            policy.until.is_none() || policy.origin.is_none(),
            "an origin has no until"
        );
        Ok(policy)
    }

    fn set(&mut self, name: &str, value: &str) -> anyhow::Result<()> {
        match name {
            "db" => {
                self.database = Some(
                    value
                        .parse()
                        .ok()
                        .filter(|it| *it < 16)
                        .context("not 0 to 15")?,
                );
            }
            "ttl" => self.ttl = Some(parse_duration(value)?),
            "backup-after" => self.backup_after = Some(parse_delay(value)?),
            "park-after" => self.park_after = Some(parse_delay(value)?),
            "origin" => self.origin = Some(value.to_owned()),
            "class" => self.class = Some(value.parse()?),
            "code" if value == "copies" => self.code = Some(CodeChoice::Copies),
            "code" => self.code = Some(CodeChoice::Exactly(value.parse()?)),
            "unit-min" => self.unit_min = Some(parse_unit_min(value)?),
            "quota" => self.quota = Some(value.parse()?),
            "warm" => self.warm = Some(value.parse()?),
            "until" => self.until = Some(humantime::parse_rfc3339(value)?),
            _ => bail!(
                "none of db, ttl, backup-after, park-after, origin, class, code, unit-min, quota, warm and until"
            ),
        }
        ensure!(self.ttl != Some(Duration::ZERO), "no time");
        Ok(())
    }
}

/// Its line.
impl fmt::Display for KeyPolicy {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}*", self.prefix)?;
        let settings = [
            ("db", self.database.map(|it| it.to_string())),
            ("ttl", self.ttl.map(show_delay)),
            ("backup-after", self.backup_after.map(show_delay)),
            ("park-after", self.park_after.map(show_delay)),
            ("origin", self.origin.clone()),
            ("class", self.class.map(|it| it.to_string())),
            ("code", self.code.map(|it| it.to_string())),
            (
                "unit-min",
                self.unit_min.map(|it| ByteSize(it.get()).to_string()),
            ),
            ("quota", self.quota.map(|it| it.to_string())),
            ("warm", self.warm.map(|it| it.to_string())),
            (
                "until",
                self.until
                    .map(|it| humantime::format_rfc3339(it).to_string()),
            ),
        ];
        let mut set = settings
            .into_iter()
            .filter_map(|(name, value)| Some((name, value?)));
        set.try_for_each(|(name, value)| write!(f, " {name}={value}"))
    }
}

/// Reads a table. The first of its policies that [covers](KeyPolicy::covers) a key is the key's.
///
/// # Errors
///
/// With the number of the first line that makes no sense.
pub fn parse(text: &str) -> anyhow::Result<Vec<KeyPolicy>> {
    let mut table: Vec<KeyPolicy> = Vec::new();
    for (number, line) in (1..).zip(text.lines().map(str::trim)) {
        if line.is_empty() || line.starts_with('#') {
            continue;
        }
        let policy = KeyPolicy::parse(line).with_context(|| format!("line {number}"))?;
        let is_same =
            |it: &KeyPolicy| (&it.prefix, it.database) == (&policy.prefix, policy.database);
        ensure!(
            !table.iter().any(is_same),
            "line {number}: these keys have a policy"
        );
        ensure!(
            table.len() < MOST,
            "line {number}: more than {MOST} policies"
        );
        table.push(policy);
    }
    table.sort_by_key(|it| Reverse((it.prefix.len(), it.database)));
    Ok(table)
}

/// Reads a duration, or `never`, which is [`Duration::MAX`].
///
/// # Errors
///
/// If the text is neither.
pub fn parse_delay(text: &str) -> Result<Duration, ParseUnitError> {
    if text == "never" {
        Ok(Duration::MAX)
    } else {
        parse_duration(text)
    }
}

/// Reads for how many bytes a value gets a data chunk.
///
/// # Errors
///
/// If the text is no size between that of a small value and that of a full unit.
pub fn parse_unit_min(text: &str) -> anyhow::Result<NonZero<u64>> {
    let ByteSize(bytes) = text.parse()?;
    let is_unit = (16 << 10..=UNIT_MAX as u64).contains(&bytes);
    NonZero::new(bytes)
        .filter(|_| is_unit)
        .context("not 16KiB to 256KiB")
}

/// What [`parse_delay`] reads.
pub fn show_delay(delay: Duration) -> String {
    match delay {
        Duration::MAX => "never".to_owned(),
        _ if delay.subsec_nanos() == 0 => format!("{}s", delay.as_secs()),
        _ => format!("{}ms", delay.as_millis()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_longest_prefix_counts_and_then_the_database() {
        let table =
            parse("# all\n* ttl=1m\n\na/* ttl=2\na/* db=3 park-after=never\na/b* ttl=5ms").unwrap();
        let of = |db, key: &str| {
            table
                .iter()
                .find(|it| it.covers(db, key.as_bytes()))
                .unwrap()
                .to_string()
        };
        assert_eq!(of(0, "a"), "* ttl=60s");
        assert_eq!(of(0, "a/"), "a/* ttl=2s");
        assert_eq!(of(3, "a/c"), "a/* db=3 park-after=never");
        assert_eq!(of(3, "a/b"), "a/b* ttl=5ms");
    }

    #[test]
    fn an_error_names_the_line_and_the_setting() {
        for (text, error) in [
            ("a ttl=1s", "line 1: a line begins with a prefix and *"),
            ("\n* ttl", "line 2: a setting is NAME=VALUE"),
            ("* ttl=0", "line 1: ttl: no time"),
            ("* db=16", "line 1: db: not 0 to 15"),
            ("* park=1s", "line 1: park: none of"),
            (
                "* quota=1GiB",
                "line 1: quota, warm and until take a prefix",
            ),
            ("a* until=soon", "line 1: until: "),
            ("* unit-min=1MiB", "line 1: unit-min: "),
            ("* code=0+1", "line 1: code: "),
            ("a*\na*", "line 2: these keys have a policy"),
        ] {
            let told = format!("{:#}", parse(text).unwrap_err());
            assert!(told.starts_with(error), "{told}");
        }
    }
}
