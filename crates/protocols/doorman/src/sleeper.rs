//! Wakes a cache, with one attempt shared by all waiting clients.

use std::{
    net::SocketAddr,
    sync::Arc,
    time::{Duration, Instant},
};

use anyhow::Context;
use futures_util::{
    FutureExt,
    future::{BoxFuture, Shared},
};
use infinicache_host::{clock, task};
use parking_lot::Mutex;
use tokio::{sync::Semaphore, time};
use tracing::{info, warn};

/// A cache that may be hibernated.
pub trait Sleeper: Send + Sync + 'static {
    /// Starts the proxies unless they are running, and returns the address of a ready one.
    ///
    /// # Errors
    ///
    /// Fails if the proxies cannot be started.
    fn wake(&self) -> BoxFuture<'_, anyhow::Result<SocketAddr>>;
}

/// The timeout of a wake. It is long because the host may have to pull the image.
const DEADLINE: Duration = Duration::from_mins(2);

/// The error for a failed wake. The cause is logged.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("the cache could not be woken")]
pub(crate) struct WakeFailed;

type Attempt = Shared<BoxFuture<'static, Result<SocketAddr, WakeFailed>>>;

/// Coordinates the attempts to wake one cache, so that only one runs at a time.
pub(crate) struct Waking {
    sleeper: Arc<dyn Sleeper>,
    /// Limits how many caches are woken concurrently.
    permits: Arc<Semaphore>,
    /// The last attempt, and when it began.
    last: Mutex<Option<(Attempt, Instant)>>,
}

impl Waking {
    pub(crate) fn new(sleeper: Arc<dyn Sleeper>, permits: Arc<Semaphore>) -> Self {
        Self {
            sleeper,
            permits,
            last: Mutex::default(),
        }
    }

    /// Starts or joins a wake attempt, and returns the address of a ready proxy.
    pub(crate) fn wake(
        &self,
    ) -> impl Future<Output = Result<SocketAddr, WakeFailed>> + Send + use<> {
        let mut last = self.last.lock();
        match &*last {
            // A finished attempt is stale, because the cache may have hibernated again.
            Some((attempt, _)) if attempt.peek().is_none() => attempt.clone(),
            _ => last.insert((self.attempt(), clock::now())).0.clone(),
        }
    }

    /// Returns when the attempt in progress began, if there is one.
    pub(crate) fn since(&self) -> Option<Instant> {
        let last = self.last.lock();
        let (attempt, began) = last.as_ref()?;
        attempt.peek().is_none().then_some(*began)
    }

    fn attempt(&self) -> Attempt {
        let (sleeper, permits) = (self.sleeper.clone(), self.permits.clone());
        let attempt = async move {
            let _permit = permits.acquire_owned().await.map_err(|_| WakeFailed)?;
            let woken = time::timeout(DEADLINE, sleeper.wake()).await;
            match woken.context("wake timed out").flatten() {
                Ok(address) => {
                    info!(%address, "cache is awake");
                    Ok(address)
                }
                Err(error) => {
                    warn!(error = format!("{error:#}"), "cannot wake cache");
                    Err(WakeFailed)
                }
            }
        };
        let attempt = attempt.boxed().shared();
        // Otherwise an attempt whose clients have all timed out would hold its permit forever.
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
                anyhow::ensure!(before > 0, "the first attempt fails");
                Ok(([127, 0, 0, 1], 1).into())
            })
        }
    }

    #[tokio::test(start_paused = true)]
    async fn waiting_clients_share_one_wake_attempt() {
        let sleeper = Arc::new(Counted(AtomicU32::new(0)));
        let waking = Waking::new(sleeper.clone(), Arc::new(Semaphore::new(1)));
        let all = join_all((0..100).map(|_| waking.wake())).await;
        assert_eq!(all, vec![Err(WakeFailed); 100]);
        assert_eq!(sleeper.0.load(Relaxed), 1);
        assert!(waking.wake().await.is_ok());
        assert_eq!(sleeper.0.load(Relaxed), 2);
    }

    #[tokio::test(start_paused = true)]
    async fn abandoned_attempt_releases_its_permit() {
        let permits = Arc::new(Semaphore::new(1));
        let waking = || Waking::new(Arc::new(Counted(AtomicU32::new(1))), permits.clone());
        let (abandoned, other) = (waking(), waking());
        let gave_up = time::timeout(Duration::from_secs(1), abandoned.wake()).await;
        assert!(gave_up.is_err());
        let woken = time::timeout(DEADLINE, other.wake()).await;
        assert!(woken.unwrap().is_ok());
    }
}
