//! The arguments of `IC.TRANSFER` and `IC.WARM`.

use std::ops::Range;

use serde::{Deserialize, Serialize};

use crate::Version;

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
