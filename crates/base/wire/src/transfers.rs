//! The commands with which the leader hands bulk transfers to the other processes of its cache.
//!
//! ```text
//! IC.TRANSFER WorkerRequest      -> [Assignment, ...]   requires the pool secret
//! IC.WARM key [[start, end], ...] -> Warming, or null    fetches missing pages in the background
//! ```
//!
//! A *worker* keeps one [`Offer`] open, which the leader answers when it has tasks. Each task reads
//! immutable bytes, and writes them where nobody sees them until the leader commits them. So a late
//! worker is harmless. A task names its origin by a hash, and the worker uses its own credentials.

use std::{ops::Range, time::Duration};

use serde::{Deserialize, Serialize};

use crate::{
    MemberId, Version,
    control::{Located, Opened, Route, StoredExtent},
    pages::Record,
};

/// How long the leader holds an offer for which it has no task.
pub const OFFER_TIME: Duration = Duration::from_secs(5);

/// How often a worker reports on a running task.
pub const REPORT_INTERVAL: Duration = Duration::from_secs(1);

/// The buffer memory for one task: a stripe with its parity, and a share of the read-ahead.
pub const TASK_BYTES: usize = 4 << 20;

/// The most ranges in one `IC.WARM`. They also fit in one HTTP header.
pub const MAX_WARM_RANGES: usize = 200;

/// The argument of `IC.TRANSFER`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum WorkerRequest {
    /// Waits for tasks.
    Offer(Offer),
    /// Keeps or ends a task. It fails with `NOWRITE` if the leader no longer waits for that task.
    Report(Report),
    /// Returns all tasks of the worker with this ID.
    Leave(u64),
}

/// The resources of a worker.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Offer {
    /// A random ID.
    pub worker: u64,
    /// The number of tasks that it can run concurrently.
    pub slots: u16,
    /// The hashes of its origins and mirrors.
    pub origins: Vec<u64>,
}

/// A task and its ID, which no leader uses again.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Assignment {
    /// The ID.
    pub id: Version,
    /// The task.
    pub task: Task,
}

/// One transfer.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Task {
    /// Sends a page from its origin to the nodes.
    Fetch {
        /// The object.
        object: OriginObject,
        /// Its version.
        record: Record,
        /// The page number.
        index: u64,
        /// The write of the page.
        write: Opened,
    },
    /// Sends bytes from the nodes to an open multipart upload.
    Part {
        /// The object.
        object: OriginObject,
        /// The origin's ID of the upload.
        upload: String,
        /// The part number.
        number: u16,
        /// The bytes of the part, in order.
        extents: Vec<StoredExtent>,
    },
    /// Reconstructs chunks, and leaves them pending on other members.
    Rebuild {
        /// The value.
        source: Located,
        /// The index and the new member of each chunk.
        targets: Vec<(usize, MemberId)>,
        /// The routes to those members.
        routes: Vec<Route>,
    },
    /// Writes a value again, with another code or on other members.
    Rewrite {
        /// The value.
        source: Located,
        /// The write of the copy.
        write: Opened,
    },
    /// Downloads the file with this path and query through the worker's mirrors.
    Mirror(String),
}

/// An object at an origin. A worker whose policies map the key elsewhere declines.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct OriginObject {
    /// The stored key.
    pub key: Vec<u8>,
    /// The hash of the origin, as in [`Record::origin`].
    pub origin: u64,
    /// The part of the key that the origin gets.
    pub name: Vec<u8>,
}

/// The state of a task.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Report {
    /// The task's ID.
    pub task: Version,
    /// The bytes of a part that the origin has taken so far.
    pub bytes: u64,
    /// Set if the origin has throttled or timed out since the task began, to the pause that it asks for.
    pub pause_ms: Option<u32>,
    /// Set once the task has ended.
    pub outcome: Option<Outcome>,
}

/// The end of a task.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Outcome {
    /// It has succeeded. The text is the ETag of a part, and otherwise empty.
    Done(String),
    /// It has failed for this reason.
    Failed(String),
}

/// The reply to `IC.WARM` for an origin's object.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Warming {
    /// The bytes of the whole object that are not on the nodes.
    pub missing: u64,
    /// True while pages are being fetched, or wait for that.
    pub is_running: bool,
}

/// Encodes the first [`MAX_WARM_RANGES`] of `ranges` as the argument of `IC.WARM`.
pub fn encode_ranges(ranges: &[Range<u64>]) -> String {
    let pairs = ranges
        .iter()
        .take(MAX_WARM_RANGES)
        .map(|range| (range.start, range.end));
    serde_json::to_string(&Vec::from_iter(pairs)).expect("numbers serialize to JSON")
}

/// Parses the result of [`encode_ranges`].
pub fn parse_ranges(text: &[u8]) -> Option<Vec<Range<u64>>> {
    let pairs: Vec<(u64, u64)> = serde_json::from_slice(text).ok()?;
    (pairs.len() <= MAX_WARM_RANGES)
        .then(|| pairs.into_iter().map(|(start, end)| start..end).collect())
}
