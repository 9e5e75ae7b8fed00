//! Waits for the end of a rate limit, and says so.

use std::{
    fmt,
    sync::Arc,
    time::{Duration, Instant},
};

use infinicache_host::{backoff::Backoff, clock};
use parking_lot::Mutex;
use tokio::time;

/// How long one request waits in all. The public hub counts in windows of 300 s, and other clients with the same
/// address or token may use up two of them first.
pub const MAX_RATE_LIMIT_WAIT: Duration = Duration::from_mins(15);

/// Added to the stated time, so that the 1,024 ranks of a job do not return together.
const SPREAD: Backoff = Backoff::new(Duration::from_secs(1), Duration::from_secs(10)).with_jitter();

type Callback = dyn Fn(&str, Duration) + Send + Sync;

/// The recipient of one message for each wait, however many requests share it. Clones share their state.
#[derive(Clone)]
pub struct WaitObserver {
    callback: Arc<Callback>,
    /// The end of the wait that was last announced.
    announced_until: Arc<Mutex<Option<Instant>>>,
}

impl WaitObserver {
    /// Creates one that passes a sentence for users and the wait to `callback`, which must not block.
    pub fn new(callback: impl Fn(&str, Duration) + Send + Sync + 'static) -> Self {
        Self {
            callback: Arc::new(callback),
            announced_until: Arc::default(),
        }
    }

    fn announce(&self, wait: Duration) {
        let now = clock::now();
        let mut until = self.announced_until.lock();
        if until.is_none_or(|until| until <= now) {
            *until = Some(now + wait);
            drop(until);
            let seconds = wait.as_secs();
            let message = format!("waiting {seconds} s for the end of the hub's rate limit");
            (self.callback)(&message, wait);
        }
    }
}

impl fmt::Debug for WaitObserver {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("WaitObserver").finish_non_exhaustive()
    }
}

/// The waits of one request.
#[derive(Debug, Default)]
pub struct RateLimitWait {
    waited: Duration,
    count: u32,
}

impl RateLimitWait {
    /// Sleeps for the time that the hub has `stated`, which is zero if it has stated none.
    ///
    /// # Errors
    ///
    /// Returns an explanation immediately if the request would wait for more than [`MAX_RATE_LIMIT_WAIT`] in all.
    pub async fn wait(&mut self, stated: Duration, observer: &WaitObserver) -> Result<(), String> {
        if self.waited + stated > MAX_RATE_LIMIT_WAIT {
            return Err(format!(
                "the hub's rate limit lasts for {} s more, and a request waits at most {} s",
                stated.as_secs(),
                MAX_RATE_LIMIT_WAIT.as_secs()
            ));
        }
        let wait = stated + SPREAD.after(self.count).next_delay();
        observer.announce(stated.max(Duration::from_secs(1)));
        time::sleep(wait).await;
        self.waited += wait;
        self.count += 1;
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn concurrent_requests_announce_each_wait_once_and_give_up_at_the_limit() {
        let messages = Arc::new(Mutex::new(Vec::new()));
        let recorded = messages.clone();
        let observer = WaitObserver::new(move |text, _| recorded.lock().push(text.to_owned()));
        let request = async || {
            let mut waits = RateLimitWait::default();
            let began = time::Instant::now();
            let window = Duration::from_secs(290);
            while waits.wait(window, &observer).await.is_ok() {}
            began.elapsed()
        };
        let (first, second) = tokio::join!(request(), request());
        for waited in [first, second] {
            assert!((Duration::from_secs(870)..=MAX_RATE_LIMIT_WAIT).contains(&waited));
        }
        let expected = "waiting 290 s for the end of the hub's rate limit";
        assert_eq!(*messages.lock(), [expected; 3]);
    }
}
