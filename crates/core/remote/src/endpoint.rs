//! Chooses the proxy that a client connects to, and finds the next leader after a failure.
//!
//! A client uses its configured address, which may be any proxy or a Service, until that fails or
//! stops replying. It then searches: it asks every proxy that it knows for the pool's status, and
//! moves to the leader. Each change of leader or address starts a new *generation*. Connections of
//! earlier generations are not reused, and requests that hang on them are abandoned.
//!
//! A replica tracks the leader itself, so its gateway uses that instead of a configured address.

use std::{
    future, io,
    net::SocketAddr,
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering::Relaxed},
    },
    time::{Duration, Instant},
};

use futures_util::{FutureExt, future::select_ok};
use infinicache_engine::Error;
use infinicache_host::{backoff::Backoff, boxed, clock, fail_point, watch};
use infinicache_wire::control::{ControlCommand, PoolStatus};
use parking_lot::Mutex;
use tokio::time;
use tracing::debug;

use crate::{
    connection::Connection,
    connector::Connector,
    error_reply::{Interruption, document, redirection},
    known_proxies::KnownProxies,
};

/// How long a request may get no reply before the client checks on the leader.
const SILENCE: Duration = Duration::from_secs(1);

/// The interval between such checks, in which the reply can still arrive.
const CHECK_INTERVAL: Duration = Duration::from_millis(250);

/// How long a search waits for the current proxy before it asks the others.
const CURRENT_TIMEOUT: Duration = Duration::from_secs(1);

/// How long a search waits for any proxy. Followers reply once there is a leader.
const SEARCH_TIMEOUT: Duration = Duration::from_secs(2);

/// The backoff between searches.
const BACKOFF: Backoff =
    Backoff::new(Duration::from_millis(20), Duration::from_millis(500)).with_jitter();

/// The way to the leader of one cache.
#[derive(Debug)]
pub(crate) struct Endpoint {
    configured: Arc<Connector>,
    /// The address of the leader, if this process tracks it.
    tracked: Option<watch::Receiver<Option<SocketAddr>>>,
    /// How long to wait for the next leader. If zero, only the configured address is used.
    failover_wait: Duration,
    generation: AtomicU64,
    /// The proxy that new connections go to.
    current: Mutex<Arc<Connector>>,
    known: Mutex<KnownProxies>,
    /// When the last search ended, and whether it found a leader. Locked during a search.
    searched: tokio::sync::Mutex<Option<(Instant, bool)>>,
}

impl Endpoint {
    pub(crate) fn new(
        configured: Connector,
        tracked: Option<watch::Receiver<Option<SocketAddr>>>,
        failover_wait: Duration,
    ) -> Arc<Self> {
        let configured = Arc::new(configured);
        Arc::new(Self {
            current: Mutex::new(configured.clone()),
            configured,
            tracked,
            failover_wait,
            generation: AtomicU64::new(0),
            known: Mutex::default(),
            searched: tokio::sync::Mutex::default(),
        })
    }

    /// Returns the connector for the configured address.
    pub(crate) fn configured(&self) -> &Connector {
        &self.configured
    }

    /// Returns the current generation.
    pub(crate) fn generation(&self) -> u64 {
        self.generation.load(Relaxed)
    }

    /// Returns how much of the failover wait is left for an operation that started at `began`.
    pub(crate) fn remaining_wait(&self, began: Instant) -> Duration {
        self.failover_wait.saturating_sub(clock::now() - began)
    }

    /// Checks that an operation that started at `began` has a leader, or may still wait for one.
    ///
    /// # Errors
    ///
    /// [`Error::Unreachable`] if this process tracks the leader and knows of none, and the failover wait is over.
    pub(crate) fn check_wait(&self, began: Instant) -> Result<(), Error> {
        let tracked = self.tracked.as_ref();
        let lacks_leader = tracked.is_some_and(|leader| leader.borrow().is_none());
        if lacks_leader && self.remaining_wait(began).is_zero() {
            return Err(no_leader());
        }
        Ok(())
    }

    fn follows_leader(&self) -> bool {
        !self.failover_wait.is_zero()
    }

    /// Returns whether the pool's status should be fetched regularly, to keep track of the proxies.
    pub(crate) fn needs_status(&self) -> bool {
        let known = self.known.lock();
        self.follows_leader() && (!known.is_reached() || known.addresses().next().is_some())
    }

    /// Records a status that the current proxy returned.
    pub(crate) fn learn(&self, status: &PoolStatus) {
        let current = self.current.lock().clone();
        let mut known = self.known.lock();
        // The first status replaces no leader, so the connection that fetched it stays usable.
        if self.follows_leader() && !known.is_reached() {
            known.update(status, current.address(), current.is_tls());
        }
        drop(known);
        self.learn_from(&current, status);
    }

    fn learn_from(&self, source: &Connector, status: &PoolStatus) {
        let mut known = self.known.lock();
        if self.follows_leader() && known.update(status, source.address(), source.is_tls()) {
            self.generation.fetch_add(1, Relaxed);
        }
    }

    /// Opens a connection to the current proxy. If `must_reply`, the proxy has to reply once first,
    /// so that a request that cannot be repeated is not sent to a frozen process.
    ///
    /// # Errors
    ///
    /// See [`Connector::open`].
    #[boxed]
    pub(crate) async fn open(&self, must_reply: bool) -> Result<Connection, Error> {
        let current = self.current.lock().clone();
        let (leader, mut connection) = match self.enter(&current).await {
            // A learned address may belong to another cache by now. If the credentials are really
            // wrong, the configured address says so too.
            Err(Error::Refused(reason)) if !self.is_configured(&current) => {
                self.move_to(
                    self.configured
                        .for_replica(self.configured.address().into()),
                );
                return Err(Error::Unreachable(reason.to_string()));
            }
            entered => entered?,
        };
        if let Some(leader) = leader {
            let status = self.status(&current, &mut connection).await?;
            self.learn_from(&leader, &status);
            self.move_to(leader);
            return Ok(connection);
        }
        if !self.is_configured(&current) || must_reply && self.follows_leader() {
            let status = self.status(&current, &mut connection).await?;
            self.learn_from(&current, &status);
        }
        Ok(connection)
    }

    /// Opens a connection to `proxy`. A follower redirects a client with the pool secret, so this
    /// may instead return the leader and a connection to it.
    async fn enter(&self, proxy: &Connector) -> Result<(Option<Connector>, Connection), Error> {
        let is_replaced = self.is_configured(proxy) && !proxy.is_local();
        let leader = if let Some(mut tracked) = self.tracked.clone().filter(|_| is_replaced) {
            let known = clock::within(self.failover_wait, tracked.wait_for(Option::is_some)).await;
            let leader = known.and_then(Result::ok).flatten();
            leader.ok_or_else(no_leader)?.to_string()
        } else {
            let error = match proxy.open().await {
                Ok(connection) => return Ok((None, connection)),
                Err(error) => error,
            };
            let leader = redirection(&error).filter(|_| self.follows_leader());
            leader.ok_or(error)?.to_string()
        };
        let leader = proxy.for_replica(leader);
        match leader.open().await {
            Ok(connection) => Ok((Some(leader), connection)),
            Err(error) if redirection(&error).is_some() => {
                Err(Error::Unreachable("the leader changed".into()))
            }
            Err(error) => Err(error),
        }
    }

    fn is_configured(&self, proxy: &Connector) -> bool {
        proxy.address() == self.configured.address()
    }

    /// Fetches the pool's status, and checks that a learned address still belongs to this cache.
    async fn status(
        &self,
        proxy: &Connector,
        connection: &mut Connection,
    ) -> Result<PoolStatus, Error> {
        let reply = connection.exchange(&ControlCommand::Nodes.encode()).await;
        let status = document(reply.map_err(|error| proxy.connection_error(error))?)?;
        if self.is_configured(proxy) || self.known.lock().is_same_cache(&status) {
            return Ok(status);
        }
        let address = proxy.address();
        Err(Error::Unreachable(format!(
            "{address} now belongs to another cache"
        )))
    }

    /// Awaits a request on a connection of `generation`.
    ///
    /// # Errors
    ///
    /// [`io::ErrorKind::TimedOut`] if the request hangs and a newer generation has started, or there
    /// is known to be no leader for the failover wait. A slow leader causes no error, and neither does
    /// a cache that is waking from hibernation.
    pub(crate) async fn unless_stuck<T>(
        &self,
        generation: u64,
        request: impl Future<Output = T>,
    ) -> io::Result<T> {
        let stuck = async {
            time::sleep(SILENCE).await;
            self.until_stuck(generation).boxed().await;
        };
        tokio::select! {
            biased;
            output = request => Ok(output),
            () = stuck, if self.follows_leader() => {
                Err(io::Error::new(io::ErrorKind::TimedOut, "the proxy stopped responding"))
            }
        }
    }

    async fn until_stuck(&self, generation: u64) {
        let replaced = async {
            while self.generation() == generation {
                self.search(SILENCE).await;
                time::sleep(CHECK_INTERVAL).await;
            }
        };
        tokio::select! {
            biased;
            () = replaced => {}
            () = self.until_leaderless() => {}
        }
    }

    /// Completes once this process has tracked no leader for the rest of the failover wait.
    async fn until_leaderless(&self) {
        let wait = self.failover_wait.saturating_sub(SILENCE);
        if let Some(mut tracked) = self.tracked.clone() {
            while tracked.wait_for(Option::is_none).await.is_ok() {
                let found = time::timeout(wait, tracked.wait_for(Option::is_some)).await;
                if !matches!(found, Ok(Ok(_))) && !fail_point("leaderless_requests_fail") {
                    return;
                }
            }
        }
        future::pending::<()>().await;
    }

    /// Waits for a leader on behalf of an operation that started at `began` and has been retried
    /// `retries` times. Returns false if there is none within the failover wait, and immediately if
    /// the cache has never been reached.
    #[boxed]
    pub(crate) async fn wait_for_leader(&self, began: Instant, retries: u32) -> bool {
        let remaining = self.remaining_wait(began);
        if remaining.is_zero() || !self.known.lock().is_reached() {
            return false;
        }
        let searching = async {
            let mut backoff = BACKOFF.after(retries.saturating_sub(1));
            if retries > 0 {
                backoff.sleep().await;
            }
            while !self.search(Duration::ZERO).await {
                backoff.sleep().await;
            }
        };
        time::timeout(remaining, searching.boxed()).await.is_ok()
    }

    /// Returns whether the leader has listed proxies that could take over.
    pub(crate) fn knows_replicas(&self) -> bool {
        self.known.lock().addresses().next().is_some()
    }

    /// Searches once, and returns the `host:port` of the leader, or of a follower that reaches it.
    pub(crate) async fn serving_address(&self) -> Option<String> {
        let is_found = self.search(Duration::ZERO).await;
        is_found.then(|| self.current.lock().address().to_owned())
    }

    /// Searches for a leader that serves requests, and returns whether there is one. Concurrent
    /// callers share a search, and a success is reused for `max_age`.
    #[boxed]
    async fn search(&self, max_age: Duration) -> bool {
        let called = clock::now();
        let mut searched = self.searched.lock().await;
        if let Some((ended, is_found)) = *searched
            && (ended > called || is_found && called - ended < max_age)
        {
            return is_found;
        }
        let is_found = self.find_leader().await;
        *searched = Some((clock::now(), is_found));
        is_found
    }

    async fn find_leader(&self) -> bool {
        let current = self.current.lock().address().to_owned();
        match time::timeout(CURRENT_TIMEOUT, self.probe(current.clone())).await {
            Ok(Ok(proxy)) => {
                self.move_to(proxy);
                return true;
            }
            // Waiting does not fix a wrong password. The request itself will report it.
            Ok(Err(Error::Refused(_))) if current == self.configured.address() => return true,
            Ok(Err(_)) | Err(_) => {}
        }
        let mut addresses = vec![current, self.configured.address().to_owned()];
        addresses.extend(self.known.lock().addresses().map(str::to_owned));
        addresses.sort_unstable();
        addresses.dedup();
        let probes = addresses.into_iter().map(|it| Box::pin(self.probe(it)));
        let Ok(Ok((mut proxy, _))) = time::timeout(SEARCH_TIMEOUT, select_ok(probes)).await else {
            return false;
        };
        // A follower works too, but adds a hop to every request.
        let leader = self.known.lock().leader().map(str::to_owned);
        if let Some(leader) = leader.filter(|leader| leader != proxy.address())
            && let Ok(Ok(leader)) = time::timeout(CURRENT_TIMEOUT, self.probe(leader)).await
        {
            proxy = leader;
        }
        self.move_to(proxy);
        true
    }

    /// Returns a connector for `address` if the proxy there serves requests.
    async fn probe(&self, address: String) -> Result<Connector, Error> {
        let proxy = self.configured.for_replica(address);
        let (leader, mut connection) = self.enter(&proxy).await?;
        let status = self.status(&proxy, &mut connection).await?;
        let proxy = leader.unwrap_or(proxy);
        // Unlike `IC.NODES`, this fails while the leader recovers or has no lease. No lease is 0.
        let check = ControlCommand::Release { lease: 0 }.encode();
        let reply = connection.exchange(&check).await;
        let reply = reply.map_err(|error| proxy.connection_error(error))?;
        match Interruption::of(&reply) {
            None => {}
            // No other proxy can take over, so there is no failover to wait for.
            Some(Interruption::TryAgain | Interruption::NoLease) if status.proxies.is_empty() => {}
            Some(_) => return Err(Error::Unreachable("no leader is ready".into())),
        }
        self.learn_from(&proxy, &status);
        Ok(proxy)
    }

    /// Makes new connections go to `proxy`. This also ends the backoff after failed connections.
    fn move_to(&self, proxy: Connector) {
        let mut current = self.current.lock();
        if current.address() != proxy.address() {
            let (from, to) = (current.address(), proxy.address());
            debug!(from, to, "switching to another proxy");
            self.generation.fetch_add(1, Relaxed);
        }
        *current = Arc::new(proxy);
    }
}

fn no_leader() -> Error {
    Error::Unreachable("there is no leader".into())
}
