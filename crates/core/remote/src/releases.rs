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

    /// Takes the releases of `generation`, and discards older ones. Newer ones stay queued, because
    /// a request may still use a connection from before the leader changed.
    pub(crate) fn take(&self, generation: u64) -> Sending<'_> {
        let mut queue = self.0.lock();
        let is_due = |it: &mut Release| it.generation <= generation;
        let mut releases = Vec::from_iter(queue.releases.extract_if(.., is_due));
        drop(queue);
        releases.retain(|it| it.generation == generation);
        Sending {
            queue: self,
            releases,
        }
    }
}

/// Releases on their way to the leader. They are queued again unless they are confirmed, because a
/// lost one would keep a deleted value in memory until its lease expires.
pub(crate) struct Sending<'a> {
    queue: &'a Releases,
    releases: Vec<Release>,
}

impl Sending<'_> {
    pub(crate) fn leases(&self) -> impl Iterator<Item = u64> {
        self.releases.iter().map(|it| it.lease)
    }

    /// Records that the leader has received them.
    pub(crate) fn confirm(mut self) {
        self.releases.clear();
    }
}

impl Drop for Sending<'_> {
    fn drop(&mut self) {
        if !self.releases.is_empty() {
            let queued = &mut self.queue.0.lock().releases;
            let room = MAX_QUEUED.saturating_sub(queued.len());
            queued.extend(self.releases.drain(..).take(room));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns a queue with a release for each generation, whose lease has the same number.
    fn queue(generations: &[u64]) -> Releases {
        let releases = Releases::default();
        for &generation in generations {
            let release = Release {
                lease: generation,
                generation,
                _owner: None,
            };
            releases.push(release, Instant::now());
        }
        releases
    }

    fn send(releases: &Releases, generation: u64) -> Vec<u64> {
        let sending = releases.take(generation);
        let leases = sending.leases().collect();
        sending.confirm();
        leases
    }

    #[test]
    fn old_connection_leaves_newer_releases_queued() {
        let releases = queue(&[1, 2, 3]);
        assert_eq!(send(&releases, 2), [2]);
        assert_eq!(send(&releases, 3), [3]);
        assert!(releases.is_empty());
    }

    #[test]
    fn unconfirmed_releases_are_sent_again() {
        let releases = queue(&[1]);
        drop(releases.take(1));
        assert_eq!(send(&releases, 1), [1]);
        assert!(releases.is_empty());
    }
}
