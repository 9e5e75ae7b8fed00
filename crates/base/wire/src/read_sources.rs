//! Where the bytes of reads came from, and how that reaches the leader's statistics.
//!
//! The leader counts a short read when it is looked up. A [long](crate::s3_direct::is_long_read) one may be canceled, or share its fetches
//! with other reads, so its gateway reports the bytes that it has delivered. A mirror does so for all reads. A client
//! that reads from the nodes sends its gateway or mirror a [`DirectRead`].

use std::{
    ops::{AddAssign, Index, IndexMut},
    time::Duration,
};

use serde::{Deserialize, Serialize};

use crate::{NodeClass, json};

/// The header of a response with the [source](ReadSource::name) of its first bytes.
pub const SOURCE_HEADER: &str = "x-infinicache-source";

/// The header of a response with the time at which the cache got its first bytes from an origin, in Unix microseconds.
pub const FETCHED_HEADER: &str = "x-infinicache-fetched";

/// The header of a read whose client will report what it reads from the nodes. Its value is 1.
pub const WILL_REPORT_HEADER: &str = "x-infinicache-will-report";

/// The header of a `HEAD` request with a [`DirectRead`] of the object, as JSON.
pub const DIRECT_READ_HEADER: &str = "x-infinicache-direct-read";

/// The most bytes in one [`DirectRead`]. No host reads as much in the seconds that a report covers.
const MAX_DIRECT_BYTES: u64 = 1 << 40;

/// A place from which a read gets bytes.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum ReadSource {
    /// The memory of a node, a proxy or a front.
    Memory,
    /// A node of the class `disk`.
    Disk,
    /// The backing store.
    Store,
    /// The object's origin, or a mirror's upstream.
    Origin,
}

impl ReadSource {
    /// All sources, from the fastest to the slowest.
    pub const ALL: [Self; 4] = [Self::Memory, Self::Disk, Self::Store, Self::Origin];

    /// Returns the source for nodes whose class has `level`.
    pub fn of_level(level: u8) -> Self {
        if level == NodeClass::Disk.level() {
            Self::Disk
        } else {
            Self::Memory
        }
    }

    /// Returns the name in headers and labels.
    pub fn name(self) -> &'static str {
        match self {
            Self::Memory => "memory",
            Self::Disk => "disk",
            Self::Store => "store",
            Self::Origin => "origin",
        }
    }

    /// Returns the source that has `name`.
    pub fn from_name(name: &[u8]) -> Option<Self> {
        let mut sources = Self::ALL.into_iter();
        sources.find(|source| source.name().as_bytes() == name)
    }
}

/// A number of bytes for each [`ReadSource`].
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct SourceBytes {
    memory: u64,
    disk: u64,
    store: u64,
    origin: u64,
}

impl SourceBytes {
    /// Returns `bytes` that all came from `source`.
    pub fn of(source: ReadSource, bytes: u64) -> Self {
        let mut all = Self::default();
        all[source] = bytes;
        all
    }

    /// Returns the sum over all sources.
    pub fn total(&self) -> u64 {
        let bytes = ReadSource::ALL.map(|source| self[source]);
        bytes.into_iter().fold(0, u64::saturating_add)
    }

    /// Removes up to `bytes`, from the fastest source first, and returns them.
    pub fn take(&mut self, mut bytes: u64) -> Self {
        let mut taken = Self::default();
        for source in ReadSource::ALL {
            taken[source] = self[source].min(bytes);
            self[source] -= taken[source];
            bytes -= taken[source];
        }
        taken
    }

    /// Returns the same total, of which `origin` bytes came from the origin, or all if there are fewer.
    ///
    /// A reader cannot know that figure: a page that was fetched ahead for it looks cached, and a fetch that it has
    /// shared with other readers looks like its own. The bytes of a shared fetch count as memory.
    #[must_use]
    pub fn with_origin(mut self, origin: u64) -> Self {
        let claimed = std::mem::take(&mut self.origin);
        self.memory = self.memory.saturating_add(claimed.saturating_sub(origin));
        self.origin = claimed.min(origin) + self.take(origin.saturating_sub(claimed)).total();
        self
    }
}

impl Index<ReadSource> for SourceBytes {
    type Output = u64;

    fn index(&self, source: ReadSource) -> &u64 {
        match source {
            ReadSource::Memory => &self.memory,
            ReadSource::Disk => &self.disk,
            ReadSource::Store => &self.store,
            ReadSource::Origin => &self.origin,
        }
    }
}

impl IndexMut<ReadSource> for SourceBytes {
    fn index_mut(&mut self, source: ReadSource) -> &mut u64 {
        match source {
            ReadSource::Memory => &mut self.memory,
            ReadSource::Disk => &mut self.disk,
            ReadSource::Store => &mut self.store,
            ReadSource::Origin => &mut self.origin,
        }
    }
}

impl AddAssign for SourceBytes {
    fn add_assign(&mut self, other: Self) {
        for source in ReadSource::ALL {
            self[source] = self[source].saturating_add(other[source]);
        }
    }
}

/// Some reads of one object, and the bytes that they have delivered.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Delivered {
    /// The reads whose bytes were all cached. A gateway reports none, because its lookups count them.
    pub hits: u64,
    /// The other reads.
    pub misses: u64,
    /// The bytes, by the source that their readers saw.
    pub bytes: SourceBytes,
}

impl Delivered {
    /// Returns the counts for one read of `bytes`.
    pub fn of_one(is_hit: bool, bytes: SourceBytes) -> Self {
        Self {
            hits: is_hit.into(),
            misses: (!is_hit).into(),
            bytes,
        }
    }
}

/// A client's reads of one object from the nodes since its last report.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct DirectRead {
    /// The bytes, by the class of their nodes.
    pub bytes: SourceBytes,
    /// The time from the start of the first of these reads to the first reply of a node.
    pub first_byte: Duration,
    /// The time from that start to the end of the last read.
    pub time: Duration,
}

impl DirectRead {
    /// Returns the value of [`DIRECT_READ_HEADER`].
    pub fn to_header(&self) -> String {
        String::from_utf8_lossy(&json::to_bytes(self)).into_owned()
    }

    /// Parses the value of [`DIRECT_READ_HEADER`]. Returns `None` if it is invalid or impossibly large.
    pub fn from_header(value: &[u8]) -> Option<Self> {
        let read: Self = serde_json::from_slice(value).ok()?;
        let is_possible = read.bytes.total() <= MAX_DIRECT_BYTES
            && read.first_byte <= read.time
            && read.time <= Duration::from_secs(3600);
        is_possible.then_some(read)
    }
}

#[cfg(test)]
mod tests {
    use proptest::{prelude::*, test_runner::RngSeed};

    use super::*;

    fn source_bytes(bytes: [u32; 4]) -> SourceBytes {
        let mut all = SourceBytes::default();
        for (source, bytes) in ReadSource::ALL.into_iter().zip(bytes) {
            all[source] = bytes.into();
        }
        all
    }

    #[test]
    fn impossible_reports_are_ignored() {
        for header in [
            "",
            r#"{"bytes":{"disk":18446744073709551615,"memory":1}}"#,
            r#"{"first_byte":{"secs":2,"nanos":0}}"#,
            r#"{"time":{"secs":18446744073709551615,"nanos":4000000000}}"#,
        ] {
            assert_eq!(DirectRead::from_header(header.as_bytes()), None, "{header}");
        }
    }

    proptest! {
        #![proptest_config(ProptestConfig { rng_seed: RngSeed::Fixed(1), ..ProptestConfig::default() })]

        #[test]
        fn correction_counts_each_byte_once(bytes: [u32; 4], origin in 0..1_u64 << 34) {
            let seen = source_bytes(bytes);
            let corrected = seen.with_origin(origin);
            prop_assert_eq!(corrected.total(), seen.total());
            prop_assert_eq!(corrected[ReadSource::Origin], origin.min(seen.total()));
            prop_assert_eq!(seen.with_origin(seen[ReadSource::Origin]), seen);
        }

        #[test]
        fn report_survives_its_header(bytes: [u32; 4], micros in 0..1_000_000_000_u64) {
            let time = Duration::from_micros(micros);
            let read = DirectRead { bytes: source_bytes(bytes), first_byte: time / 2, time };
            prop_assert_eq!(DirectRead::from_header(read.to_header().as_bytes()), Some(read));
        }
    }
}
