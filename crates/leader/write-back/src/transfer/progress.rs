//! Counts each byte of a transfer as progress only once.

use std::{
    collections::BTreeMap,
    sync::{Arc, atomic::Ordering::Relaxed},
};

use parking_lot::Mutex;

use crate::backlog::Backlog;

/// A piece of work that a transfer may have to repeat.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Step {
    /// Sending the body that starts at this offset.
    Send(u64),
    /// Having the part with this number accepted.
    Part(u16),
    /// Comparing the origin's object with the entry.
    Compare,
}

/// The most bytes that each step of a transfer has reached. If repeated bytes were progress, writers
/// and `infinicache flush` would wait forever for an upload that never completes.
pub(super) struct Progress {
    backlog: Arc<Backlog>,
    reached: Mutex<BTreeMap<Step, u64>>,
}

impl Progress {
    pub(super) fn new(backlog: &Arc<Backlog>) -> Arc<Self> {
        Arc::new(Self {
            backlog: backlog.clone(),
            reached: Mutex::default(),
        })
    }

    /// Records that `step` has reached `bytes`, and returns whether that is further than before.
    pub(super) fn advance(&self, step: Step, bytes: u64) -> bool {
        let mut reached = self.reached.lock();
        let furthest = reached.entry(step).or_default();
        let is_new = bytes > *furthest;
        if is_new {
            *furthest = bytes;
            self.backlog.progress.fetch_add(1, Relaxed);
        }
        is_new
    }
}
