//! Keeps a lower bound on the number of host failures that all stored values survive.
//!
//! A write, a move or a loss lowers the bound immediately. Only a survey of all values raises it.

use std::sync::atomic::{AtomicUsize, Ordering::SeqCst};

use parking_lot::Mutex;

/// The number of host failures that the weakest value survives.
#[derive(Debug)]
pub(crate) struct HostTolerance {
    /// The minimum until the last survey began, or `None` before the first has ended.
    surveyed: Mutex<Option<usize>>,
    /// The minimum since then.
    recent: AtomicUsize,
}

/// The number of host failures that all values survive, if it is known.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Tolerance {
    /// The values have not been surveyed yet.
    Unknown,
    /// No value depends on a node.
    Empty,
    /// Every value survives this many host failures.
    AtLeast(usize),
}

impl Default for HostTolerance {
    fn default() -> Self {
        Self {
            surveyed: Mutex::new(None),
            recent: AtomicUsize::new(usize::MAX),
        }
    }
}

impl HostTolerance {
    /// Records that a value survives `losses` host failures. The catalog must already show that.
    pub(crate) fn record(&self, losses: usize) {
        // Every commit comes here, and few need to write to the shared cache line.
        if losses < self.recent.load(SeqCst) {
            self.recent.fetch_min(losses, SeqCst);
        }
    }

    /// Returns whether nothing needs to be recorded until the next survey begins.
    pub(crate) fn is_exhausted(&self) -> bool {
        self.recent.load(SeqCst) == 0
    }

    /// Replaces the bound with the result of `weakest`, which examines all values. Surveys must not
    /// overlap.
    pub(crate) fn survey(&self, weakest: impl FnOnce() -> Option<usize>) {
        {
            let mut surveyed = self.surveyed.lock();
            let recent = self.recent.swap(usize::MAX, SeqCst);
            *surveyed = surveyed.map(|it| it.min(recent));
        }
        let weakest = weakest().unwrap_or(usize::MAX);
        *self.surveyed.lock() = Some(weakest);
    }

    pub(crate) fn get(&self) -> Tolerance {
        let surveyed = self.surveyed.lock();
        match surveyed.map(|it| it.min(self.recent.load(SeqCst))) {
            None => Tolerance::Unknown,
            Some(usize::MAX) => Tolerance::Empty,
            Some(losses) => Tolerance::AtLeast(losses),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn survey_hides_no_change_before_or_during_it() {
        let tolerance = HostTolerance::default();
        tolerance.record(2);
        assert_eq!(tolerance.get(), Tolerance::Unknown);
        tolerance.survey(|| None);
        assert_eq!(tolerance.get(), Tolerance::Empty);
        tolerance.record(0);
        tolerance.survey(|| {
            assert_eq!(tolerance.get(), Tolerance::AtLeast(0));
            tolerance.record(1);
            Some(2)
        });
        assert_eq!(tolerance.get(), Tolerance::AtLeast(1));
    }
}
