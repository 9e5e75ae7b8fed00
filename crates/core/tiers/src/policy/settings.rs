//! The settings of one policy, and how they are written.

use std::{
    fmt,
    num::NonZero,
    time::{Duration, SystemTime},
};

use infinicache_daemon::{
    ByteSize,
    units::{format_date, format_duration},
};
use infinicache_erasure::Code;
use infinicache_wire::NodeClass;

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
}

/// Writes its line, in a form that every release reads.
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
            ("until", self.until.map(format_date)),
        ];
        let mut set = settings
            .into_iter()
            .filter_map(|(name, value)| Some((name, value?)));
        set.try_for_each(|(name, value)| write!(f, " {name}={value}"))
    }
}

/// Writes a duration, or `never` for [`Duration::MAX`].
pub fn show_delay(delay: Duration) -> String {
    match delay {
        Duration::MAX => "never".to_owned(),
        _ => format_duration(delay),
    }
}
