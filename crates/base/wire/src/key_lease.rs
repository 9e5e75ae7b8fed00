//! Key leases, which let a front read a value again without asking the leader.
//!
//! A *holder* renews its *session* with one `IC.LEASE` after another. The leader holds each back until
//! it has something to revoke, or for [`RENEWAL_INTERVAL`].
//!
//! ```text
//! holder                                      leader
//!   |-- IC.LEASE ------------------------------>|
//!   |<- session, valid for 500 ms --------------|
//!   |-- IC.LEASE ------------------------------>|  held back
//!   |-- IC.LOCATE key ... LEASE holder -------->|
//!   |<- location, with a grant -----------------|
//!   |                                           |<- SET key
//!   |<- the key is revoked ---------------------|
//!   |-- IC.LEASE, which acknowledges that ----->|  or the session expires
//!   |                                           |-> the change becomes visible
//! ```
//!
//! A grant counts only while its session is valid, and a session never outlasts the leader's own
//! lease. A holder counts each duration from before it sent its request.

use std::{ops::Range, time::Duration};

use serde::{Deserialize, Serialize};

use crate::Version;

/// The option of `IC.LOCATE` and `IC.FRONT` that asks for leases, and precedes the holder's ID.
pub const OPTION: &str = "LEASE";

/// How long a renewal extends a session, and so the longest that a silent holder delays a change.
pub const SESSION_TIME: Duration = Duration::from_millis(500);

/// How long the leader holds a renewal back if it has nothing to revoke.
pub const RENEWAL_INTERVAL: Duration = Duration::from_millis(100);

/// The maximum number of entries for reads in a [`Renewal`].
pub const MAX_REPORTS: usize = 8192;

/// The argument of `IC.LEASE`.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Renewal {
    /// The holder's random ID.
    pub holder: u64,
    /// The session of the last reply, if any.
    pub session: Option<Version>,
    /// The [sequence number](Renewed::sequence) of that reply, whose revocations have been applied.
    pub acknowledged: u64,
    /// The reads since the last renewal, for eviction and statistics.
    pub reads: Vec<LeasedReads>,
    /// More reads, whose bytes the holder [reports](crate::read_sources) as it delivers them.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub reported_reads: Vec<LeasedReads>,
    /// True if the holder has dropped all leases, and never uses this session again.
    pub is_last: bool,
}

/// A [key's ID](Grant::key), a range of its value, and how often that was read.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct LeasedReads(pub u64, pub Range<u64>, pub u32);

/// The reply to `IC.LEASE`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Renewed {
    /// The session. If it is another than before, all earlier grants are void.
    pub session: Version,
    /// How long the session is valid, in milliseconds from the arrival of the request.
    pub valid_ms: u32,
    /// The number of revocations in this session so far.
    pub sequence: u64,
    /// Those that have not been acknowledged.
    pub revoked: Vec<Revoked>,
}

/// The leases that a revocation ends.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Revoked {
    /// Those with this [key's ID](Grant::key).
    Key(u64),
    /// All of the session's.
    All,
}

/// The leader's promise to revoke a lease before its key changes.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Grant {
    /// The holder's session.
    pub session: Version,
    /// The session's [sequence number](Renewed::sequence) at the time. A holder that has seen a higher
    /// one ignores the grant, because its revocation may have overtaken it.
    pub sequence: u64,
    /// The ID by which revocations and reports name the key.
    pub key: u64,
    /// How long the lease lasts at most, in milliseconds.
    pub valid_ms: u32,
    /// For a forwarded `GET`, a number that is equal for clients with the same keys and permissions.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub scope: Option<u64>,
}
