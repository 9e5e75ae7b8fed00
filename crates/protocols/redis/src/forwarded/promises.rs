//! Records how long each front has promised to wait for the commands of a session.
//!
//! Times are those of this leader's monotonic clock, which fronts learn from it. So it does not
//! matter what the clocks of other hosts show.

use std::{
    sync::Arc,
    time::{Duration, Instant},
};

use infinicache_cache::Promise;
use infinicache_host::{clock, hash::HashMap, random};
use parking_lot::Mutex;

/// The promises of all forwarded sessions, by session ID.
pub(crate) struct Promises {
    began: Instant,
    by_session: Mutex<HashMap<u64, Promise>>,
}

/// The registration of one session's promise. Dropping it removes the session's ID.
pub(super) struct PromisedSession {
    /// Random, so that only the session's own front can extend the promise.
    pub(super) id: u64,
    promises: Arc<Promises>,
}

impl Promises {
    pub(crate) fn new() -> Self {
        Self {
            began: clock::boottime(),
            by_session: Mutex::default(),
        }
    }

    /// Registers a session whose front has promised nothing yet. Returns `None` without a random ID.
    pub(super) fn register(self: &Arc<Self>) -> Option<(PromisedSession, Promise)> {
        let id = random::u64().ok()?;
        let promise = Promise::new(self.began);
        self.by_session.lock().insert(id, promise.clone());
        let promises = self.clone();
        Some((PromisedSession { id, promises }, promise))
    }

    /// Extends the promise of a session `until` a [time](PromisedSession::time), if it is still open.
    pub(super) fn extend(&self, session: u64, until: u64) {
        if let Some(until) = self.began.checked_add(Duration::from_millis(until))
            && let Some(promise) = self.by_session.lock().get(&session)
        {
            promise.extend(until);
        }
    }
}

impl PromisedSession {
    /// Returns the time in milliseconds by which its front states promises.
    pub(super) fn time(&self) -> u64 {
        (clock::boottime() - self.promises.began).as_millis() as u64
    }
}

impl Drop for PromisedSession {
    fn drop(&mut self) {
        self.promises.by_session.lock().remove(&self.id);
    }
}
