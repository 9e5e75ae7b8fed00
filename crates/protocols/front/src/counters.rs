//! What has happened to sessions whose proxy was lost.

use infinicache_wire::Version;
use parking_lot::{Mutex, MutexGuard};
use prometheus_client::{
    metrics::{counter::Counter, gauge::Gauge},
    registry::Registry,
};
use tracing::info;

/// What all sessions of a front have in common.
#[derive(Debug, Default)]
pub struct Counters {
    /// Sessions that went on at another proxy, or another run of it.
    pub moved: Counter,
    /// Commands that were sent again.
    pub repeated: Counter,
    /// Commands whose outcome is unknown.
    pub in_doubt: Counter,
    /// Commands that were refused because there was no proxy for too long.
    pub refused: Counter,
    /// Sessions that wait for a proxy.
    pub waiting: Gauge,
    /// The latest commit that any proxy has told.
    committed: Mutex<Version>,
}

/// A session that waits for a proxy, until this is dropped.
#[derive(Debug)]
pub(crate) struct Waiting<'a>(&'a Counters);

impl Counters {
    /// Shows them among other metrics.
    pub fn register(&self, registry: &mut Registry) {
        let help = "Sessions that went on at another proxy";
        registry.register("sessions_moved", help, self.moved.clone());
        let help = "Sessions that wait for a proxy";
        registry.register("sessions_waiting", help, self.waiting.clone());
        let help = "Commands that were sent again to another proxy";
        registry.register("commands_repeated", help, self.repeated.clone());
        let help = "Commands whose outcome is unknown, as the proxy was lost before it answered";
        registry.register("commands_in_doubt", help, self.in_doubt.clone());
        let help = "Commands that were refused because no proxy led for too long";
        registry.register("commands_refused", help, self.refused.clone());
    }

    /// A proxy has told of this commit.
    pub(crate) fn reached(&self, committed: Version) {
        let mut latest = self.latest();
        *latest = committed.max(*latest);
    }

    /// A commit that was the last one a moment ago: what is sent now comes after it.
    pub(crate) fn committed(&self) -> Version {
        *self.latest()
    }

    /// A session begins to wait for another proxy.
    pub(crate) fn wait(&self) -> Waiting<'_> {
        self.waiting.inc();
        Waiting(self)
    }

    fn latest(&self) -> MutexGuard<'_, Version> {
        // It is replaced as a whole.
        self.committed.lock()
    }
}

impl Drop for Waiting<'_> {
    fn drop(&mut self) {
        let counters = self.0;
        if counters.waiting.dec() == 1 {
            info!(
                moved = counters.moved.get(),
                repeated = counters.repeated.get(),
                in_doubt = counters.in_doubt.get(),
                refused = counters.refused.get(),
                "no session waits for a proxy any more"
            );
        }
    }
}
