//! What a replica is, whatever its role: its ports, its witness, and whom it serves clients of.

use std::{
    net::SocketAddr,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering::Relaxed},
    },
    time::Duration,
};

use anyhow::Context;
use infinicache_connection::Shedder;
use infinicache_engine::Budget;
use infinicache_front::Counters;
use infinicache_host::{clock, random, watch};
use infinicache_platform::witness::Witness;
use infinicache_remote::{LeaderClient, ProxyOptions};
use infinicache_wire::{RunId, Secret, control::FailoverCounts};
use parking_lot::Mutex;
use tokio_util::sync::CancellationToken;
use tracing::info;

use super::{
    metrics::Metrics,
    options::ReplicaOptions,
    peers::Peers,
    readiness::Readiness,
    status::{Role, Status},
};
use crate::Ports;

/// Connections to the leader for what fronts ask besides their clients' commands.
const CONNECTIONS: usize = 16;

/// How long such a request may take.
const DEADLINE: Duration = Duration::from_secs(30);

/// How long a leader is left alone at most that could not be reached.
const LONGEST_PAUSE: Duration = Duration::from_millis(200);

/// A replica.
pub(crate) struct Replica {
    pub(crate) options: ReplicaOptions,
    pub(crate) secret: Secret,
    pub(crate) witness: Arc<dyn Witness>,
    pub(crate) peers: Peers,
    /// What its peers hear of it.
    pub(crate) own: Arc<watch::Sender<Status>>,
    /// Whom its front serves clients of.
    pub(crate) leader: watch::Sender<Option<LeaderClient>>,
    /// The TLS port of that leader, if it has announced one.
    pub(crate) leader_tls_port: watch::Sender<Option<u16>>,
    /// Whether the front accepts any: while this replica leads, its proxy does.
    pub(crate) accepts: watch::Sender<bool>,
    /// Whether members hear a leader that this replica does not.
    pub(crate) is_cut_off: Arc<AtomicBool>,
    /// See [`Readiness::has_reached_store`].
    pub(crate) has_reached_store: Arc<AtomicBool>,
    pub(crate) metrics: Arc<Metrics>,
    /// What happens to the sessions of its front.
    pub(crate) sessions: Arc<Counters>,
    /// The connections of its clients, at its front and at its term.
    pub(crate) shedder: Shedder,
    /// The pages of its term, while there is one.
    pub(crate) term_pages: watch::Sender<Option<axum::Router>>,
    /// Cancelled when the process shall go.
    pub(crate) stop: CancellationToken,
    /// Until then.
    ports: Mutex<Option<Ports>>,
    budget: Budget,
}

/// A proxy that leads, as clients are served from it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct KnownLeader {
    pub(crate) epoch: u64,
    /// Where it serves Redis clients.
    pub(crate) redis: SocketAddr,
    pub(crate) tls_port: Option<u16>,
}

impl Replica {
    pub(crate) fn new(
        options: ReplicaOptions,
        ports: Ports,
        secret: Secret,
        witness: Arc<dyn Witness>,
    ) -> anyhow::Result<Self> {
        let mut id = [0; 16];
        random::fill(&mut id).context("no source of random numbers")?;
        let id = RunId(u128::from_le_bytes(id));
        let status = Status {
            id,
            started_ms: clock::unix_ms(),
            is_draining: false,
            role: Role::Follower,
            counts: FailoverCounts::default(),
            clients: None,
        };
        let sessions = Arc::new(Counters::default());
        let budget = Budget::new(usize::try_from(options.proxy.buffer_bytes.0)?);
        Ok(Self {
            peers: Peers::new(id, secret.clone(), options.peers.clone()),
            secret,
            witness,
            own: Arc::new(watch::Sender::new(status)),
            leader: watch::Sender::new(None),
            leader_tls_port: watch::Sender::new(None),
            accepts: watch::Sender::new(true),
            is_cut_off: Arc::default(),
            has_reached_store: Arc::default(),
            metrics: Arc::new(Metrics::new(sessions.clone())),
            sessions,
            shedder: Shedder::default(),
            term_pages: watch::Sender::new(None),
            stop: CancellationToken::new(),
            ports: Mutex::new(Some(ports)),
            budget,
            options,
        })
    }

    pub(crate) fn readiness(&self) -> Readiness {
        Readiness {
            metrics: self.metrics.clone(),
            is_cut_off: self.is_cut_off.clone(),
            has_reached_store: self.has_reached_store.clone(),
            failover_wait: self.options.failover_wait,
        }
    }

    /// The ports, unless the process is about to go.
    pub(crate) fn ports(&self) -> Option<Ports> {
        // It is set once.
        let ports = self.ports.lock();
        ports.clone()
    }

    /// The process is about to go: clients find another replica.
    pub(crate) fn drain(&self) {
        self.own.send_modify(|own| own.is_draining = true);
        let mut ports = self.ports.lock();
        *ports = None;
        self.stop.cancel();
    }

    /// Clients are served from this leader from now on, or wait.
    pub(crate) fn know(&self, leader: Option<KnownLeader>) {
        let address = leader.map(|it| it.redis.to_string());
        let known = self.leader.borrow();
        if known.as_ref().map(LeaderClient::address) == address.as_deref() {
            return;
        }
        if let Some(leader) = leader {
            self.leader_tls_port.send_replace(leader.tls_port);
        }
        self.leader
            .send_replace(address.map(|address| self.proxy(&address)));
        let Some(leader) = leader else {
            return self.metrics.lost();
        };
        info!(epoch = leader.epoch, address = %leader.redis, "a proxy leads");
        self.is_cut_off.store(false, Relaxed);
        self.metrics.found(leader.epoch);
    }

    /// The way to a proxy.
    fn proxy(&self, address: &str) -> LeaderClient {
        let options = ProxyOptions {
            login: None,
            connections: CONNECTIONS,
            links: 2,
            is_direct: true,
            deadline: DEADLINE,
            max_backoff: LONGEST_PAUSE,
            secret: Some(self.secret.clone()),
        };
        let address = address.parse().expect("an address and a port");
        LeaderClient::new(address, &options, None, self.budget.clone())
    }
}
