//! Closes idle client connections on request, so that their clients reconnect to another server.

use std::{
    ops::RangeInclusive,
    sync::{
        Arc,
        atomic::{AtomicUsize, Ordering::Relaxed},
    },
    time::{Duration, Instant},
};

use infinicache_host::{clock, watch};

/// A request to close idle connections.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ShedRequest {
    /// Maximum number of connections to close before the next request.
    pub count: usize,
    /// Only connections accepted in this period are closed.
    pub accepted: RangeInclusive<Instant>,
    /// The minimum idle time.
    pub idle: Duration,
}

/// The set of a process's client connections. Clones share the set.
#[derive(Clone, Debug, Default)]
pub struct Shedder {
    shared: Arc<Shared>,
}

#[derive(Debug, Default)]
struct Shared {
    clients: AtomicUsize,
    /// Number of connections that may still be closed for the current request.
    permits: AtomicUsize,
    request: watch::Sender<Option<ShedRequest>>,
}

/// A client connection, counted until this is dropped.
#[derive(Debug)]
pub struct ClientSlot {
    shared: Arc<Shared>,
    accepted: Instant,
    progress: u64,
    /// The first check at which `progress` was unchanged.
    idle_since: Option<Instant>,
}

impl Shedder {
    /// Counts a connection that was just accepted.
    pub fn enter(&self) -> ClientSlot {
        self.shared.clients.fetch_add(1, Relaxed);
        ClientSlot {
            shared: self.shared.clone(),
            accepted: clock::now(),
            progress: 0,
            idle_since: None,
        }
    }

    /// Returns the number of client connections.
    pub fn clients(&self) -> usize {
        self.shared.clients.load(Relaxed)
    }

    /// Replaces the previous request. Connections only measure their idle time when a request
    /// arrives, so the caller must repeat it.
    pub fn request(&self, request: Option<ShedRequest>) {
        let count = request.as_ref().map_or(0, |it| it.count);
        self.shared.permits.store(count, Relaxed);
        if count > 0 {
            self.shared.request.send_replace(request);
        }
    }

    /// Returns a receiver that changes whenever idle connections should check
    /// [`ClientSlot::should_close`].
    pub fn requests(&self) -> watch::Receiver<Option<ShedRequest>> {
        self.shared.request.subscribe()
    }
}

impl ClientSlot {
    /// Returns whether the connection must close now, and counts it against the request if so.
    ///
    /// `progress` must change with each command. `is_stateless` returns whether the client would
    /// lose nothing by reconnecting.
    pub fn should_close(&mut self, progress: u64, is_stateless: impl FnOnce() -> bool) -> bool {
        let permits = &self.shared.permits;
        if permits.load(Relaxed) == 0 {
            return false;
        }
        if std::mem::replace(&mut self.progress, progress) != progress {
            self.idle_since = None;
            return false;
        }
        let now = clock::now();
        let idle = now - *self.idle_since.get_or_insert(now);
        let request = self.shared.request.borrow();
        request.is_some_and(|it| it.accepted.contains(&self.accepted) && idle >= it.idle)
            && is_stateless()
            && permits
                .try_update(Relaxed, Relaxed, |left| left.checked_sub(1))
                .is_ok()
    }
}

impl Drop for ClientSlot {
    fn drop(&mut self) {
        self.shared.clients.fetch_sub(1, Relaxed);
    }
}

#[cfg(test)]
mod tests {
    use tokio::time;

    use super::*;

    const IDLE: Duration = Duration::from_secs(5);

    #[tokio::test(start_paused = true)]
    async fn closes_only_requested_idle_stateless_connections() {
        let shedder = Shedder::default();
        let early = shedder.enter();
        time::advance(IDLE).await;
        let [busy, stateful, one, other] = [(); 4].map(|()| shedder.enter());
        let mut slots = [early, busy, stateful, one, other];
        shedder.request(Some(ShedRequest {
            count: 1,
            accepted: clock::now()..=clock::now(),
            idle: IDLE,
        }));
        for (round, expected) in [(1, vec![]), (2, vec![3]), (3, vec![])] {
            let closes = |at: &usize| {
                let progress = if *at == 1 { round } else { 0 };
                slots[*at].should_close(progress, || *at != 2)
            };
            assert_eq!((0..5).filter(closes).collect::<Vec<_>>(), expected);
            time::advance(IDLE).await;
        }
        assert_eq!(shedder.clients(), 5);
        drop(slots);
        assert_eq!(shedder.clients(), 0);
    }
}
