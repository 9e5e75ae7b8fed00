//! The client of a cache's leader: its connections, and the state that all its operations share.
//!
//! - `compose`: makes values of bytes that the cache already has.
//! - `delegate`: gets routes for a gateway's clients.
//! - `holder`: its key leases.
//! - `locate` and `located_value`: locate values, and hold their routes and read leases.
//! - `pool`: opens and commits writes, and implements [`Pool`](infinicache_engine::Pool).
//! - `unsent_reports`: its fetches and reads that the leader has yet to count.

mod capabilities;
mod compose;
mod delegate;
pub(crate) mod holder;
mod locate;
pub(crate) mod located_value;
pub(crate) mod pool;
pub(crate) mod unsent_reports;

use std::{
    sync::{
        Arc,
        atomic::{AtomicBool, AtomicU64, Ordering::Relaxed},
    },
    time::Duration,
};

use bytes::Bytes;
use infinicache_engine::{Budget, Error, HotCache, LatencyTracker, Refusal};
use infinicache_host::{boxed, clock, hash::HashMap, random, task};
use infinicache_socket::tls::TlsClient;
use infinicache_wire::{
    Attributes, HiddenDatabase, Version, WriteId,
    control::{AnonymousAccess, Capabilities, ControlCommand, Opened, PoolStatus},
};
use parking_lot::Mutex;
use tokio::{runtime::Handle, sync::Semaphore};
use tracing::debug;

use self::{holder::Holder, unsent_reports::UnsentReports};
use crate::{
    address::Address,
    connection::Owner,
    connector::{Connector, DIAL_DEADLINE},
    control::Control,
    direct::{Direct, Registration, node_links::NodeLinks},
    endpoint::Endpoint,
    lease_table::{LeaseScope, LeasedKey},
    local_leader::LocalLeader,
    options::ProxyOptions,
    pool_status::StatusCache,
    recent::RecentReads,
    relay::Relay,
    tickets::{TicketClaim, Tickets},
};

/// The maximum number of background notifications in flight. Further ones are dropped, and the
/// proxy eventually cleans up by itself.
const MAX_NOTIFICATIONS: usize = 256;

/// How long a client with the pool secret waits for a connection to a node before it uses the relay.
const DIRECT_HEAD_START: Duration = Duration::from_millis(500);

/// A client of a cache's leader and its pool. Clones share their connections.
#[derive(Clone, Debug)]
pub struct LeaderClient {
    shared: Arc<Shared>,
    scope: Scope,
}

/// The database and the multipart upload to which a client's requests apply.
#[derive(Clone, Debug, Default)]
struct Scope {
    hidden: Option<HiddenDatabase>,
    /// The object of whose multipart upload the written values are parts.
    part_of: Option<Arc<[u8]>>,
    /// True if an opened write keeps its routes, so that they can be passed on.
    keeps_routes: bool,
    /// The claim of this client's only write, which may have a ticket and requests the next.
    claim: Option<Arc<TicketClaim>>,
    /// That write, if the leader has already opened it.
    opened: Option<Arc<Opened>>,
}

/// The state that all clones of a client share.
#[derive(Debug)]
struct Shared {
    /// The database of the address.
    selected: DatabaseState,
    hidden: [DatabaseState; HiddenDatabase::ALL.len()],
    holder: Option<Mutex<Holder>>,
    local_leader: Option<Arc<dyn LocalLeader>>,
    relay: Arc<Relay>,
    direct: Option<Arc<Direct>>,
    view: StatusCache,
    /// The capabilities in the leader's last status.
    capabilities: Mutex<Capabilities>,
    has_secret: bool,
    budget: Budget,
    hot_cache: Option<HotCache>,
    latencies: LatencyTracker,
    seed: AtomicU64,
    messages: Arc<Semaphore>,
    writes: Mutex<HashMap<WriteId, OpenWrite>>,
    tickets: Arc<Tickets>,
    /// False once the leader has refused to return a small value itself.
    may_fetch_values: AtomicBool,
    /// The last generation whose leader was too old to describe values by their records.
    without_pages: AtomicU64,
    /// The highest version that the leader has reported.
    latest: Mutex<Version>,
    runtime: Handle,
}

/// The state that depends on the database of the keys.
#[derive(Debug)]
struct DatabaseState {
    control: Control,
    recent: RecentReads,
    unsent_reports: Mutex<UnsentReports>,
}

/// A write that this client has opened.
#[derive(Debug)]
struct OpenWrite {
    /// The connection that owns the write. That of a ticket has none before its commit.
    owner: Option<Owner>,
    /// The secret of its ticket and its key, until the commit presents them.
    unredeemed: Option<(u64, Bytes)>,
    _routes: Option<Registration>,
    attributes: Option<Attributes>,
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

    /// Like [`Self::new`], but `at` may be any proxy of the cache, and requests wait up to
    /// `failover_wait` for the next leader.
    pub fn with_failover(
        at: Address,
        options: &ProxyOptions,
        tls: Option<&TlsClient>,
        budget: Budget,
        failover_wait: Duration,
    ) -> Self {
        Self::with_waits(at, options, tls, budget, options.deadline, failover_wait)
    }

    /// Like [`Self::new`], but waits up to `setup_timeout` for the replies to `AUTH` and `SELECT`,
    /// and up to `failover_wait` for the next leader.
    fn with_waits(
        at: Address,
        options: &ProxyOptions,
        tls: Option<&TlsClient>,
        budget: Budget,
        setup_timeout: Duration,
        failover_wait: Duration,
    ) -> Self {
        let endpoint = Endpoint::new(
            Connector::new(&at, options, tls, setup_timeout),
            options.leader.clone(),
            failover_wait.min(options.deadline),
        );
        let database = |hidden| DatabaseState {
            control: Control::new(
                endpoint.clone(),
                hidden,
                options.connections,
                options.deadline,
            ),
            recent: RecentReads::default(),
            unsent_reports: Mutex::default(),
        };
        let holder = |threshold| {
            Some(Holder::new(
                random::u64().ok()?,
                threshold,
                clock::boottime(),
            ))
        };
        // Other clients often cannot reach the nodes, and would wait in vain.
        let head_start = options
            .secret
            .as_ref()
            .map_or(Duration::ZERO, |_| DIRECT_HEAD_START);
        let must_encrypt = at.is_tls() || options.encryption.mode.is_required();
        let shared = Shared {
            selected: database(None),
            hidden: HiddenDatabase::ALL.map(|it| database(Some(it))),
            holder: options.lease_threshold.and_then(holder).map(Mutex::new),
            local_leader: options.local_leader.clone(),
            relay: Arc::new(Relay::new(endpoint, options.links)),
            direct: options
                .is_direct
                .then(|| Direct::new(head_start, must_encrypt)),
            view: StatusCache::default(),
            capabilities: Mutex::default(),
            has_secret: options.secret.is_some(),
            budget,
            hot_cache: options.hot_cache.clone(),
            latencies: LatencyTracker::default(),
            seed: AtomicU64::new(random::u64().unwrap_or(0)),
            messages: Arc::new(Semaphore::new(MAX_NOTIFICATIONS)),
            writes: Mutex::default(),
            tickets: Arc::default(),
            may_fetch_values: AtomicBool::new(true),
            without_pages: AtomicU64::new(u64::MAX),
            latest: Mutex::default(),
            runtime: Handle::current(),
        };
        Self {
            shared: Arc::new(shared),
            scope: Scope::default(),
        }
    }

    /// Returns a client whose keys are in `database`. It shares its failover, budget, hot cache and
    /// links with this one, and its connections with the other clients for that database.
    ///
    /// Its requests fail with [`Error::Refused`] if the leader denies access or is too old.
    #[must_use]
    pub fn hidden(&self, database: HiddenDatabase) -> Self {
        let scope = Scope {
            hidden: Some(database),
            ..Scope::default()
        };
        Self {
            shared: self.shared.clone(),
            scope,
        }
    }

    fn database(&self) -> &DatabaseState {
        match self.scope.hidden {
            Some(hidden) => &self.shared.hidden[hidden as usize],
            None => &self.shared.selected,
        }
    }

    /// Returns the configured address as `host:port`.
    pub fn address(&self) -> &str {
        self.control().endpoint().configured().address()
    }

    /// Returns the connection pool for sending commands.
    pub fn control(&self) -> &Control {
        &self.database().control
    }

    /// Returns the direct links, unless they are disabled or the pool offers none that may be used.
    pub(crate) fn direct(&self) -> Option<&Arc<Direct>> {
        self.shared.direct.as_ref().filter(|it| it.wants_routes())
    }

    /// Returns links of their own to the same nodes, unless direct links are disabled.
    pub fn node_links(&self, budget: Budget) -> Option<NodeLinks> {
        Some(NodeLinks::new(
            budget,
            self.shared.direct.as_ref()?.must_encrypt(),
        ))
    }

    /// Returns the leader of this client's keys, if it can be called within this process.
    pub(crate) fn local_leader(&self) -> Option<&dyn LocalLeader> {
        let local = self.shared.local_leader.as_deref()?;
        (!self.is_hidden()
            && self.scope.part_of.is_none()
            && self.control().endpoint().configured().is_local())
        .then_some(local)
    }

    /// Returns the key leases, if this client takes any.
    pub(crate) fn holder(&self) -> Option<&Mutex<Holder>> {
        self.shared.holder.as_ref()
    }

    /// Returns the name of the lease for this client's own lookups of `key`.
    pub(crate) fn leased_key(&self, key: &Bytes) -> LeasedKey {
        (LeaseScope::Lookup(self.scope.hidden), key.clone())
    }

    /// Returns whether the keys of this client are in a hidden database.
    pub fn is_hidden(&self) -> bool {
        self.scope.hidden.is_some()
    }

    /// Makes the next lookup of `key` ask the leader.
    pub(crate) fn forget_lease(&self, key: &Bytes) {
        if let Some(holder) = self.holder() {
            holder.lock().table.remove(&self.leased_key(key));
        }
    }

    pub(crate) fn recent(&self) -> &RecentReads {
        &self.database().recent
    }

    pub(crate) fn unsent_reports(&self) -> &Mutex<UnsentReports> {
        &self.database().unsent_reports
    }

    /// Returns whether this client knows the pool secret, which `IC.FETCH` requires.
    pub(crate) fn has_secret(&self) -> bool {
        self.shared.has_secret
    }

    /// Runs `future` on the runtime that created this client.
    pub(crate) fn spawn(&self, future: impl Future<Output = ()> + Send + 'static) {
        self.shared.runtime.spawn(task::scoped(future));
    }

    pub(crate) fn may_fetch_values(&self) -> bool {
        self.shared.may_fetch_values.load(Relaxed)
    }

    pub(crate) fn knows_pages(&self) -> bool {
        self.shared.without_pages.load(Relaxed) != self.control().endpoint().generation()
    }

    pub(crate) fn stop_using_pages(&self) {
        let generation = self.control().endpoint().generation();
        self.shared.without_pages.store(generation, Relaxed);
    }

    pub(crate) fn stop_fetching_values(&self) {
        self.shared.may_fetch_values.store(false, Relaxed);
    }

    /// Returns the highest version that the leader has reported. Later commits get higher ones.
    pub fn latest_version(&self) -> Version {
        *self.shared.latest.lock()
    }

    pub(crate) fn observe(&self, version: Version) {
        let mut latest = self.shared.latest.lock();
        *latest = version.max(*latest);
    }

    /// Fetches and caches the pool's status.
    #[boxed]
    pub async fn fetch_status(&self) -> Result<Arc<PoolStatus>, Error> {
        #[derive(serde::Deserialize)]
        struct Reply {
            #[serde(flatten)]
            status: PoolStatus,
            #[serde(flatten)]
            capabilities: Capabilities,
        }

        let reply = self.control().query::<Reply>(&ControlCommand::Nodes).await;
        let fetched = reply.map(|reply| {
            *self.shared.capabilities.lock() = reply.capabilities;
            Arc::new(reply.status)
        });
        if let Ok(status) = &fetched {
            self.control().endpoint().learn(status);
        }
        self.shared
            .view
            .fetched(fetched.as_ref().ok().cloned(), clock::now());
        fetched
    }

    /// Returns whether the cache lets clients do everything without a password.
    ///
    /// # Errors
    ///
    /// Fails if the request fails.
    pub async fn allows_anonymous(&self) -> Result<bool, Error> {
        let reply: AnonymousAccess = self.control().query(&ControlCommand::Nodes).await?;
        Ok(reply.allows_anonymous)
    }

    /// Returns the cached pool status, and refreshes it in the background if it is old.
    pub(crate) fn cached_status(&self) -> Option<Arc<PoolStatus>> {
        let now = clock::now();
        if self.shared.view.must_fetch(now) {
            let proxy = self.clone();
            self.spawn(async move {
                if let Err(error) = proxy.fetch_status().await {
                    debug!(proxy = proxy.address(), %error, "failed to fetch pool status");
                }
            });
        }
        self.shared.view.current(now)
    }

    /// Refreshes the list of the cache's proxies in the background, if it is old and a failover
    /// would need it. That wakes a hibernating cache, so call this only while the cache is in use.
    pub fn track_proxies(&self) {
        if self.control().endpoint().needs_status() {
            self.cached_status();
        }
    }

    /// Sends a best-effort notification to the proxy in the background.
    pub(crate) fn notify(&self, message: impl Future<Output = Result<(), Error>> + Send + 'static) {
        let Ok(permit) = self.shared.messages.clone().try_acquire_owned() else {
            debug!(
                proxy = self.address(),
                "too many notifications in flight; dropping one"
            );
            return;
        };
        let proxy = self.clone();
        self.spawn(async move {
            if let Err(error) = message.await {
                debug!(proxy = proxy.address(), %error, "failed to send notification");
            }
            drop(permit);
        });
    }

    /// Sends `command` as a [notification](Self::notify).
    pub(crate) fn notify_command(&self, command: ControlCommand) {
        let client = self.clone();
        self.notify(async move { client.control().execute(&command).await });
    }

    /// Waits until all background notifications have been delivered or have failed.
    pub async fn flush(&self) {
        self.send_reports();
        let all = self
            .shared
            .messages
            .acquire_many(MAX_NOTIFICATIONS as u32)
            .await;
        drop(all);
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
            return Err(Error::Refused(Refusal::PlainRedis));
        }
        Ok(())
    }
}
