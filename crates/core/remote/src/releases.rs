//! Queues the releases of read leases, so that they travel with the next request to the leader.

use std::time::{Duration, Instant};

use parking_lot::Mutex;

use crate::connection::Owner;

/// How long a release waits for a request before it is sent on its own.
const MAX_DELAY: Duration = Duration::from_millis(5);

/// The maximum number of queued releases. The leases of further ones expire by themselves.
const MAX_QUEUED: usize = 4096;

/// A read lease that is no longer needed.
#[derive(Debug)]
pub(crate) struct Release {
    pub(crate) lease: u64,
    /// The generation in which it was granted. Another leader may use the same lease ID.
    pub(crate) generation: u64,
    /// Keeps the lease's connection open, if nothing else does.
    pub(crate) _owner: Option<Owner>,
}

/// The releases that have not been sent yet.
#[derive(Debug, Default)]
pub(crate) struct Releases(Mutex<Queue>);

#[derive(Debug, Default)]
struct Queue {
    releases: Vec<Release>,
    due: Option<Instant>,
}

impl Releases {
    /// Queues a release. Returns when the caller must send the queue, unless another caller will.
    pub(crate) fn push(&self, release: Release, now: Instant) -> Option<Instant> {
        let mut queue = self.0.lock();
        if queue.releases.len() < MAX_QUEUED {
            queue.releases.push(release);
        }
        let is_scheduled = queue.due.is_some_and(|due| now < due);
        (!is_scheduled).then(|| *queue.due.insert(now + MAX_DELAY))
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.0.lock().releases.is_empty()
    }

    /// Empties the queue, and returns the releases of `generation`.
    pub(crate) fn take(&self, generation: u64) -> Vec<Release> {
        let mut releases = std::mem::take(&mut self.0.lock().releases);
        releases.retain(|it| it.generation == generation);
        releases
    }
}
