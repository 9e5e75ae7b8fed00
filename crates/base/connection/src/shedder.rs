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

/// Which connections may be closed.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ShedRequest {
    /// How many at most, until the next request.
    pub count: usize,
    /// When they must have been accepted.
    pub accepted: RangeInclusive<Instant>,
    /// For how long they must have been idle.
    pub idle: Duration,
}

/// The client connections of a process. Clones share them.
#[derive(Clone, Debug, Default)]
pub struct Shedder(Arc<Shared>);

#[derive(Debug, Default)]
struct Shared {
    clients: AtomicUsize,
    /// What is left of the request's count.
    permits: AtomicUsize,
    request: watch::Sender<Option<ShedRequest>>,
}

/// A client connection, counted until this is dropped.
#[derive(Debug)]
pub struct ClientSlot {
    shared: Arc<Shared>,
    accepted: Instant,
    progress: u64,
    /// When the same progress was first seen again.
    idle_since: Option<Instant>,
}

impl Shedder {
    /// Counts a connection that was just accepted.
    pub fn enter(&self) -> ClientSlot {
        self.0.clients.fetch_add(1, Relaxed);
        ClientSlot {
            shared: self.0.clone(),
            accepted: clock::now(),
            progress: 0,
            idle_since: None,
        }
    }

    /// Returns the number of client connections.
    pub fn clients(&self) -> usize {
        self.0.clients.load(Relaxed)
    }

    /// Replaces the previous request. Connections notice their idle time only when they are asked, so
    /// a request has to be repeated.
    pub fn request(&self, request: Option<ShedRequest>) {
        let count = request.as_ref().map_or(0, |it| it.count);
        self.0.permits.store(count, Relaxed);
        if count > 0 {
            self.0.request.send_replace(request);
        }
    }

    /// Returns a receiver that changes whenever idle connections should check
    /// [`ClientSlot::should_close`].
    pub fn requests(&self) -> watch::Receiver<Option<ShedRequest>> {
        self.0.request.subscribe()
    }
}

impl ClientSlot {
    /// Returns whether the connection must close now, and counts it against the request if so.
    ///
    /// `progress` has to change with each command. `is_stateless` says whether the client would lose
    /// nothing by reconnecting.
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
                .fetch_update(Relaxed, Relaxed, |left| left.checked_sub(1))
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
    async fn only_as_many_idle_stateless_connections_close_as_were_requested() {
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
