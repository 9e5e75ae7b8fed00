//! What the witness says, and where it is kept.

use std::{fmt::Debug, io, time::Duration};

use futures_util::future::BoxFuture;
use infinicache_wire::RunId;
use serde::{Deserialize, Serialize};

/// What the witness says.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Record {
    /// The run of the proxy that leads, by its epoch.
    pub epoch: u64,
    /// And by its process.
    pub run: RunId,
    /// Who else can say so.
    pub electorate: Electorate,
    /// For how long that run relies on the record after it has written it, in milliseconds; 0 once
    /// it has given up the lead.
    pub lease_ms: u64,
    /// The pool's time, in milliseconds since 1970: a later run's clock is not behind it.
    pub told_ms: u64,
}

/// Who decides which run leads.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Electorate {
    /// There are no members: the witness alone.
    Nobody,
    /// The members, who have to be asked.
    Members,
    /// Those members that are left: the others are gone, as far as can be known, and were the
    /// majority.
    Minority,
}

/// Which state of the record was read or written: opaque.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Revision(pub String);

/// Where the record is kept.
pub trait Witness: Debug + Send + Sync {
    /// What it says, and which state that is; `None` if it was never written.
    ///
    /// # Errors
    ///
    /// If it cannot be reached, or read.
    fn read(&self) -> BoxFuture<'_, io::Result<Option<(Record, Revision)>>>;

    /// Writes it if it still is what it was at `expected`; which state that made, or `None` if
    /// it has changed.
    ///
    /// # Errors
    ///
    /// If it cannot be reached: then it may have been written all the same.
    fn compare_and_swap(
        &self,
        expected: Option<Revision>,
        record: Record,
    ) -> BoxFuture<'_, io::Result<Option<Revision>>>;

    /// For how long a run without members relies on it after it has written it.
    fn lease(&self) -> Duration;
}
