//! What is known of a value without its bytes.

use std::{
    fmt,
    str::FromStr,
    time::{Duration, SystemTime, UNIX_EPOCH},
};

use infinicache_engine::{Code, Holders};
use infinicache_remote::{ChunkStat, LocatedValue};
use infinicache_wire::WriteId;

use crate::error::{Error, ErrorKind};

/// What is known of a value without its bytes.
#[derive(Clone)]
#[non_exhaustive]
pub struct Metadata {
    /// Its length in bytes.
    pub size: u64,
    /// Which version of its key's value it is.
    pub version: Version,
    /// When it was stored, by the clock of the cache. Another time if the cache has written the value
    /// anew by itself since.
    pub modified_at: SystemTime,
    /// When it expires, by the clock of this machine; `None` if it does not.
    pub expires_at: Option<SystemTime>,
    /// Its erasure code, such as `10+2`.
    #[deprecated(note = "use `infinicache stat --json`")]
    pub code: Code,
    /// The write that stored it.
    #[deprecated(note = "use `infinicache stat --json`")]
    pub write: WriteId,
    /// Its chunks, data before parity. Only [`Client::stat`](crate::Client::stat) fills this in.
    #[deprecated(note = "use `infinicache stat --json`")]
    pub chunks: Vec<ChunkStat>,
}

impl Metadata {
    pub(crate) fn of(found: &LocatedValue) -> Self {
        Self::with_chunks(found, Vec::new())
    }

    #[expect(deprecated, reason = "fills in the deprecated fields")]
    pub(crate) fn with_chunks(found: &LocatedValue, chunks: Vec<ChunkStat>) -> Self {
        let located = found.located();
        Self {
            size: located.size,
            version: Version::from_wire(located.version),
            modified_at: UNIX_EPOCH + Duration::from_micros(located.version.counter),
            expires_at: found.expires_at(),
            code: found.geometry().code(),
            write: located.write,
            chunks,
        }
    }
}

/// Ignores the deprecated fields, which change when chunks move.
impl PartialEq for Metadata {
    fn eq(&self, other: &Self) -> bool {
        let fields = |it: &Self| (it.size, it.version, it.modified_at, it.expires_at);
        fields(self) == fields(other)
    }
}

impl Eq for Metadata {}

impl fmt::Debug for Metadata {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Metadata")
            .field("size", &self.size)
            .field("version", &self.version)
            .field("modified_at", &self.modified_at)
            .field("expires_at", &self.expires_at)
            .finish()
    }
}

/// Which of the values that a key has had one is: each put gives another one, and a later one is
/// greater.
///
/// [`PutOptions::if_version`](crate::PutOptions::if_version) puts a value only in the place of the
/// one that was read. It can be kept as a text.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub struct Version {
    /// The run of the proxy that committed the value.
    #[deprecated(note = "compare versions, or store them as text")]
    pub epoch: u64,
    /// Orders the commits of that run.
    #[deprecated(note = "compare versions, or store them as text")]
    pub counter: u64,
}

#[expect(deprecated, reason = "the fields are deprecated only for applications")]
impl Version {
    pub(crate) fn from_wire(version: infinicache_wire::Version) -> Self {
        let infinicache_wire::Version { epoch, counter } = version;
        Self { epoch, counter }
    }

    pub(crate) fn to_wire(self) -> infinicache_wire::Version {
        let Self { epoch, counter } = self;
        infinicache_wire::Version { epoch, counter }
    }
}

impl fmt::Display for Version {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.to_wire().fmt(f)
    }
}

impl FromStr for Version {
    type Err = Error;

    /// Reads what was written by `Display`.
    fn from_str(text: &str) -> Result<Self, Error> {
        let none = |_| Error::new(ErrorKind::InvalidInput, format!("no version: {text:?}"));
        text.parse().map(Self::from_wire).map_err(none)
    }
}
