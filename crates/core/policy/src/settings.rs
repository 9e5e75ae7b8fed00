//! The settings of one policy, and their text form.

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
use infinicache_origin::{OriginConfig, OriginSettings, redact_url};
use infinicache_wire::NodeClass;

/// Settings for the keys with a prefix. Unset fields use the cache's defaults.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct KeyPolicy {
    /// The key prefix.
    pub prefix: String,
    /// The database, or `None` for all databases.
    pub database: Option<u8>,
    /// The time to live of a value that is stored without one.
    pub ttl: Option<Duration>,
    /// The age at which a value is backed up. [`Duration::MAX`] means never.
    pub backup_after: Option<Duration>,
    /// The time without reads after which a value is parked. [`Duration::MAX`] means never.
    pub park_after: Option<Duration>,
    /// The origin's URL template, in which `{key}` is the key without the prefix.
    pub origin: Option<String>,
    /// The `origin-*` settings.
    pub origin_settings: OriginSettings,
    /// How long after its `ttl` an origin's object is still served while the origin is down.
    pub stale_if_error: Option<Duration>,
    /// The age at which a read checks an origin's object again. [`Duration::MAX`] means never.
    pub revalidate_after: Option<Duration>,
    /// The class of nodes to which values are written first.
    pub class: Option<NodeClass>,
    /// The widest code to use.
    pub code: Option<CodeChoice>,
    /// The number of value bytes per data chunk, which determines the code of small values.
    pub unit_min: Option<NonZero<u64>>,
    /// The maximum total size of the values on nodes.
    pub quota: Option<ByteSize>,
    /// True if values are never evicted, so that writes beyond the quota are refused.
    pub never_evicts: bool,
    /// The time without reads after which a page is dropped. [`Duration::MAX`] means never.
    pub keep_unread: Option<Duration>,
    /// The total size of values for which nodes are woken in advance, once.
    pub warm: Option<ByteSize>,
    /// The end of a [job](crate::job), when its values are dropped and new ones are rejected.
    pub until: Option<SystemTime>,
}

/// The code that a policy requests.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum CodeChoice {
    /// `copies`: one data chunk, and the parity of the pool.
    Copies,
    /// `K+P`.
    Exactly(Code),
}

impl CodeChoice {
    /// Returns the code to use in a pool, or `None` if it has less parity or more chunks than the
    /// pool's code. The proxy may remove as many unresponsive members as the pool's parity, and
    /// sizes its buffers for the pool's stripes.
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
    /// Returns whether the policy's prefix and database match a key.
    pub fn covers(&self, database: u8, key: &[u8]) -> bool {
        self.database.is_none_or(|it| it == database) && key.starts_with(self.prefix.as_bytes())
    }

    /// Returns the configuration of the policy's origin, if it has one.
    pub fn origin_config(&self) -> Option<OriginConfig> {
        Some(OriginConfig {
            template: self.origin.clone()?,
            settings: self.origin_settings.clone(),
        })
    }

    /// Returns whether the policy requires tracking the total size of its values.
    pub fn is_counted(&self) -> bool {
        self.quota.is_some() || self.warm.is_some() || self.until.is_some()
    }

    /// Returns whether the policy's end time has passed.
    pub fn has_ended(&self, now: SystemTime) -> bool {
        self.until.is_some_and(|until| until <= now)
    }

    /// Returns whether the policy requires a backing store.
    pub fn needs_store(&self) -> bool {
        [self.backup_after, self.park_after]
            .iter()
            .flatten()
            .any(|it| *it != Duration::MAX)
    }
}

/// Formats the policy as a line of a policy file. The query of its origin may contain a signature,
/// so it is hidden, except in the alternate form `{:#}`.
impl fmt::Display for KeyPolicy {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}*", self.prefix)?;
        let origin = self.origin.as_ref().map(|template| {
            let template = if f.alternate() {
                template.clone()
            } else {
                redact_url(template)
            };
            format!("{template}{}", self.origin_settings)
        });
        let settings = [
            ("db", self.database.map(|it| it.to_string())),
            ("ttl", self.ttl.map(format_delay)),
            ("backup-after", self.backup_after.map(format_delay)),
            ("park-after", self.park_after.map(format_delay)),
            ("origin", origin),
            ("stale-if-error", self.stale_if_error.map(format_duration)),
            ("revalidate-after", self.revalidate_after.map(format_delay)),
            ("class", self.class.map(|it| it.to_string())),
            ("code", self.code.map(|it| it.to_string())),
            (
                "unit-min",
                self.unit_min.map(|it| ByteSize(it.get()).to_string()),
            ),
            ("quota", self.quota.map(|it| it.to_string())),
            ("evict", self.never_evicts.then(|| "never".to_owned())),
            ("keep-unread", self.keep_unread.map(format_delay)),
            ("warm", self.warm.map(|it| it.to_string())),
            ("until", self.until.map(format_date)),
        ];
        let mut set = settings
            .into_iter()
            .filter_map(|(name, value)| Some((name, value?)));
        set.try_for_each(|(name, value)| write!(f, " {name}={value}"))
    }
}

/// Formats a duration, or `never` for [`Duration::MAX`].
pub fn format_delay(delay: Duration) -> String {
    match delay {
        Duration::MAX => "never".to_owned(),
        _ => format_duration(delay),
    }
}
