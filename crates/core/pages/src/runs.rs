//! Detects a sequence of range requests that scans an object, whichever connections they use.

use std::{collections::VecDeque, ops::Range};

use infinicache_wire::Version;
use parking_lot::Mutex;

/// The number of runs that are remembered.
const CAPACITY: usize = 64;

/// The most recent runs of adjacent ranges, oldest first.
#[derive(Debug, Default)]
pub(crate) struct Runs(Mutex<VecDeque<(Version, Range<u64>)>>);

impl Runs {
    /// Records a request, and returns the number of bytes that were read directly before it.
    pub(crate) fn extend(&self, object: Version, range: &Range<u64>) -> u64 {
        let mut runs = self.0.lock();
        let continued = runs
            .iter()
            .position(|(id, run)| *id == object && run.end == range.start);
        let before = continued.and_then(|at| runs.remove(at));
        let start = before.map_or(range.start, |(_, run)| run.start);
        if runs.len() == CAPACITY {
            runs.pop_front();
        }
        runs.push_back((object, start..range.end));
        range.start - start
    }
}
