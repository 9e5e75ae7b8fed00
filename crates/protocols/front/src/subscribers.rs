//! Orders the sessions of one process after a failover: subscribers resume before anyone's commands
//! run, so that they get the messages that those commands cause.
//!
//! A subscriber is any session that [waits for messages](crate::journal::Journal::is_subscriber).

use std::{collections::BTreeMap, time::Duration};

use bytes::Bytes;
use infinicache_host::watch;
use parking_lot::Mutex;
use tokio::time::{self, Instant};

/// The subscribers of a front, and the leader term at which each is subscribed.
#[derive(Debug, Default)]
pub struct Subscribers {
    /// The number of subscribers by term. Those that have lost their leader are under `None`.
    counts: watch::Sender<BTreeMap<Option<Bytes>, usize>>,
    /// The term that a session joined last, and when the first one did.
    latest: Mutex<Option<(Bytes, Instant)>>,
}

impl Subscribers {
    /// Waits until all subscribers have resumed at `term`, or have ended.
    ///
    /// The `timeout` starts with the first call for a term, so that a subscriber that never resumes
    /// does not delay each new client.
    pub(crate) async fn until_resumed(&self, term: &Bytes, timeout: Duration) {
        let since = {
            let mut latest = self.latest.lock();
            latest.take_if(|(known, _)| known != term);
            let first = || (term.clone(), Instant::now());
            latest.get_or_insert_with(first).1
        };
        let mut counts = self.counts.subscribe();
        let resumed = counts.wait_for(|it| it.keys().all(|at| at.as_ref() == Some(term)));
        let _ = time::timeout_at(since + timeout, resumed).await;
    }
}

/// One session's entry among the [`Subscribers`], which is removed on drop.
pub(crate) struct Subscription<'a> {
    all: &'a Subscribers,
    /// The key under which the session is counted, if it is a subscriber.
    counted: Option<Option<Bytes>>,
}

impl<'a> Subscription<'a> {
    /// Creates the entry of a session that is no subscriber yet.
    pub(crate) fn new(all: &'a Subscribers) -> Self {
        Self { all, counted: None }
    }

    /// Records whether the session is a subscriber, as the leader of `term` has just described it.
    pub(crate) fn confirm(&mut self, term: &Bytes, is_subscriber: bool) {
        self.count_under(is_subscriber.then(|| Some(term.clone())));
    }

    /// Records that the session has lost its leader.
    pub(crate) fn suspend(&mut self) {
        self.count_under(self.counted.as_ref().map(|_| None));
    }

    fn count_under(&mut self, key: Option<Option<Bytes>>) {
        if key == self.counted {
            return;
        }
        let before = std::mem::replace(&mut self.counted, key.clone());
        self.all.counts.send_modify(|counts| {
            if let Some(count) = before.and_then(|before| counts.get_mut(&before)) {
                *count -= 1;
            }
            if let Some(key) = key {
                *counts.entry(key).or_default() += 1;
            }
            counts.retain(|_, count| *count > 0);
        });
    }
}

impl Drop for Subscription<'_> {
    fn drop(&mut self) {
        self.count_under(None);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const TIMEOUT: Duration = Duration::from_secs(2);

    async fn wait(all: &Subscribers, term: &'static str) -> Duration {
        let began = Instant::now();
        all.until_resumed(&term.into(), TIMEOUT).await;
        began.elapsed()
    }

    #[tokio::test(start_paused = true)]
    async fn subscriber_that_never_resumes_delays_a_term_once() {
        let all = Subscribers::default();
        let mut stuck = Subscription::new(&all);
        stuck.confirm(&"one".into(), true);
        assert_eq!(wait(&all, "one").await, Duration::ZERO);
        assert_eq!(wait(&all, "two").await, TIMEOUT);
        assert_eq!(wait(&all, "two").await, Duration::ZERO);
        drop(stuck);
        assert_eq!(wait(&all, "three").await, Duration::ZERO);
    }
}
