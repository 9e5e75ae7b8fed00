//! Which proxy leads, as far as is known, and the way to it.

use std::{
    sync::Arc,
    time::{Duration, Instant},
};

use bytes::Bytes;
use infinicache_engine::Error;
use infinicache_host::{backoff::Backoff, random, watch};
use infinicache_remote::{Address, Proxy, Spoken, redirection};
use tokio::time;
use tracing::debug;

use crate::search::Search;

/// Between attempts to reach a proxy.
pub(crate) const BACKOFF: Backoff =
    Backoff::new(Duration::from_millis(20), Duration::from_millis(500));

/// How long a proxy that leads no more may take to end its sessions in order. One that has resigned
/// has sent its last word by then.
const DRAIN_TIMEOUT: Duration = Duration::from_millis(100);

/// The proxy that leads, or none while that is not known. A replica changes it by the other end.
#[derive(Clone, Debug)]
pub struct LeadingProxy {
    leads: watch::Receiver<Option<Proxy>>,
    /// For a front that hears no replica.
    search: Option<Arc<Search>>,
}

/// Whether the proxy that has a session leads.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum LeaderStatus {
    Leads,
    /// Another run does.
    Succeeded,
    /// The front reaches none that does.
    Unknown,
}

impl From<watch::Receiver<Option<Proxy>>> for LeadingProxy {
    fn from(leads: watch::Receiver<Option<Proxy>>) -> Self {
        Self {
            leads,
            search: None,
        }
    }
}

impl LeadingProxy {
    /// The one that leads the pool of the proxy at `first`, which may lead or not.
    pub fn search(
        first: Address,
        reach: impl Fn(Address) -> Proxy + Send + Sync + 'static,
    ) -> Self {
        let (search, leads) = Search::begin(first, reach);
        Self {
            leads,
            search: Some(Arc::new(search)),
        }
    }

    /// Returns whether this front runs outside the cache, so that joining a proxy may wake the cache.
    pub(crate) fn is_external(&self) -> bool {
        self.search.is_some()
    }

    /// A connection to speak for a client that has connected from `peer`, to the proxy that leads,
    /// once there is one that can be reached.
    ///
    /// # Errors
    ///
    /// What the proxy refuses the client for.
    pub(crate) async fn join(mut self, peer: &str) -> Result<(Proxy, Spoken), Error> {
        let (mut failures, mut next) = (0, None);
        loop {
            let Ok(Some(known)) = self.leads.wait_for(Option::is_some).await else {
                // It will never be known.
                return std::future::pending().await;
            };
            let proxy = next.take().unwrap_or_else(|| known.clone());
            let search = self.search.as_deref();
            match self.ask(&known, proxy.speak_for(peer)).await {
                Ok(spoken) => {
                    if let Some(search) = search {
                        search.found(&proxy);
                    }
                    return Ok((proxy, spoken));
                }
                Err(why @ (Error::Unreachable(_) | Error::Connection { .. })) => {
                    debug!(proxy = proxy.address(), %why, "no proxy yet");
                    next = search.map(Search::any);
                }
                Err(refused) => {
                    let leader = redirection(&refused).ok_or(refused)?;
                    debug!(proxy = proxy.address(), %leader, "another proxy leads");
                    next = search.map(|search| search.named(leader));
                }
            }
            let wait = BACKOFF.jittered(failures, random::u32().unwrap_or(0));
            failures += 1;
            tokio::select! {
                biased;
                Ok(()) = self.leads.changed() => (failures, next) = (0, None),
                () = time::sleep(wait) => {}
            }
        }
    }

    /// The answer of a proxy, unless another leads before it comes.
    pub(crate) async fn ask<T>(
        &self,
        proxy: &Proxy,
        asking: impl Future<Output = Result<T, Error>>,
    ) -> Result<T, Error> {
        tokio::select! {
            biased;
            answer = asking => answer,
            () = self.clone().until_other(proxy) => Err(Error::Unreachable("another proxy leads".into())),
        }
    }

    /// What has become of the run at `proxy` that has left a command unanswered `since` then. One that
    /// froze closes no connection, so a front that hears no replica asks the pool.
    pub(crate) async fn status(
        &self,
        proxy: &Proxy,
        run: &Bytes,
        peer: &str,
        since: Instant,
    ) -> LeaderStatus {
        let Some(search) = &self.search else {
            let leads = self.leads.borrow();
            return leads.map_or(LeaderStatus::Unknown, |_| LeaderStatus::Leads);
        };
        match search.probe(proxy, run, peer, since).await {
            Some(leading) if leading == run => LeaderStatus::Leads,
            Some(_) => LeaderStatus::Succeeded,
            None => LeaderStatus::Unknown,
        }
    }

    /// Completes once another proxy has led for a moment.
    pub(crate) async fn until_other(mut self, than: &Proxy) {
        let is_other = |leads: &Option<Proxy>| {
            let leads = leads.as_ref().map(Proxy::address);
            leads.is_some_and(|address| address != than.address())
        };
        if self.leads.wait_for(is_other).await.is_err() {
            return std::future::pending().await;
        }
        time::sleep(DRAIN_TIMEOUT).await;
    }
}
