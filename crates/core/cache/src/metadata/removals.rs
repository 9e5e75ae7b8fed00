//! The latest values that are gone, with no other in their place.
//!
//! A command that a run of the proxy did not answer may have set a value, and another may have
//! removed it. If nothing that was committed since the command was sent has been removed, it did
//! not. So the proxy tells members the latest removal of this run with each chunk that they let go of,
//! and they tell the next run. What was evicted does not count: it may come back at any time.

use std::sync::atomic::{AtomicU64, Ordering::Relaxed};

use infinicache_wire::Version;
use parking_lot::{Mutex, MutexGuard};

/// The latest values that are gone.
#[derive(Debug, Default)]
pub(crate) struct Removals {
    /// The latest commit of this run that is.
    own: AtomicU64,
    /// Earlier runs had epochs below this one.
    epoch: AtomicU64,
    earlier: Mutex<Earlier>,
}

/// What earlier runs have committed, and is gone.
#[derive(Debug, Default)]
struct Earlier {
    /// The latest version that is gone; none if this run does not know.
    removed: Option<Version>,
    /// The latest one whose place was taken by a value of this run.
    replaced: Option<Version>,
}

impl Removals {
    /// This run follows others, and hears what is gone of what they have committed, if that is known.
    pub(crate) fn begin(&self, epoch: u64, removed: Option<Version>) {
        self.earlier().removed = removed;
        self.epoch.store(epoch, Relaxed);
    }

    /// A value is about to be removed.
    pub(crate) fn remove(&self, version: Version) {
        let mut earlier = self.earlier();
        let gone = if version.epoch < self.epoch.load(Relaxed) {
            Some(version)
        } else {
            self.own.fetch_max(version.counter, Relaxed);
            // It may have taken the place of any of those.
            earlier.replaced.take()
        };
        if let Some(removed) = &mut earlier.removed {
            *removed = gone.map_or(*removed, |gone| gone.max(*removed));
        }
    }

    /// A value is about to take the place of one.
    pub(crate) fn replace(&self, version: Version) {
        if version.epoch < self.epoch.load(Relaxed) {
            let replaced = &mut self.earlier().replaced;
            *replaced = Some(version).max(*replaced);
        }
    }

    /// The latest commit of this run that is gone.
    pub(crate) fn own(&self) -> u64 {
        self.own.load(Relaxed)
    }

    /// Whether all that earlier runs committed after a version is still there, or has been
    /// replaced.
    pub(crate) fn none_after(&self, version: Version) -> bool {
        let removed = self.earlier().removed;
        removed.is_some_and(|removed| removed <= version)
    }

    fn earlier(&self) -> MutexGuard<'_, Earlier> {
        self.earlier.lock()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn version(epoch: u64, counter: u64) -> Version {
        Version { epoch, counter }
    }

    #[test]
    fn a_run_that_follows_none_tells_what_is_gone_too() {
        let removals = Removals::default();
        removals.remove(version(1, 1));
        assert_eq!(removals.own(), 1);
    }

    #[test]
    fn the_proxy_keeps_what_earlier_runs_have_committed_apart_from_what_this_one_has() {
        let removals = Removals::default();
        assert!(!removals.none_after(version(1, 9)), "it is not known");
        removals.begin(2, Some(version(1, 5)));
        assert!(removals.none_after(version(1, 5)) && !removals.none_after(version(1, 4)));
        removals.replace(version(2, 9));
        removals.remove(version(2, 3));
        assert!(removals.none_after(version(1, 5)) && removals.own() == 3);
        removals.remove(version(1, 7));
        removals.remove(version(1, 6));
        assert!(removals.none_after(version(1, 7)) && !removals.none_after(version(1, 6)));
        assert_eq!(removals.own(), 3);
    }

    #[test]
    fn what_was_replaced_is_gone_once_a_value_of_this_run_is() {
        let removals = Removals::default();
        removals.begin(2, Some(version(1, 5)));
        removals.replace(version(1, 9));
        assert!(removals.none_after(version(1, 5)), "a value is there");
        removals.remove(version(2, 3));
        assert!(removals.none_after(version(1, 9)) && !removals.none_after(version(1, 8)));
    }
}
