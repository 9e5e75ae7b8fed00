//! The witness's record, and the trait for storing it.

use std::{fmt::Debug, io, time::Duration};

use futures_util::future::BoxFuture;
use infinicache_wire::{RunId, ViewId};
use serde::{Deserialize, Serialize};

/// The record stored by the witness.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Record {
    /// The leader's epoch.
    pub epoch: u64,
    /// The ID of the leader's process.
    pub run: RunId,
    /// The party that decides who leads.
    pub electorate: Electorate,
    /// How long the leader relies on the record after writing it, in milliseconds. It is 0 after
    /// the leader has resigned.
    pub lease_ms: u64,
    /// The pool's time in Unix milliseconds. A newer leader keeps its clock at or above this.
    pub told_ms: u64,
    /// The state of the write-back buckets. Release 0.2 omits it.
    #[serde(default)]
    pub backlog: BacklogMark,
    /// The oldest view that a leader may accept. The nodes that later views left out may never have learned of
    /// those, so the older views that they report are stale. Releases before 0.4 omit it.
    #[serde(default)]
    pub min_view: ViewId,
}

/// What the next leader must know about unflushed writes if it does not find the nodes.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum BacklogMark {
    /// There are none, and none is accepted before the record changes.
    #[default]
    Empty,
    /// There may be some.
    Open,
    /// Some may have been lost, and nobody has acknowledged that.
    Lost,
}

/// The party that decides who leads.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Electorate {
    /// There are no members, so the witness alone decides.
    Nobody,
    /// The members decide, and must be queried.
    Members,
    /// The remaining members decide. So many are presumed lost that they are no quorum.
    Minority,
}

/// An opaque version of the record, for compare-and-swap.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Revision(pub String);

/// Storage for the witness's record.
pub trait Witness: Debug + Send + Sync {
    /// Returns the record and its revision, or `None` if it was never written.
    ///
    /// # Errors
    ///
    /// Fails if the storage is unreachable or the record is invalid.
    fn read(&self) -> BoxFuture<'_, io::Result<Option<(Record, Revision)>>>;

    /// Writes `record` if the current revision is `expected`. Returns the new revision, or `None`
    /// if the record has changed.
    ///
    /// # Errors
    ///
    /// Fails if the storage is unreachable. The record may have been written anyway.
    fn compare_and_swap(
        &self,
        expected: Option<Revision>,
        record: Record,
    ) -> BoxFuture<'_, io::Result<Option<Revision>>>;

    /// Returns how long a leader without members may rely on a record after writing it.
    fn lease(&self) -> Duration;
}
