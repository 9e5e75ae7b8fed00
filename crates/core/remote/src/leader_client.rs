//! The client of a cache's leader, which implements [`Pool`] with `IC.*` commands.

use std::{
    sync::{
        Arc,
        atomic::{AtomicBool, AtomicU64, Ordering::Relaxed},
    },
    time::{Duration, SystemTime, UNIX_EPOCH},
};

use bytes::Bytes;
use futures_util::FutureExt;
use infinicache_engine::{
    Budget, CommitOutcome, Error, Holders, HotCache, Incident, LatencyTracker, Pool, WriteOptions,
};
use infinicache_erasure::{Code, Geometry, UNIT_MAX};
use infinicache_host::{clock, hash::HashMap, random, task};
use infinicache_socket::tls::TlsClient;
use infinicache_wire::{
    MemberId, Secret, Version, WriteId,
    control::{CommitReply, ControlCommand, Located, Opened, Placed, PoolStatus},
    token::Permission,
};
use parking_lot::Mutex;
use tokio::{
    runtime::Handle,
    sync::{Semaphore, oneshot},
    time,
};
use tracing::debug;

use crate::{
    address::{Address, Login},
    connection::Owner,
    connector::{Connector, DIAL_DEADLINE, MAX_BACKOFF},
    control::{Control, Repeat},
    direct::{Direct, EarlyReads, Registration, Routed},
    endpoint::Endpoint,
    error_reply::{document, plain_redis},
    pool_status::{StatusCache, propose},
    recent::RecentReads,
    relay::{Relay, Relayed},
    releases::Release,
};

/// The maximum number of background notifications in flight. Further ones are dropped, and the
/// proxy eventually cleans up by itself.
const MAX_NOTIFICATIONS: usize = 256;

/// The number of data chunks to assume until the pool's status is known.
const PRESUMED_DATA: usize = 10;

/// Options for a [`LeaderClient`].
#[derive(Clone, Debug)]
pub struct ProxyOptions {
    /// The credentials to use if the address has none.
    pub login: Option<Login>,
    /// The maximum number of concurrent requests, each on its own connection.
    pub connections: usize,
    /// The number of relay links through the proxy to its nodes.
    pub links: usize,
    /// If true, connects directly to nodes where possible.
    pub is_direct: bool,
    /// The timeout of each request.
    pub deadline: Duration,
    /// The maximum backoff after failing to connect to the proxy.
    pub max_backoff: Duration,
    /// The pool's shared secret, if known. It is used instead of the login.
    pub secret: Option<Secret>,
    /// The process's hot cache, if it has one.
    pub hot_cache: Option<HotCache>,
}

impl Default for ProxyOptions {
    fn default() -> Self {
        Self {
            login: None,
            connections: 16,
            links: 2,
            is_direct: true,
            deadline: Duration::from_secs(60),
            max_backoff: MAX_BACKOFF,
            secret: None,
            hot_cache: None,
        }
    }
}

/// A client of a cache's leader and its pool. Clones share their connections.
#[derive(Clone, Debug)]
pub struct LeaderClient(Arc<Inner>);

#[derive(Debug)]
struct Inner {
    address: String,
    control: Control,
    relay: Arc<Relay>,
    direct: Option<Arc<Direct>>,
    view: StatusCache,
    budget: Budget,
    hot_cache: Option<HotCache>,
    latencies: LatencyTracker,
    seed: AtomicU64,
    messages: Arc<Semaphore>,
    /// The connection that owns each open write, and its routes.
    writes: Mutex<HashMap<WriteId, (Owner, Option<Registration>)>>,
    recent: RecentReads,
    /// False once the leader has refused to return a small value itself.
    may_fetch_values: AtomicBool,
    /// The last generation whose leader was too old to describe values by their records.
    without_pages: AtomicU64,
    /// The highest version that the leader has reported.
    latest: Mutex<Version>,
    runtime: Handle,
}

impl LeaderClient {
    /// Creates a client that connects lazily. Must be called within a tokio runtime.
    pub fn new(
        at: Address,
        options: &ProxyOptions,
        tls: Option<&TlsClient>,
        budget: Budget,
    ) -> Self {
        Self::with_waits(at, options, tls, budget, DIAL_DEADLINE, Duration::ZERO)
    }

    /// Like [`Self::new`], but waits up to `setup_timeout` for the replies to `AUTH` and `SELECT`,
    /// and up to `failover_wait` for the next leader.
    pub(crate) fn with_waits(
        at: Address,
        options: &ProxyOptions,
        tls: Option<&TlsClient>,
        budget: Budget,
        setup_timeout: Duration,
        failover_wait: Duration,
    ) -> Self {
        let address = at.to_string();
        let login = at.login().or(options.login.as_ref());
        let tls = tls.filter(|_| at.is_tls());
        let tls = tls.map(|tls| (tls.clone(), at.server_name().to_owned()));
        let connector = Connector::new(address.clone(), login.cloned(), tls);
        let connector = connector.with(options.secret.clone(), options.max_backoff);
        let connector = connector.with_setup(at.database(), setup_timeout);
        let endpoint = Endpoint::new(connector, failover_wait.min(options.deadline));
        Self(Arc::new(Inner {
            address,
            control: Control::new(endpoint.clone(), options.connections, options.deadline),
            relay: Arc::new(Relay::new(endpoint, options.links)),
            // Links to nodes are not encrypted.
            direct: (options.is_direct && !at.is_tls()).then(Direct::new),
            view: StatusCache::default(),
            budget,
            hot_cache: options.hot_cache.clone(),
            latencies: LatencyTracker::default(),
            seed: AtomicU64::new(random::u64().unwrap_or(0)),
            messages: Arc::new(Semaphore::new(MAX_NOTIFICATIONS)),
            writes: Mutex::default(),
            recent: RecentReads::default(),
            may_fetch_values: AtomicBool::new(true),
            without_pages: AtomicU64::new(u64::MAX),
            latest: Mutex::default(),
            runtime: Handle::current(),
        }))
    }

    /// Returns the configured address as `host:port`.
    pub fn address(&self) -> &str {
        &self.0.address
    }

    /// Returns the connection pool for sending commands.
    pub fn control(&self) -> &Control {
        &self.0.control
    }

    pub(crate) fn direct(&self) -> Option<&Arc<Direct>> {
        self.0.direct.as_ref()
    }

    pub(crate) fn recent(&self) -> &RecentReads {
        &self.0.recent
    }

    pub(crate) fn may_fetch_values(&self) -> bool {
        self.0.may_fetch_values.load(Relaxed)
    }

    pub(crate) fn knows_pages(&self) -> bool {
        self.0.without_pages.load(Relaxed) != self.control().endpoint().generation()
    }

    pub(crate) fn stop_using_pages(&self) {
        let generation = self.control().endpoint().generation();
        self.0.without_pages.store(generation, Relaxed);
    }

    pub(crate) fn stop_fetching_values(&self) {
        self.0.may_fetch_values.store(false, Relaxed);
    }

    /// Returns the highest version that the leader has reported. Later commits get higher ones.
    pub(crate) fn latest_version(&self) -> Version {
        *self.0.latest.lock()
    }

    fn observe(&self, version: Version) {
        let mut latest = self.0.latest.lock();
        *latest = version.max(*latest);
    }

    /// Fetches and caches the pool's status.
    pub async fn fetch_status(&self) -> Result<Arc<PoolStatus>, Error> {
        let fetched = self
            .0
            .control
            .query(&ControlCommand::Nodes)
            .await
            .map(Arc::new);
        if let Ok(status) = &fetched {
            self.0.control.endpoint().learn(status);
        }
        self.0
            .view
            .fetched(fetched.as_ref().ok().cloned(), clock::now());
        fetched
    }

    /// Returns the cached pool status, and refreshes it in the background if it is old.
    pub(crate) fn cached_status(&self) -> Option<Arc<PoolStatus>> {
        let now = clock::now();
        if self.0.view.must_fetch(now) {
            let proxy = self.clone();
            self.0.runtime.spawn(task::scoped(async move {
                if let Err(error) = proxy.fetch_status().await {
                    debug!(proxy = proxy.address(), %error, "failed to fetch pool status");
                }
            }));
        }
        self.0.view.current(now)
    }

    /// Sends a best-effort notification to the proxy in the background.
    pub(crate) fn notify(&self, message: impl Future<Output = Result<(), Error>> + Send + 'static) {
        let Ok(permit) = self.0.messages.clone().try_acquire_owned() else {
            debug!(
                proxy = self.address(),
                "too many notifications in flight; dropping one"
            );
            return;
        };
        let proxy = self.clone();
        self.0.runtime.spawn(task::scoped(async move {
            if let Err(error) = message.await {
                debug!(proxy = proxy.address(), %error, "failed to send notification");
            }
            drop(permit);
        }));
    }

    /// Waits until all background notifications have been delivered or have failed.
    pub async fn flush(&self) {
        let all = self.0.messages.acquire_many(MAX_NOTIFICATIONS as u32).await;
        drop(all);
    }

    /// Locates a value for reading.
    pub async fn locate(&self, key: &[u8]) -> Result<Option<LocatedValue>, Error> {
        self.locate_by(key, self.0.direct.is_some(), false).await
    }

    /// Locates a value without counting as an access for eviction.
    pub async fn peek(&self, key: &[u8]) -> Result<Option<LocatedValue>, Error> {
        self.locate_by(key, false, true).await
    }

    /// Like [`Self::peek`] for each of `keys`, in one round trip.
    ///
    /// # Errors
    ///
    /// The outer error means that the request failed. An inner error concerns only its key.
    pub async fn peek_many(
        &self,
        keys: impl IntoIterator<Item = Bytes>,
    ) -> Result<Vec<Result<Option<LocatedValue>, Error>>, Error> {
        let peek = |key| ControlCommand::Locate {
            key,
            direct: false,
            peek: true,
            wanted: None,
        };
        let commands: Vec<_> = keys.into_iter().map(peek).collect();
        let replies = self.0.control.query_each(&commands).await?;
        let found = |located| LocatedValue::new(self.clone(), located, None);
        let replies = replies.into_iter();
        Ok(replies.map(|it| it?.map(found).transpose()).collect())
    }

    /// Checks that the server is not a plain Redis, without waking a hibernating cache.
    ///
    /// # Errors
    ///
    /// Fails only if it certainly is one. A server that is down or rejects `INFO` passes.
    pub async fn ensure_not_redis(&self) -> Result<(), Error> {
        let info = self.control().info("server").await.unwrap_or_default();
        let has = |field| info.lines().any(|line| line.starts_with(field));
        // A hibernating cache reports neither of these fields.
        if has("process_id:") && !has("infinicache_version:") {
            return Err(plain_redis());
        }
        Ok(())
    }

    async fn locate_by(
        &self,
        key: &[u8],
        direct: bool,
        peek: bool,
    ) -> Result<Option<LocatedValue>, Error> {
        let key = Bytes::copy_from_slice(key);
        let locate = ControlCommand::Locate {
            key,
            direct,
            peek,
            wanted: None,
        };
        let located = self.0.control.query_with_owner(&locate).await?;
        let found = |(located, owner)| LocatedValue::new(self.clone(), located, Some(owner));
        located.map(found).transpose()
    }

    /// Drops the routes of a write that sends no more units, and returns its connection guard.
    pub(crate) fn finish_sending(&self, write: WriteId) -> Option<Owner> {
        self.0.writes.lock().remove(&write).map(|(owner, _)| owner)
    }

    /// Opens a write for each key and size, in one round trip. This runs to completion even if the
    /// caller is canceled, so that no write is left open.
    pub(crate) async fn open_writes(
        &self,
        values: Vec<(Bytes, Option<u64>)>,
        blind: bool,
    ) -> Vec<Result<Unclaimed, Error>> {
        let (sender, receiver) = oneshot::channel();
        let (proxy, view, count) = (self.clone(), self.cached_status(), values.len());
        let open = |(key, size)| {
            self.open_command(view.as_deref(), key, size, blind)
                .encode()
        };
        let requests: Vec<_> = values.into_iter().map(open).collect();
        self.0.runtime.spawn(task::scoped(async move {
            let replies = proxy.control().pipeline(Repeat::Harmless, &requests).await;
            let opened = replies.into_iter().map(|reply| {
                let (reply, owner) = reply?;
                Ok(proxy.on_opened(view.as_deref(), document(reply)?, owner))
            });
            // If the caller was canceled, dropping the guards aborts the writes.
            let _ = sender.send(opened.collect());
        }));
        let stopped = |_| {
            Err(Error::Unreachable(
                "the client's runtime is shutting down".into(),
            ))
        };
        let opened = receiver.await;
        opened.unwrap_or_else(|_| (0..count).map(stopped).collect())
    }

    fn open_command(
        &self,
        view: Option<&PoolStatus>,
        key: Bytes,
        size: Option<u64>,
        blind: bool,
    ) -> ControlCommand {
        self.0.recent.remove(&key);
        let seed = self.0.seed.fetch_add(1, Relaxed);
        let is_slow = |member| self.0.latencies.is_slow(member, clock::now());
        ControlCommand::Open {
            key,
            size,
            proposal: view.map_or(Vec::new(), |view| propose(view, size, seed, is_slow)),
            direct: self.0.direct.is_some(),
            blind,
        }
    }

    pub(crate) fn on_opened(
        &self,
        view: Option<&PoolStatus>,
        mut opened: Opened,
        owner: Owner,
    ) -> Unclaimed {
        let (write, routes) = (opened.write, std::mem::take(&mut opened.routes));
        let register = |direct: &Arc<Direct>| direct.register(write, Permission::Put, routes, &[]);
        let routes = self.direct().map(register);
        self.0.writes.lock().insert(write, (owner, routes));
        // Only unknown members imply a stale status. An overwrite may ignore the proposal.
        let is_known = |id: &MemberId| {
            view.iter()
                .flat_map(|it| &it.nodes)
                .any(|it| it.member == Some(*id))
        };
        if !opened.members.iter().all(is_known) {
            self.0.view.mark_stale();
        }
        Unclaimed {
            proxy: self.clone(),
            opened: Some(opened),
        }
    }

    /// Ends `write` if `reply` is final, and returns the outcome.
    pub(crate) fn on_commit_reply(
        &self,
        write: WriteId,
        reply: CommitReply,
    ) -> CommitOutcome<LocatedValue> {
        if let CommitReply::Stored { version } = reply {
            self.observe(version);
        }
        if !matches!(reply, CommitReply::Incomplete { .. }) {
            self.finish_sending(write);
        }
        reply.into()
    }
}

impl Pool for LeaderClient {
    type Link = Routed;
    type Value = LocatedValue;

    fn link(&self, member: MemberId) -> Option<Routed> {
        let relay = self.0.relay.clone();
        Some(Routed {
            direct: self.0.direct.clone(),
            relayed: Relayed { relay, member },
        })
    }

    fn budget(&self) -> &Budget {
        &self.0.budget
    }

    fn hot_cache(&self) -> Option<&HotCache> {
        self.0.hot_cache.as_ref()
    }

    fn latencies(&self) -> &LatencyTracker {
        &self.0.latencies
    }

    fn note(&self, incident: Incident) {
        debug!(
            proxy = self.address(),
            ?incident,
            "read worked around a fault"
        );
    }

    fn full_stripe(&self) -> usize {
        let view = self.cached_status();
        view.map_or(PRESUMED_DATA, |view| usize::from(view.data).max(1)) * UNIT_MAX
    }

    async fn open(&self, key: &[u8], size: Option<u64>, blind: bool) -> Result<Opened, Error> {
        let value = (Bytes::copy_from_slice(key), size);
        let opened = self.open_writes(vec![value], blind).boxed().await.pop();
        opened
            .expect("each write has a result")
            .map(Unclaimed::claim)
    }

    async fn reserve(&self, write: WriteId, bytes: u64) -> Result<u64, Error> {
        let reserve = ControlCommand::Reserve { write, bytes };
        let reserved = self.0.control.query_number(&reserve).await?;
        Ok(reserved.max(bytes))
    }

    async fn replace(&self, write: WriteId, index: u8) -> Result<Placed, Error> {
        self.0.view.mark_stale();
        let replace = ControlCommand::Replace {
            write,
            index,
            direct: self.0.direct.is_some(),
        };
        let mut placed: Placed = self.0.control.query(&replace).await?;
        if let (Some(direct), Some(route)) = (&self.0.direct, placed.route.take()) {
            direct.add_route(write, Permission::Put, route);
        }
        Ok(placed)
    }

    async fn commit(
        &self,
        write: WriteId,
        size: u64,
        terms: &WriteOptions,
    ) -> Result<CommitOutcome<LocatedValue>, Error> {
        let terms = *terms;
        let commit = ControlCommand::Commit { write, size, terms };
        let reply = self.0.control.query(&commit).await?;
        Ok(self.on_commit_reply(write, reply))
    }

    fn abort(&self, write: WriteId) {
        self.finish_sending(write);
        let proxy = self.clone();
        self.notify(async move {
            proxy
                .control()
                .execute(&ControlCommand::Abort { write })
                .await
        });
    }
}

/// An open write that its caller has not received yet. Dropping it aborts the write.
pub(crate) struct Unclaimed {
    proxy: LeaderClient,
    opened: Option<Opened>,
}

impl Unclaimed {
    /// Makes the caller responsible for ending the write.
    pub(crate) fn claim(mut self) -> Opened {
        self.opened.take().expect("claimed only once")
    }
}

impl Drop for Unclaimed {
    fn drop(&mut self) {
        if let Some(opened) = &self.opened {
            self.proxy.abort(opened.write);
        }
    }
}

/// A located value. Its read lease, if any, is released when the last clone is dropped.
#[derive(Clone, Debug)]
pub struct LocatedValue(Arc<LocatedInner>);

#[derive(Debug)]
struct LocatedInner {
    located: Located,
    /// The expiry time on the local clock.
    expires_at: Option<SystemTime>,
    geometry: Geometry,
    /// For each chunk, true if it turned out to be missing or corrupt.
    is_lost: Vec<AtomicBool>,
    _early: Option<EarlyReads>,
    routes: Option<Arc<Registration>>,
    _lease: Option<ReadLease>,
}

/// A read lease granted by the proxy, released on drop.
#[derive(Debug)]
struct ReadLease {
    proxy: LeaderClient,
    /// `None` once it has been queued.
    release: Option<Release>,
}

impl LocatedValue {
    /// Creates a value from the proxy's reply. `owner` keeps the lease's connection open.
    ///
    /// # Errors
    ///
    /// [`Error::Protocol`] if the reply is invalid.
    pub(crate) fn new(
        proxy: LeaderClient,
        located: Located,
        owner: Option<Owner>,
    ) -> Result<Self, Error> {
        Self::with_early_reads(proxy, located, owner, None)
    }

    /// Like [`Self::new`], for a value of which some units have already been requested.
    pub(crate) fn with_early_reads(
        proxy: LeaderClient,
        mut located: Located,
        owner: Option<Owner>,
        early: Option<EarlyReads>,
    ) -> Result<Self, Error> {
        let lease = located.lease.take().map(|lease| ReadLease {
            proxy: proxy.clone(),
            release: Some(Release {
                lease,
                generation: proxy.control().endpoint().generation(),
                _owner: owner,
            }),
        });
        proxy.observe(located.version);
        let code = Code::new(located.data.into(), located.parity.into())
            .map_err(|error| Error::Protocol(error.to_string()))?;
        if located.members.len() != code.width() {
            return Err(Error::Protocol(
                "the value's member count does not match its code".into(),
            ));
        }
        let geometry = Geometry::new(located.size, code);
        let routes = std::mem::take(&mut located.routes);
        let routes = proxy.direct().map(|direct| {
            Arc::new(direct.register(located.write, Permission::Get, routes, &located.members))
        });
        let given_up = located
            .members
            .iter()
            .map(|_| AtomicBool::new(false))
            .collect();
        let ttl = located.ttl_ms.map(Duration::from_millis);
        let now = UNIX_EPOCH + Duration::from_millis(clock::unix_ms());
        let expires_at = ttl.and_then(|ttl| now.checked_add(ttl));
        Ok(Self(Arc::new(LocatedInner {
            located,
            expires_at,
            geometry,
            is_lost: given_up,
            _early: early,
            routes,
            _lease: lease,
        })))
    }

    /// Returns the proxy's reply, without the lease and the routes.
    pub fn located(&self) -> &Located {
        &self.0.located
    }

    /// Returns the guard that keeps the value's routes, unless direct links are disabled.
    pub(crate) fn routes(&self) -> Option<&Arc<Registration>> {
        self.0.routes.as_ref()
    }

    /// Returns when the value expires, if it has an expiry.
    pub fn expires_at(&self) -> Option<SystemTime> {
        self.0.expires_at
    }
}

impl Holders for LocatedValue {
    fn write(&self) -> WriteId {
        self.0.located.write
    }

    fn geometry(&self) -> Geometry {
        self.0.geometry
    }

    fn level(&self) -> u8 {
        self.0.located.level
    }

    fn holder(&self, index: usize) -> Option<MemberId> {
        let member = *self.0.located.members.get(index)?;
        member.filter(|_| !self.0.is_lost[index].load(Relaxed))
    }

    fn give_up(&self, index: usize, _member: MemberId) {
        self.0.is_lost[index].store(true, Relaxed);
    }
}

impl Drop for ReadLease {
    fn drop(&mut self) {
        let releases = self.proxy.control().releases();
        let due = self
            .release
            .take()
            .and_then(|it| releases.push(it, clock::now()));
        if let Some(due) = due {
            let proxy = self.proxy.clone();
            self.proxy.notify(async move {
                time::sleep_until(due.into()).await;
                proxy.control().send_releases().await
            });
        }
    }
}
