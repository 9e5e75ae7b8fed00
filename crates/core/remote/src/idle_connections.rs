//! Keeps connections to a proxy between requests, and closes those that a burst has left behind.

use std::{
    pin::pin,
    sync::{Arc, Weak},
    time::{Duration, Instant},
};

use infinicache_host::{clock, task};
use parking_lot::Mutex;
use tokio::{sync::Notify, time};

use crate::connection::Connection;

/// How long a connection stays open unused. Other clients wait longer than this for a full proxy.
const IDLE_TIMEOUT: Duration = Duration::from_secs(3);

/// The number of connections that stay open anyway: 768 for the three databases of 128 fronts.
const KEPT: usize = 2;

/// A connection, and the generation in which it was opened.
pub(crate) type Pooled = (Connection, u64);

/// The connections of one pool that carry no request.
#[derive(Debug, Default)]
pub(crate) struct IdleConnections {
    state: Mutex<State>,
    changed: Notify,
}

#[derive(Debug, Default)]
struct State {
    /// Each connection with the time of its last use, oldest first.
    idle: Vec<(Pooled, Instant)>,
    /// The number of connections that carry a request.
    in_use: usize,
    is_closing: bool,
}

/// A guard that counts a connection as in use.
pub(crate) struct InUse<'a>(&'a IdleConnections);

impl IdleConnections {
    pub(crate) fn len(&self) -> usize {
        self.state.lock().idle.len()
    }

    pub(crate) fn count_in_use(&self) -> InUse<'_> {
        self.state.lock().in_use += 1;
        InUse(self)
    }

    pub(crate) fn push(self: &Arc<Self>, pooled: Pooled) {
        let mut state = self.state.lock();
        state.idle.push((pooled, clock::now()));
        if state.idle.len() > KEPT && !state.is_closing {
            state.is_closing = true;
            task::spawn(close_unused(Arc::downgrade(self)));
        }
        self.changed.notify_one();
    }

    /// Takes the most recently used connection that still appears to be open, and closes those that
    /// `is_current` rejects.
    pub(crate) fn take(&self, is_current: impl Fn(&Pooled) -> bool) -> Option<Pooled> {
        let idle = &mut self.state.lock().idle;
        idle.retain(|(pooled, _)| is_current(pooled));
        while let Some((pooled, _)) = idle.pop() {
            if pooled.0.is_reusable() {
                return Some(pooled);
            }
        }
        None
    }

    /// Like [`Self::take`], but waits as long as any connection is in use. Each request has a deadline.
    pub(crate) async fn wait(&self, is_current: impl Fn(&Pooled) -> bool) -> Option<Pooled> {
        loop {
            let mut changed = pin!(self.changed.notified());
            changed.as_mut().enable();
            // In this order, because a connection is pushed before its guard is dropped.
            let is_last_chance = self.state.lock().in_use == 0;
            let taken = self.take(&is_current);
            if taken.is_some() || is_last_chance {
                return taken;
            }
            changed.await;
        }
    }
}

impl Drop for InUse<'_> {
    fn drop(&mut self) {
        let mut state = self.0.state.lock();
        state.in_use -= 1;
        if state.in_use == 0 && state.idle.is_empty() {
            self.0.changed.notify_waiters();
        }
    }
}

async fn close_unused(pool: Weak<IdleConnections>) {
    loop {
        time::sleep(IDLE_TIMEOUT / 3).await;
        let Some(pool) = pool.upgrade() else { return };
        let mut state = pool.state.lock();
        let unused = state
            .idle
            .partition_point(|(_, used)| clock::now() >= *used + IDLE_TIMEOUT);
        let surplus = state.idle.len().saturating_sub(KEPT);
        state.idle.drain(..unused.min(surplus));
        if state.idle.len() <= KEPT {
            state.is_closing = false;
            return;
        }
    }
}
