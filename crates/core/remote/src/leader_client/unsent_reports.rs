//! The fetches and reads that the leader has not been told about.

use std::collections::BTreeMap;

use bytes::Bytes;
use infinicache_wire::read_sources::Delivered;

/// The counts that have not been sent, by the number of a database and a key.
pub(crate) type UnsentReports = BTreeMap<(Option<u8>, Bytes), Counts>;

/// The counts for one object.
#[derive(Debug, Default)]
pub(crate) struct Counts {
    /// The bytes that its origin has sent.
    pub(crate) fetched: u64,
    pub(crate) has_failed: bool,
    pub(crate) delivered: Option<Delivered>,
}
