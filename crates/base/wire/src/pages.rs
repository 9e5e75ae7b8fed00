//! The commands that read values which are not one object on the nodes: the pages of an origin's
//! object, and parked values.
//!
//! ```text
//! IC.PAGE key FindPage          -> PageReply     locates a page, or a batch of extents
//! IC.FETCH key FetchRequest     -> PageReply     leases a missing page, and stores it
//! IC.READ key ReadRequest       -> bulk string   the leader streams a range of one version
//! ```
//!
//! Requests and replies are JSON. Each request carries the object's [`Record`], so a read can
//! continue at the next leader.

use std::{ops::Range, time::Duration};

use serde::{Deserialize, Serialize};

use crate::id::{Version, WriteId};

/// The default size of a page, which is also the maximum.
pub const PAGE_BYTES: u64 = 8 << 20;

/// The minimum size of a page.
pub const MIN_PAGE_BYTES: u64 = 1 << 10;

/// The maximum size of an object.
pub const MAX_OBJECT_BYTES: u64 = 1 << 46;

/// How long the leader keeps the mirrors' responses after the last use of any mirror, if no mirrored
/// file has pages. This lets a download that has listed a model store its first page.
pub const KEEP_RESPONSES_WITHOUT_PAGES: Duration = Duration::from_secs(30);

/// The size of the blocks in which a page reaches its readers. The origin client reads in blocks of
/// the same size, or each would have to be copied.
const BLOCK_BYTES: u64 = 256 << 10;

/// How long a fetch lease lasts unless it is renewed.
pub const LEASE_TIME: Duration = Duration::from_secs(10);

/// The command that streams a range.
pub const READ: &str = "IC.READ";

/// The prefix of the error of `IC.READ` if the version no longer exists.
pub const CHANGED: &str = "CHANGED";

/// The prefix of the error of `IC.READ` if the origin or the backing store is unavailable.
pub const UPSTREAM: &str = "UPSTREAM";

/// The validator of an object whose readers supply its pages. No origin's validator equals it.
const SUPPLIED: &str = "S";

/// The description of one version of an object. It never changes.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Record {
    /// The version that the cache assigned when it first saw this version of the object.
    pub id: Version,
    /// The object's size in bytes.
    pub size: u64,
    /// The size of each page except the last.
    pub page_bytes: u64,
    /// A hash of the origin's URL, or `None` for a value of the cache itself.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub origin: Option<u64>,
    /// The origin's name for this version, such as its ETag.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub validator: Option<String>,
}

/// The source of the pages of an object that are not on the nodes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum PageSource {
    /// There is no other source than the cache's own extents or its backing store.
    Cache,
    /// An origin whose separately fetched ranges are known to belong together.
    OriginRanges,
    /// An origin from which the object must be read from its start.
    OriginInOnePass,
    /// The readers, who have the credentials. The leader cannot fetch any.
    Readers,
}

impl PageSource {
    /// Returns whether the object exists outside the cache.
    pub fn is_external(self) -> bool {
        self != Self::Cache
    }

    /// Returns whether missing pages can be fetched in any order.
    pub fn has_ranges(self) -> bool {
        matches!(self, Self::OriginRanges | Self::Readers)
    }
}

impl Record {
    /// The first character of a validator by which separately fetched ranges can be combined.
    pub const STRONG: char = 'R';

    /// The prefix of a strong validator that has more than the ETag, which then follows a space.
    pub const STRONG_REVISED: char = 'V';

    /// Returns the record by which the leader relays a value of the cache itself.
    pub fn of_value(id: Version, size: u64) -> Self {
        Self {
            id,
            size,
            page_bytes: PAGE_BYTES,
            origin: None,
            validator: None,
        }
    }

    /// Returns the record of an object that was [declared](FetchRequest::Declare).
    pub fn supplied(id: Version, size: u64, page_bytes: u64, origin: u64) -> Self {
        Self {
            id,
            size,
            page_bytes,
            origin: Some(origin),
            validator: Some(SUPPLIED.into()),
        }
    }

    /// Returns where pages come from that are not on the nodes. Released processes and the keys of
    /// stored pages encode that in `origin` and `validator`, which only this function interprets.
    pub fn source(&self) -> PageSource {
        match (self.origin, self.validator.as_deref()) {
            (None, _) => PageSource::Cache,
            (_, Some(SUPPLIED)) => PageSource::Readers,
            (_, Some(validator)) if validator.starts_with([Self::STRONG, Self::STRONG_REVISED]) => {
                PageSource::OriginRanges
            }
            _ => PageSource::OriginInOnePass,
        }
    }

    /// Returns the origin's ETag without quotes, if it identifies the bytes.
    pub fn strong_etag(&self) -> Option<&str> {
        let validator = self.validator.as_deref()?;
        let etag = match validator.strip_prefix(Self::STRONG_REVISED) {
            Some(revised) => revised.split_once(' ')?.1,
            None => validator.strip_prefix(Self::STRONG)?,
        };
        Some(etag.trim_matches('"'))
    }

    /// Returns whether the sizes are within their limits. The other methods require that.
    pub fn is_valid(&self) -> bool {
        (MIN_PAGE_BYTES..=PAGE_BYTES).contains(&self.page_bytes) && self.size <= MAX_OBJECT_BYTES
    }

    /// Returns the number of pages. An empty object has one empty page.
    pub fn pages(&self) -> u64 {
        self.size.div_ceil(self.page_bytes).max(1)
    }

    /// Returns the offsets of a page. The range is empty beyond the last page.
    pub fn page(&self, index: u64) -> Range<u64> {
        let start = index.saturating_mul(self.page_bytes).min(self.size);
        start..self.size.min(start + self.page_bytes)
    }

    /// Returns the number of the page that contains `offset`.
    pub fn page_of(&self, offset: u64) -> u64 {
        offset / self.page_bytes
    }

    /// Returns the numbers of the pages that overlap `range`.
    pub fn pages_of(&self, range: &Range<u64>) -> Range<u64> {
        if range.is_empty() {
            return 0..0;
        }
        self.page_of(range.start)..self.page_of(range.end - 1) + 1
    }

    /// Returns the size of a block. Blocks are aligned to the start of their page.
    pub fn block_bytes(&self) -> u64 {
        self.page_bytes.min(BLOCK_BYTES)
    }
}

/// The reason why a reader asks about a page.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Intent {
    /// It needs the page now.
    Read,
    /// It will need the page soon.
    ReadAhead,
    /// A later request may need the page, so fetch it only if it will be cached.
    Speculate,
    /// It wants the page only if it is stored.
    Peek,
    /// It needs the page now, and cannot read it from the nodes.
    Bypass,
}

/// Inclusive offsets as in `GETRANGE`. Negative ones count from the end.
///
/// The fields have no names because the wire format is an array: first and last byte.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Offsets(pub i64, pub i64);

impl Offsets {
    /// The offsets of a whole value.
    pub const ALL: Self = Self(0, -1);

    /// Offsets that select nothing, for a caller that needs only the metadata.
    pub const NONE: Self = Self(-1, -2);

    /// Returns the byte range in a value of `size` bytes. It is empty if they select nothing.
    pub fn range(self, size: u64) -> Range<u64> {
        let Self(start, end) = self;
        // Redis clamps an offset before the start of the value to the first byte, so (0, -9) of
        // "abc" is "a". The exception is two negative offsets in the wrong order.
        if size == 0 || (start < 0 && end < start) {
            return 0..0;
        }
        let last = i128::from(size) - 1;
        let position = |index: i64| match i128::from(index) {
            index @ ..0 => (last + 1 + index).max(0),
            index => index,
        };
        let (start, end) = (position(start), position(end).min(last));
        if start <= end {
            start as u64..end as u64 + 1
        } else {
            0..0
        }
    }
}

impl From<Range<u64>> for Offsets {
    fn from(range: Range<u64>) -> Self {
        if range.is_empty() {
            return Self::NONE;
        }
        let signed = |offset| i64::try_from(offset).unwrap_or(i64::MAX);
        Self(signed(range.start), signed(range.end - 1))
    }
}

/// The `RANGE` option of `IC.LOCATE`: the caller can read page by page, and will read these bytes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Wanted {
    /// The bytes that the caller will read.
    pub offsets: Offsets,
    /// See [`FindPage::database`].
    pub database: Option<u8>,
    /// True if the caller reports the bytes of a [long](crate::s3_direct::is_long_read) read itself.
    pub reports: bool,
}

/// A question about one page: the argument of `IC.PAGE`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct FindPage {
    /// The key's database, or `None` for the one that the connection has selected.
    pub database: Option<u8>,
    /// The object.
    pub record: Record,
    /// The page number.
    pub index: u64,
    /// The reason for the question.
    pub intent: Intent,
    /// The length of the whole read in bytes. Only the eviction of 0.2.0 uses it.
    pub length: u64,
    /// True to request direct routes to the members.
    pub direct: bool,
    /// Requests a batch of up to 32 extents instead of one stored page. An older leader ignores it,
    /// and locates one page.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub batch: Option<BatchRequest>,
}

/// A request for the locations of the next extents.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct BatchRequest {
    /// The bytes that are left to read. They start in the requested page.
    pub range: Range<u64>,
    /// See [`ReadRequest::write`]. A record with an origin needs none.
    pub write: Option<WriteId>,
}

/// The argument of `IC.FETCH`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum FetchRequest {
    /// Locates a page, and leases it to the connection if it is missing.
    Claim(FindPage),
    /// Extends a lease by [`LEASE_TIME`].
    Renew(u64),
    /// Opens the write of a leased page, which the caller completes with `IC.COMMIT`.
    Store {
        /// The lease.
        lease: u64,
        /// True to request direct routes to the members.
        direct: bool,
    },
    /// Ends a lease.
    End(u64),
    /// Adds the sender's fetches and reads of an object to the leader's statistics.
    Report {
        /// The number of bytes received from the origin.
        bytes: u64,
        /// True if a request to the origin has failed.
        failed: bool,
        /// The key's database, or `None` for the one that the connection has selected.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        database: Option<u8>,
        /// A read of a declared object by a mirror before 0.6.0: its length, and whether it was cached.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        read: Option<(u64, bool)>,
        /// The reads that the sender has served to its clients.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        delivered: Option<crate::read_sources::Delivered>,
    },
    /// Returns the record of an object that never changes and whose readers supply its pages, and
    /// creates it if necessary.
    Declare {
        /// The number that stands for its source in [`Record::origin`].
        origin: u64,
        /// The object's size in bytes.
        size: u64,
        /// A number that objects share if they are read together, such as the files of a model.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        group: Option<u64>,
        /// The name under which it is listed.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        label: Option<crate::contents::FileLabel>,
    },
    /// Deletes the pages of a declared object, if its record still has this ID.
    Discard(Version),
    /// Caches an object that the sender has written to its origin. An older leader refuses it.
    Adopt(Adoption),
}

/// The parts in the [hidden database](crate::HiddenDatabase::Uploads) that have bytes of an origin's
/// object. The object takes over their extents.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Adoption {
    /// The version that a lookup has found with the ETag of the write.
    pub version: Version,
    /// The start of the parts' keys.
    pub prefix: Vec<u8>,
    /// The parts to use, and where their bytes belong.
    pub runs: Vec<PartRun>,
}

/// Parts that follow each other both in the object and in the order of their keys.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct PartRun {
    /// The counter of the first part's version.
    pub first: u64,
    /// The offset of that part in the object.
    pub offset: u64,
    /// The number of parts.
    pub count: usize,
    /// The [digest](Self::digest) of their versions.
    pub digest: u64,
}

impl PartRun {
    /// The number of runs that always fit in one argument of a command.
    pub const MAX: usize = 500;

    /// Returns a number that changes if a part is replaced, added or removed.
    pub fn digest(versions: impl Iterator<Item = Version>) -> u64 {
        versions.fold(0, |digest: u64, version| {
            (digest ^ version.counter)
                .wrapping_mul(0x9e37_79b9_7f4a_7c15)
                .rotate_left(32)
        })
    }
}

/// The reply to [`FetchRequest::Declare`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Declared {
    /// The object.
    pub record: Record,
    /// The number of pages that are neither stored nor being fetched.
    pub missing: u64,
    /// The highest version of a page, if all pages are stored. It identifies their bytes, because a
    /// page that is fetched again gets a higher one.
    pub newest: Option<Version>,
    /// True if its pages are pinned. Earlier releases do not say.
    #[serde(default)]
    pub is_pinned: bool,
}

/// The argument of `IC.READ`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ReadRequest {
    /// See [`FindPage::database`].
    pub database: Option<u8>,
    /// The object.
    pub record: Record,
    /// The write of the value that was located. Its read lease keeps a replaced value readable.
    pub write: WriteId,
    /// The offsets to read.
    pub range: Range<u64>,
    /// The length of the whole read in bytes. See [`FindPage::length`].
    pub length: u64,
    /// True if the caller could not read a stored page from the nodes.
    pub bypass: bool,
}

/// The part of a [value reference](crate::front::ValueReference) that describes an origin's object
/// or a parked value.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct PagedReference {
    /// The key's database.
    pub database: u8,
    /// The key, including the tenant's prefix.
    pub key: Vec<u8>,
    /// The client's offsets, if a newer version may be sent in case this one no longer exists.
    pub offsets: Option<Offsets>,
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    proptest! {
        #[test]
        fn pages_partition_an_object(size in 0..50_000u64, page_bytes in MIN_PAGE_BYTES..9_000) {
            let (id, origin, validator) = (Version::default(), None, None);
            let record = Record { id, size, page_bytes, origin, validator };
            let mut end = 0;
            for index in 0..record.pages() {
                let page = record.page(index);
                prop_assert_eq!(page.start, end);
                prop_assert!(size == 0 || record.pages_of(&page) == (index..index + 1));
                end = page.end;
            }
            prop_assert_eq!(end, size);
            prop_assert!(record.page(u64::MAX).is_empty());
        }

        #[test]
        fn offsets_of_a_range_select_it(start in 0..99u64, end in 0..99u64, size in 0..99u64) {
            let selected = Offsets::from(start..end).range(size);
            prop_assert!(selected.eq(start..end.min(size)));
        }
    }
}
