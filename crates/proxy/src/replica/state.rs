//! The state that a replica keeps in any role: its ports, its peers and the current leader.

use std::{net::SocketAddr, num::NonZero, sync::Arc, time::Duration};

use infinicache_connection::Shedder;
use infinicache_engine::{Budget, HotCache};
use infinicache_front::Counters;
use infinicache_host::{clock, watch};
use infinicache_membership::label::NEWEST_FORMAT;
use infinicache_remote::{LeaderClient, PeerEncryption, ProxyOptions};
use infinicache_socket::local::LocalPort;
use infinicache_store::StoreMetrics;
use infinicache_wire::{Secret, control::FailoverCounts};
use parking_lot::Mutex;
use tokio_util::sync::CancellationToken;
use tracing::info;

use super::{
    leader_history::LeaderHistory,
    metrics::Metrics,
    options::ReplicaOptions,
    peers::Peers,
    readiness::Readiness,
    status::{Role, Status},
};
use crate::{Ports, process::random_run_id};

/// The number of connections to the leader for the front's own requests, as opposed to forwarded
/// commands.
const CONNECTIONS: usize = 16;

/// The timeout for the front's own requests to the leader.
const DEADLINE: Duration = Duration::from_secs(30);

/// The maximum backoff between attempts to reach the leader.
const MAX_BACKOFF: Duration = Duration::from_millis(200);

/// The state of a replica.
pub(crate) struct Replica {
    pub(crate) options: ReplicaOptions,
    pub(crate) secret: Secret,
    pub(crate) peers: Peers,
    /// The status that it sends to its peers.
    pub(crate) own: Arc<watch::Sender<Status>>,
    /// The leader that its front forwards to.
    pub(crate) leader: watch::Sender<Option<LeaderClient>>,
    /// The address of that leader, for its gateway.
    pub(crate) leader_address: watch::Sender<Option<SocketAddr>>,
    /// The TLS port of that leader, if it has announced one.
    pub(crate) leader_tls_port: watch::Sender<Option<u16>>,
    /// True if the front accepts connections. While this replica leads, its proxy does instead.
    pub(crate) accepts: watch::Sender<bool>,
    /// The port from its gateway to its proxy, which is paused unless this replica leads.
    pub(crate) local: LocalPort,
    pub(crate) readiness: Readiness,
    pub(crate) metrics: Arc<Metrics>,
    pub(crate) leader_history: Arc<LeaderHistory>,
    /// The counters of its front's sessions.
    pub(crate) sessions: Arc<Counters>,
    /// Its client connections, both at the front and at the proxy.
    pub(crate) shedder: Shedder,
    /// The hot cache of both its front and its proxy.
    pub(crate) hot_cache: HotCache,
    /// The store and origin traffic of both.
    pub(crate) store_metrics: StoreMetrics,
    /// The admin routes of the current term, if there is one.
    pub(crate) term_pages: watch::Sender<Option<axum::Router>>,
    /// Canceled when the process starts to shut down.
    pub(crate) stop: CancellationToken,
    /// The ports, until shutdown starts.
    ports: Mutex<Option<Ports>>,
    budget: Budget,
}

/// The epoch and addresses of the current leader.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct KnownLeader {
    pub(crate) epoch: u64,
    /// The address of its Redis port.
    pub(crate) redis: SocketAddr,
    pub(crate) tls_port: Option<u16>,
}

impl Replica {
    pub(crate) fn new(
        options: ReplicaOptions,
        ports: Ports,
        secret: Secret,
    ) -> anyhow::Result<Self> {
        let id = random_run_id()?;
        let status = Status {
            id,
            started_ms: clock::unix_ms(),
            is_draining: false,
            role: Role::Follower,
            counts: FailoverCounts::default(),
            clients: None,
            redis_port: Some(ports.redis[0].listener.local_addr()?.port()),
            tls_port: ports.tls_port()?,
            label_format: Some(NEWEST_FORMAT),
            encrypt_links: options.proxy.tls.encrypt_links,
        };
        let sessions = Arc::new(Counters::default());
        let metrics = Arc::new(Metrics::new(sessions.clone()));
        let leader_history = Arc::new(LeaderHistory::new());
        let budget = Budget::new(usize::try_from(options.proxy.buffer_bytes.0)?);
        Ok(Self {
            peers: Peers::new(id, secret.clone(), options.peers.clone()),
            secret,
            own: Arc::new(watch::Sender::new(status)),
            leader: watch::Sender::new(None),
            leader_address: watch::Sender::new(None),
            leader_tls_port: watch::Sender::new(None),
            accepts: watch::Sender::new(true),
            local: ports.local.clone(),
            readiness: Readiness::new(leader_history.clone()),
            leader_history,
            metrics,
            sessions,
            shedder: Shedder::default(),
            hot_cache: options.proxy.hot_cache.create(),
            store_metrics: StoreMetrics::default(),
            term_pages: watch::Sender::new(None),
            stop: CancellationToken::new(),
            ports: Mutex::new(Some(ports)),
            budget,
            options,
        })
    }

    /// Returns the ports, or `None` once shutdown has started.
    pub(crate) fn ports(&self) -> Option<Ports> {
        let ports = self.ports.lock();
        ports.clone()
    }

    /// Starts shutting down, and releases the ports so that clients connect to another replica.
    pub(crate) fn drain(&self) {
        self.own.send_modify(|own| own.is_draining = true);
        let mut ports = self.ports.lock();
        *ports = None;
        self.stop.cancel();
    }

    /// Sets the leader that the front forwards to. With `None`, commands wait for a leader.
    pub(crate) fn set_leader(&self, leader: Option<KnownLeader>) {
        let address = leader.map(|it| it.redis.to_string());
        let known = self.leader.borrow();
        if known.as_ref().map(LeaderClient::address) == address.as_deref() {
            return;
        }
        if let Some(leader) = leader {
            self.leader_tls_port.send_replace(leader.tls_port);
        }
        self.leader_address.send_replace(leader.map(|it| it.redis));
        self.leader
            .send_replace(address.map(|address| self.leader_client(&address)));
        let Some(leader) = leader else {
            return self.leader_history.leader_lost();
        };
        info!(epoch = leader.epoch, address = %leader.redis, "leader changed");
        self.readiness.clear_denials();
        let failover = self.leader_history.leader_found(leader.epoch);
        self.metrics.record_leader(leader.epoch, failover);
    }

    /// Returns the encryption of its connections to other proxies.
    pub(crate) fn encryption(&self) -> PeerEncryption {
        PeerEncryption {
            mode: self.options.proxy.tls.encrypt_links,
            plain_proxies: Some(self.peers.plain_proxies()),
        }
    }

    /// Creates a client for the leader at `address`.
    fn leader_client(&self, address: &str) -> LeaderClient {
        let options = ProxyOptions {
            connections: CONNECTIONS,
            deadline: DEADLINE,
            max_backoff: MAX_BACKOFF,
            secret: Some(self.secret.clone()),
            hot_cache: Some(self.hot_cache.clone()),
            lease_threshold: NonZero::new(self.options.proxy.hot_cache.lease_threshold),
            encryption: self.encryption(),
            ..ProxyOptions::default()
        };
        let address = address
            .parse()
            .expect("a socket address is a valid HOST:PORT");
        LeaderClient::new(address, &options, None, self.budget.clone())
    }
}
