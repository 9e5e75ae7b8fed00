//! Leader discovery for a standalone front. Any proxy of the pool redirects to the leader.
//!
//! The front asks its last leader and its configured address. Both may be the proxy that has failed,
//! so it then searches the other proxies in the same way as a gateway or the library.

use std::{
    convert::Infallible,
    fmt,
    net::SocketAddr,
    time::{Duration, Instant},
};

use bytes::Bytes;
use futures_util::future::select_ok;
use infinicache_engine::Error;
use infinicache_host::{clock, watch};
use infinicache_remote::{Address, LeaderClient, redirection};
use tokio::{sync::Mutex, time};

/// Timeout of a leader probe, and how long all sessions reuse its result.
const PROBE: Duration = Duration::from_secs(1);

/// A function that creates the client for a proxy address.
type Reach = Box<dyn Fn(Address) -> LeaderClient + Send + Sync>;

/// Discovery state of a front that is configured with a single address.
pub(crate) struct Search {
    /// The configured address, which can be any proxy of the pool.
    first: Address,
    reach: Reach,
    /// A client with a failover wait, which keeps track of the cache's proxies.
    tracker: LeaderClient,
    /// The last known leader.
    leads: watch::Sender<Option<LeaderClient>>,
    /// The term of that leader, once it has replied.
    term: parking_lot::Mutex<Option<Bytes>>,
    /// The leader term that replied to the last probe, if any, and when that probe ended.
    probed: Mutex<Option<(Option<Bytes>, Instant)>>,
}

impl Search {
    /// Starts with `first` as the assumed leader. The receiver observes each leader found.
    pub(crate) fn begin(
        first: Address,
        tracker: LeaderClient,
        reach: impl Fn(Address) -> LeaderClient + Send + Sync + 'static,
    ) -> (Self, watch::Receiver<Option<LeaderClient>>) {
        let (leads, led) = watch::channel(Some(reach(first.clone())));
        let reach = Box::new(reach);
        (
            Self {
                first,
                reach,
                tracker,
                leads,
                term: parking_lot::Mutex::default(),
                probed: Mutex::default(),
            },
            led,
        )
    }

    /// Returns a client for the configured address.
    pub(crate) fn any(&self) -> LeaderClient {
        (self.reach)(self.first.clone())
    }

    /// Returns a client for the address in a redirect.
    pub(crate) fn named(&self, address: SocketAddr) -> LeaderClient {
        (self.reach)(self.first.for_replica(address))
    }

    /// Returns the current leader term, or `None` if no leader replies. Called when the term `run`
    /// at the proxy `silent` has not answered a command. Reuses a recent probe that ended after
    /// `since`.
    pub(crate) async fn probe(
        &self,
        silent: &LeaderClient,
        run: &Bytes,
        peer: &str,
        since: Instant,
    ) -> Option<Bytes> {
        let mut probed = self.probed.lock().await;
        if let Some((leading, at)) = &*probed
            && *at > since
            && clock::now() < *at + PROBE
        {
            return leading.clone();
        }
        let asking = [silent.clone(), self.any()].map(|it| Box::pin(self.ask(it, peer)));
        let answer = time::timeout(PROBE, select_ok(asking)).await;
        let answer = match answer {
            Ok(Ok((answer, _))) => Some(answer),
            Ok(Err(_)) | Err(_) => Box::pin(self.ask_replicas(peer)).await,
        };
        let leading = answer.map(|(proxy, leading)| {
            // One leader may have two addresses, and changing the address moves all sessions.
            let known = self.leads.borrow();
            // A session may have reached this term at its other address during the probe.
            let is_new = leading != run && self.term.lock().as_ref() != Some(&leading);
            if is_new && known.as_ref().map(LeaderClient::address) == Some(silent.address()) {
                self.found(&proxy, &leading);
            }
            leading
        });
        *probed = Some((leading.clone(), clock::now()));
        leading
    }

    /// Probes for a successor of the last known leader for as long as it is polled. Never returns.
    pub(crate) async fn watch_for_successor(&self, peer: &str) -> Infallible {
        loop {
            let since = clock::now();
            time::sleep(PROBE).await;
            let known = self.leads.borrow();
            let term = self.term.lock().clone();
            if let Some((known, term)) = known.zip(term)
                && self.tracker.knows_replicas()
            {
                Box::pin(self.probe(&known, &term, peer, since)).await;
            }
        }
    }

    /// Returns the leader and its term, if the other proxies of the cache know one.
    async fn ask_replicas(&self, peer: &str) -> Option<(LeaderClient, Bytes)> {
        if !self.tracker.knows_replicas() {
            return None;
        }
        let address = self.tracker.find_serving_proxy(&self.first).await?;
        let asking = self.ask((self.reach)(address), peer);
        time::timeout(PROBE, asking).await.ok()?.ok()
    }

    /// Asks `proxy` for the leader and its term, following at most one redirect.
    async fn ask(
        &self,
        mut proxy: LeaderClient,
        peer: &str,
    ) -> Result<(LeaderClient, Bytes), Error> {
        let mut spoken = proxy.forward_client(peer).await;
        if let Some(leader) = spoken.as_ref().err().and_then(redirection) {
            proxy = self.named(leader);
            spoken = proxy.forward_client(peer).await;
        }
        Ok((proxy, spoken?.leader_id))
    }

    /// Keeps the list of the cache's proxies current. Call this only when the leader has just replied.
    pub(crate) fn track_proxies(&self) {
        self.tracker.track_proxies();
    }

    /// Records `proxy` as the leader in `term`, which moves all sessions to it.
    pub(crate) fn found(&self, proxy: &LeaderClient, term: &Bytes) {
        *self.term.lock() = Some(term.clone());
        self.track_proxies();
        self.leads.send_if_modified(|leads| {
            let is_new = leads.as_ref().map(LeaderClient::address) != Some(proxy.address());
            if is_new {
                *leads = Some(proxy.clone());
            }
            is_new
        });
    }
}

impl fmt::Debug for Search {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Search")
            .field("first", &self.first)
            .finish_non_exhaustive()
    }
}
