//! Tracks the current leader and connects to it.

use std::{
    sync::Arc,
    time::{Duration, Instant},
};

use bytes::Bytes;
use infinicache_engine::Error;
use infinicache_host::{backoff::Backoff, watch};
use infinicache_remote::{Address, ForwardedConnection, LeaderClient, redirection};
use tokio::time;
use tracing::debug;

use crate::search::Search;

/// Backoff between attempts to connect to the leader.
pub(crate) const BACKOFF: Backoff =
    Backoff::new(Duration::from_millis(20), Duration::from_millis(500)).with_jitter();

/// Time that a previous leader gets to end its sessions cleanly. A leader that resigned has sent
/// its last replies by then.
const DRAIN_TIMEOUT: Duration = Duration::from_millis(100);

/// A handle to the current leader, which may be unknown. A replica updates it through a watch
/// channel.
#[derive(Clone, Debug)]
pub struct LeadingProxy {
    leads: watch::Receiver<Option<LeaderClient>>,
    /// Leader discovery for a standalone front, which has no replica to update it.
    search: Option<Arc<Search>>,
}

/// The status of the leader that serves a session.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum LeaderStatus {
    Leads,
    /// A different leader has taken over.
    Replaced,
    /// The front cannot reach any leader.
    Unknown,
}

impl From<watch::Receiver<Option<LeaderClient>>> for LeadingProxy {
    fn from(leads: watch::Receiver<Option<LeaderClient>>) -> Self {
        Self {
            leads,
            search: None,
        }
    }
}

impl LeadingProxy {
    /// Creates a handle that discovers the leader through `first`, which can be any proxy of the
    /// pool. `reach` creates the client for an address. `tracker` is a client of `first` with a
    /// failover wait, which finds the other proxies if `first` fails.
    pub fn search(
        first: Address,
        tracker: LeaderClient,
        reach: impl Fn(Address) -> LeaderClient + Send + Sync + 'static,
    ) -> Self {
        let (search, leads) = Search::begin(first, tracker, reach);
        Self {
            leads,
            search: Some(Arc::new(search)),
        }
    }

    /// Returns whether this front runs outside the cache, so that connecting may wake the cache.
    pub(crate) fn is_external(&self) -> bool {
        self.search.is_some()
    }

    /// Records that the leader is replying, so that asking it for its proxies wakes no cache.
    pub(crate) fn record_progress(&self) {
        if let Some(search) = &self.search {
            search.track_proxies();
        }
    }

    /// Opens a connection to the leader on behalf of the client at `peer`. Retries until a leader
    /// is reachable.
    ///
    /// # Errors
    ///
    /// Fails if the leader rejects the client.
    pub(crate) async fn join(
        self,
        peer: &str,
    ) -> Result<(LeaderClient, ForwardedConnection), Error> {
        self.watching_for_successor(peer, self.clone().connect(peer))
            .await
    }

    /// Awaits `waiting`, while a standalone front probes for a successor of the leader.
    ///
    /// A session's watchdog sees only the commands that were sent. Every other wait for the leader
    /// must go through here, or a frozen leader blocks it until the thaw.
    async fn watching_for_successor<T>(&self, peer: &str, waiting: impl Future<Output = T>) -> T {
        let Some(search) = &self.search else {
            return waiting.await;
        };
        tokio::select! {
            biased;
            output = waiting => output,
            never = search.watch_for_successor(peer) => match never {},
        }
    }

    /// Like [`Self::join`], but tries only the known leader and the configured address.
    async fn connect(mut self, peer: &str) -> Result<(LeaderClient, ForwardedConnection), Error> {
        let mut backoff = BACKOFF;
        let mut next = None;
        loop {
            let Ok(Some(known)) = self.leads.wait_for(Option::is_some).await else {
                // The sender was dropped, so no leader will ever be known.
                return std::future::pending().await;
            };
            let proxy = next.take().unwrap_or_else(|| known.clone());
            let search = self.search.as_deref();
            match self
                .unless_replaced(&known, proxy.forward_client(peer))
                .await
            {
                Ok(spoken) => {
                    if let Some(search) = search {
                        search.found(&proxy, &spoken.leader_id);
                    }
                    return Ok((proxy, spoken));
                }
                Err(why @ (Error::Unreachable(_) | Error::Connection { .. })) => {
                    debug!(proxy = proxy.address(), %why, "leader is unreachable; retrying");
                    next = search.map(Search::any);
                }
                Err(refused) => {
                    let leader = redirection(&refused).ok_or(refused)?;
                    debug!(proxy = proxy.address(), %leader, "redirected to the leader");
                    next = search.map(|search| search.named(leader));
                }
            }
            let wait = backoff.next_delay();
            tokio::select! {
                biased;
                Ok(()) = self.leads.changed() => {
                    backoff.reset();
                    next = None;
                }
                () = time::sleep(wait) => {}
            }
        }
    }

    /// Waits until there is a leader, and returns it. Returns `None` if it rejects this front.
    pub(crate) async fn current(mut self, peer: &str) -> Option<LeaderClient> {
        if self.search.is_none() {
            return self.leads.wait_for(Option::is_some).await.ok()?;
        }
        Some(self.join(peer).await.ok()?.0)
    }

    /// Awaits a request to `proxy` for the client at `peer`. Fails if another proxy becomes the
    /// leader first.
    pub(crate) async fn ask<T>(
        &self,
        proxy: &LeaderClient,
        peer: &str,
        asking: impl Future<Output = Result<T, Error>>,
    ) -> Result<T, Error> {
        self.watching_for_successor(peer, self.unless_replaced(proxy, asking))
            .await
    }

    /// Like [`Self::ask`], but does not look for another leader.
    async fn unless_replaced<T>(
        &self,
        proxy: &LeaderClient,
        asking: impl Future<Output = Result<T, Error>>,
    ) -> Result<T, Error> {
        tokio::select! {
            biased;
            answer = asking => answer,
            () = self.clone().until_replaced(proxy) => Err(Error::Unreachable("the leader changed".into())),
        }
    }

    /// Returns the status of the leader term `run` at `proxy`, which has not replied since `since`.
    /// A frozen leader does not close its connections, so a standalone front probes the pool.
    pub(crate) async fn status(
        &self,
        proxy: &LeaderClient,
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
            Some(_) => LeaderStatus::Replaced,
            None => LeaderStatus::Unknown,
        }
    }

    /// Completes [`DRAIN_TIMEOUT`] after a proxy other than `than` becomes the leader.
    pub(crate) async fn until_replaced(mut self, than: &LeaderClient) {
        let is_other = |leads: &Option<LeaderClient>| {
            let leads = leads.as_ref().map(LeaderClient::address);
            leads.is_some_and(|address| address != than.address())
        };
        if self.leads.wait_for(is_other).await.is_err() {
            return std::future::pending().await;
        }
        time::sleep(DRAIN_TIMEOUT).await;
    }
}
