//! Decides when a request to an origin may start.

use std::{
    collections::BTreeMap,
    sync::Arc,
    time::{Duration, Instant},
};

use infinicache_host::clock;
use parking_lot::Mutex;
use tokio::{sync::Notify, time};

use crate::{error::OriginError, object::Priority};

const MAX_WAITERS: usize = 16_384;

/// How long read-ahead yields to demand. A client may be waiting for it by then.
const READ_AHEAD_DELAY: Duration = Duration::from_secs(2);

/// How long, in total, a caller may leave a body unread before it stops counting toward the limit.
/// Otherwise a few slow clients could block an origin for all others.
const MAX_UNREAD: Duration = Duration::from_secs(2);

/// The longest pause. If an origin asks for more, requests fail for this long instead of waiting.
pub(crate) const MAX_PAUSE: Duration = Duration::from_secs(60);

/// How long an origin may answer only with pauses before requests stop waiting.
pub(crate) const THROTTLE_TIMEOUT: Duration = Duration::from_secs(30);

/// How often a waiting request checks the conditions above.
const TICK: Duration = Duration::from_millis(500);

/// A position in the queue: when the request is due, and its unique number.
type Ticket = (Instant, u64);

/// The concurrency limit, queue and pauses of one origin.
#[derive(Debug)]
pub(crate) struct Limiter {
    limit: usize,
    timeout: Duration,
    state: Mutex<State>,
}

#[derive(Debug)]
struct State {
    /// The current limit. Throttling halves it, and each other response adds one.
    window: usize,
    active: BTreeMap<Ticket, Unread>,
    waiting: BTreeMap<Ticket, Arc<Notify>>,
    tickets: u64,
    /// When the latest pause was asked for, and when it ends.
    paused_at: Instant,
    paused_until: Instant,
    refuses_until: Instant,
    /// When the origin last sent a usable response or a part of a body.
    progressed: Instant,
}

/// How long a body has waited for its caller.
#[derive(Debug, Default)]
struct Unread {
    before: Duration,
    since: Option<Instant>,
}

impl Unread {
    fn total(&self, now: Instant) -> Duration {
        self.before + self.since.map_or(Duration::ZERO, |it| now - it)
    }
}

impl State {
    /// Starts as many waiting requests as the limit allows.
    fn dispatch(&mut self, now: Instant) {
        if self.waiting.is_empty() || now < self.paused_until {
            return;
        }
        self.active.retain(|_, it| it.total(now) < MAX_UNREAD);
        while let Some(next) = self.waiting.first_entry() {
            // Only read-ahead can be due in the future.
            let reserved = if next.key().0 > now {
                self.window / 4
            } else {
                0
            };
            if self.active.len() + reserved >= self.window {
                break;
            }
            let (ticket, started) = next.remove_entry();
            self.active.insert(ticket, Unread::default());
            started.notify_one();
        }
    }
}

impl Limiter {
    pub(crate) fn new(limit: usize, timeout: Duration) -> Arc<Self> {
        let now = clock::now();
        let state = Mutex::new(State {
            window: limit,
            active: BTreeMap::new(),
            waiting: BTreeMap::new(),
            tickets: 0,
            paused_at: now,
            paused_until: now,
            refuses_until: now,
            progressed: now,
        });
        Arc::new(Self {
            limit,
            timeout,
            state,
        })
    }

    /// Waits for a permit, for as long as the origin makes progress. `since` is the time of the
    /// request's first attempt, so that a retry keeps its place.
    pub(crate) async fn acquire(
        self: &Arc<Self>,
        priority: Priority,
        since: Instant,
    ) -> Result<Slot, OriginError> {
        let (queued, started) = (clock::now(), Arc::new(Notify::new()));
        let due = match priority {
            Priority::Demand | Priority::Metadata => since,
            Priority::ReadAhead => since + READ_AHEAD_DELAY,
        };
        let ticket = {
            let mut state = self.state.lock();
            if state.waiting.len() >= MAX_WAITERS {
                return Err(OriginError::Unavailable("too many waiting requests".into()));
            }
            state.tickets += 1;
            let ticket = (due, state.tickets);
            state.waiting.insert(ticket, started.clone());
            ticket
        };
        let limiter = self.clone();
        let slot = Slot { limiter, ticket };
        while let Some(next_check) = self.check(ticket, since, queued)? {
            let _ = time::timeout_at(next_check.into(), started.notified()).await;
        }
        Ok(slot)
    }

    /// Returns when to check a waiting request again, or `None` if it may start.
    fn check(
        &self,
        ticket: Ticket,
        since: Instant,
        queued: Instant,
    ) -> Result<Option<Instant>, OriginError> {
        let mut state = self.state.lock();
        let now = clock::now();
        state.dispatch(now);
        if !state.waiting.contains_key(&ticket) {
            return Ok(None);
        } else if now < state.paused_until {
            let is_endless = state.paused_at > since.max(state.progressed) + THROTTLE_TIMEOUT;
            if is_endless || now < state.refuses_until {
                return Err(OriginError::Throttled(state.paused_until - now));
            }
            return Ok(Some(state.paused_until.min(now + TICK)));
        }
        let silent_since = queued.max(state.progressed).max(state.paused_until);
        if now > silent_since + self.timeout + MAX_UNREAD {
            let message = format!("no response within {:?}", self.timeout);
            return Err(OriginError::Unavailable(message));
        }
        Ok(Some(now + TICK))
    }

    /// Lowers the limit, and starts no request for `pause`.
    pub(crate) fn slow_down(&self, pause: Duration) {
        let mut state = self.state.lock();
        let now = clock::now();
        // The other responses to the same burst do not lower it again.
        if now >= state.paused_until {
            state.window = (state.window / 2).max(1);
        }
        state.paused_at = now;
        state.paused_until = state.paused_until.max(now + pause.min(MAX_PAUSE));
        if pause > MAX_PAUSE {
            state.refuses_until = state.paused_until;
        }
    }

    pub(crate) fn has_progressed_since(&self, instant: Instant) -> bool {
        self.state.lock().progressed > instant
    }
}

/// The right to have one request in progress. Dropping it starts the next.
#[derive(Debug)]
pub(crate) struct Slot {
    limiter: Arc<Limiter>,
    ticket: Ticket,
}

impl Slot {
    /// Records a response that is neither a pause nor a failure.
    pub(crate) fn record_response(&self) {
        self.record_progress();
        let mut state = self.limiter.state.lock();
        state.window = (state.window + 1).min(self.limiter.limit);
        state.dispatch(clock::now());
    }

    /// Records that bytes have arrived, and that the body now waits for its caller.
    pub(crate) fn record_progress(&self) {
        let mut state = self.limiter.state.lock();
        let now = clock::now();
        state.progressed = now;
        if let Some(unread) = state.active.get_mut(&self.ticket) {
            unread.since = Some(now);
        }
    }

    /// Records that the caller is waiting for the origin again.
    pub(crate) fn record_read(&self) {
        if let Some(unread) = self.limiter.state.lock().active.get_mut(&self.ticket) {
            unread.before = unread.total(clock::now());
            unread.since = None;
        }
    }
}

impl Drop for Slot {
    fn drop(&mut self) {
        let mut state = self.limiter.state.lock();
        state.waiting.remove(&self.ticket);
        state.active.remove(&self.ticket);
        state.dispatch(clock::now());
    }
}

#[cfg(test)]
mod tests {
    use futures_util::FutureExt;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn demand_passes_read_ahead() {
        let limiter = Limiter::new(1, Duration::from_secs(10));
        let acquire = |priority| Box::pin(limiter.acquire(priority, clock::now()));
        let first = acquire(Priority::Demand).await.unwrap();
        let (mut ahead, mut demand) = (acquire(Priority::ReadAhead), acquire(Priority::Demand));
        assert!((&mut ahead).now_or_never().is_none() && (&mut demand).now_or_never().is_none());
        drop(first);
        assert!((&mut ahead).now_or_never().is_none());
        drop(demand.await.unwrap());
        ahead.await.unwrap();
    }

    #[tokio::test(start_paused = true)]
    async fn only_an_unread_body_gives_up_its_permit() {
        let limiter = Limiter::new(1, Duration::from_secs(10));
        let acquire = || limiter.acquire(Priority::Demand, clock::now());
        let first = acquire().await.unwrap();
        assert!(matches!(acquire().await, Err(OriginError::Unavailable(_))));
        first.record_response();
        acquire().await.unwrap();
        limiter.slow_down(Duration::MAX);
        assert_eq!(
            acquire().await.err(),
            Some(OriginError::Throttled(MAX_PAUSE))
        );
    }
}
