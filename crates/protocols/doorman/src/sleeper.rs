//! What can be woken, and is woken once for all who wait for it.

use std::{net::SocketAddr, sync::Arc, time::Duration};

use anyhow::Context;
use futures_util::{
    FutureExt,
    future::{BoxFuture, Shared},
};
use infinicache_host::task;
use parking_lot::Mutex;
use tokio::{sync::Semaphore, time};
use tracing::{info, warn};

/// A cache whose proxies may not be there.
pub trait Sleeper: Send + Sync + 'static {
    /// Has its proxies started, unless they run. Where one of them answers now.
    ///
    /// # Errors
    ///
    /// If the platform does not start them.
    fn wake(&self) -> BoxFuture<'_, anyhow::Result<SocketAddr>>;
}

/// How long it may take to wake a cache: a host may have to fetch the image.
const DEADLINE: Duration = Duration::from_mins(2);

/// A cache could not be woken; why is in the log.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("the cache could not be woken")]
pub(crate) struct Asleep;

type Attempt = Shared<BoxFuture<'static, Result<SocketAddr, Asleep>>>;

/// The attempts to wake one cache, of which there is one at a time.
pub(crate) struct Waking {
    sleeper: Arc<dyn Sleeper>,
    /// How many caches are woken at once.
    turns: Arc<Semaphore>,
    last: Mutex<Option<Attempt>>,
}

impl Waking {
    pub(crate) fn new(sleeper: Arc<dyn Sleeper>, turns: Arc<Semaphore>) -> Self {
        Self {
            sleeper,
            turns,
            last: Mutex::default(),
        }
    }

    /// Where a proxy answers, once one does.
    pub(crate) fn wake(&self) -> impl Future<Output = Result<SocketAddr, Asleep>> + Send + use<> {
        // Each entry is whole at any time.
        let mut last = self.last.lock();
        match &*last {
            // One that is over says nothing of now.
            Some(attempt) if attempt.peek().is_none() => attempt.clone(),
            _ => last.insert(self.attempt()).clone(),
        }
    }

    fn attempt(&self) -> Attempt {
        let (sleeper, turns) = (self.sleeper.clone(), self.turns.clone());
        let attempt = async move {
            let _turn = turns.acquire_owned().await.map_err(|_| Asleep)?;
            let woken = time::timeout(DEADLINE, sleeper.wake()).await;
            match woken.context("it takes too long").flatten() {
                Ok(address) => {
                    info!(%address, "a cache is awake");
                    Ok(address)
                }
                Err(error) => {
                    warn!(error = format!("{error:#}"), "a cache cannot be woken");
                    Err(Asleep)
                }
            }
        };
        let attempt = attempt.boxed().shared();
        // Otherwise an attempt whose clients have all timed out would keep its turn for ever.
        task::spawn(attempt.clone());
        attempt
    }
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::{AtomicU32, Ordering::Relaxed};

    use futures_util::future::join_all;

    use super::*;

    struct Counted(AtomicU32);

    impl Sleeper for Counted {
        fn wake(&self) -> BoxFuture<'_, anyhow::Result<SocketAddr>> {
            Box::pin(async {
                let before = self.0.fetch_add(1, Relaxed);
                time::sleep(Duration::from_secs(3)).await;
                anyhow::ensure!(before > 0, "not the first time");
                Ok(([127, 0, 0, 1], 1).into())
            })
        }
    }

    #[tokio::test(start_paused = true)]
    async fn a_cache_is_woken_once_for_all_who_wait_and_anew_after_that() {
        let sleeper = Arc::new(Counted(AtomicU32::new(0)));
        let waking = Waking::new(sleeper.clone(), Arc::new(Semaphore::new(1)));
        let all = join_all((0..100).map(|_| waking.wake())).await;
        assert_eq!(all, vec![Err(Asleep); 100]);
        assert_eq!(sleeper.0.load(Relaxed), 1);
        assert!(waking.wake().await.is_ok());
        assert_eq!(sleeper.0.load(Relaxed), 2);
    }

    #[tokio::test(start_paused = true)]
    async fn an_attempt_that_no_client_waits_for_gives_its_turn_back() {
        let turns = Arc::new(Semaphore::new(1));
        let waking = || Waking::new(Arc::new(Counted(AtomicU32::new(1))), turns.clone());
        let (abandoned, other) = (waking(), waking());
        let gave_up = time::timeout(Duration::from_secs(1), abandoned.wake()).await;
        assert!(gave_up.is_err());
        let woken = time::timeout(DEADLINE, other.wake()).await;
        assert!(woken.unwrap().is_ok());
    }
}
