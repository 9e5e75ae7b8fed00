//! Creates the HTTP gateway of a proxy. While the proxy leads, the gateway reaches it within the
//! process. Otherwise it finds the leader through the proxy's own Redis port.

use std::{
    net::{Ipv4Addr, SocketAddr},
    sync::Arc,
    time::Duration,
};

use futures_util::future::BoxFuture;
use infinicache_cache::{Cache, Policies};
use infinicache_engine::{Budget, HotCache, Pool};
use infinicache_host::task;
use infinicache_http::ServerOptions;
use infinicache_remote::{LeaderClient, ProxyOptions};
use infinicache_socket::local::LocalPort;
use infinicache_wire::Secret;

use tokio_util::{sync::CancellationToken, task::AbortOnDropHandle};

use super::ports::Ports;
use crate::{
    config::Config,
    gateway::{Gateway, GatewayContext, GatewayPorts},
};

/// The maximum backoff between attempts to reach the leader.
const MAX_BACKOFF: Duration = Duration::from_millis(200);

/// How long requests may take to finish before a proxy without peers begins its own shutdown.
const SINGLE_DRAIN_TIMEOUT: Duration = Duration::from_secs(5);

/// What a proxy shares with its gateway.
pub(crate) struct ProxyGateway<'a> {
    pub(crate) config: &'a Config,
    /// The address of its plaintext Redis port.
    pub(crate) own_address: SocketAddr,
    pub(crate) local: LocalPort,
    pub(crate) secret: Secret,
    pub(crate) hot_cache: Option<HotCache>,
    pub(crate) policies: Arc<Policies>,
    pub(crate) failover_wait: Duration,
    pub(crate) drain_timeout: Duration,
}

impl<'a> ProxyGateway<'a> {
    /// Returns the settings for a proxy without peers.
    pub(super) fn of_single(
        config: &'a Config,
        ports: &Ports,
        cache: &Cache,
        secret: &Secret,
        policies: Arc<Policies>,
    ) -> anyhow::Result<Self> {
        Ok(Self {
            config,
            own_address: ports.redis[0].listener.local_addr()?,
            local: ports.local.clone(),
            secret: secret.clone(),
            hot_cache: cache.hot_cache().cloned(),
            policies,
            failover_wait: config.recovery_deadline,
            drain_timeout: SINGLE_DRAIN_TIMEOUT,
        })
    }

    pub(crate) fn create(self, ports: GatewayPorts) -> anyhow::Result<Gateway> {
        let config = self.config;
        let mut own = self.own_address;
        if own.ip().is_unspecified() {
            own = SocketAddr::new(Ipv4Addr::LOCALHOST.into(), own.port());
        }
        let options = ProxyOptions {
            connections: config.gateway.leader_connections(),
            max_backoff: MAX_BACKOFF,
            secret: Some(self.secret),
            hot_cache: self.hot_cache,
            local: Some(self.local),
            ..ProxyOptions::default()
        };
        // Separate from the leader's, which must be able to relay while the gateway's is used up.
        let budget = Budget::new(usize::try_from(config.buffer_bytes.0 / 2)?);
        let (own, failover_wait) = (own.to_string().parse()?, self.failover_wait);
        let server = ServerOptions::default();
        let context = GatewayContext {
            leader: LeaderClient::with_failover(own, &options, None, budget, failover_wait),
            failover_wait,
            policies: Some(self.policies),
            origins: config.tiers.origins.clone(),
            has_secret: true,
            server: ServerOptions {
                max_connections: server.max_connections.min(config.max_connections),
                stall_timeout: config.stall_timeout,
                drain_timeout: self.drain_timeout,
                is_tls_only: config.tls.tls_only,
            },
        };
        Gateway::new(&config.gateway, ports, context)
    }
}

/// Starts `gateway`. The result completes once `shutdown` has, and the gateway has drained.
pub(super) fn run_until(
    gateway: Gateway,
    shutdown: BoxFuture<'static, ()>,
) -> BoxFuture<'static, ()> {
    let stop = CancellationToken::new();
    let running = AbortOnDropHandle::new(task::spawn(gateway.run(stop.clone())));
    Box::pin(async move {
        shutdown.await;
        stop.cancel();
        let _ = running.await;
    })
}
