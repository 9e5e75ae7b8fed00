//! `infinicache front`: runs a sidecar that serves local Redis clients from a remote cache.

use std::{net::SocketAddr, num::NonZero, path::PathBuf, sync::Arc, time::Duration};

use anyhow::{Context, Result};
use clap::Args;
use futures_util::future::join;
use infinicache_cache::{OriginOptions, Policies};
use infinicache_daemon::{SecretSource, follow, signals};
use infinicache_front::{FrontOptions, LeadingProxy};
use infinicache_host::task;
use infinicache_proxy::{
    config::HotCacheOptions,
    connection_limit::max_http_connections,
    gateway::{Gateway, GatewayContext, GatewayOptions},
};
use infinicache_socket::Keepalive;
use infinicache_wire::LinkEncryption;
use tokio_util::sync::CancellationToken;
use tracing::{info, warn};

use crate::connect::{Servers, positive_duration};

#[derive(Args)]
// The clients of a front select their own database.
#[command(mut_arg("db", |db| db.hide(true)), mut_arg("mirror_url", |url| url.hide(true)))]
pub struct Front {
    /// Address to listen on for Redis clients
    #[arg(
        long,
        env = "INFINICACHE_FRONT_LISTEN",
        default_value = "127.0.0.1:6379",
        value_name = "HOST:PORT"
    )]
    listen: SocketAddr,

    /// How long a command waits for a proxy to become available before it fails
    #[arg(
        long,
        env = "INFINICACHE_FAILOVER_WAIT",
        default_value = "10s",
        value_name = "TIME",
        value_parser = positive_duration
    )]
    failover_wait: Duration,

    /// The cache's policy file. With it, the front fetches from the origins itself, and needs their
    /// credentials and the pool secret. Without it, the proxy fetches for the front
    #[arg(long, env = "INFINICACHE_FRONT_POLICY_FILE", value_name = "FILE")]
    policy_file: Option<PathBuf>,

    /// Encrypt the links to proxies that have no TLS port, using the pool secret: off, prefer or
    /// require (the default without a value). Only prefer allows plain links to older nodes
    #[arg(
        long,
        env = "INFINICACHE_ENCRYPT_LINKS",
        value_name = "MODE",
        default_value = "off",
        num_args = 0..=1,
        default_missing_value = "require"
    )]
    encrypt_links: LinkEncryption,

    #[command(flatten)]
    gateway: GatewayOptions,

    #[command(flatten)]
    origins: OriginOptions,

    #[command(flatten)]
    hot_cache: HotCacheOptions,

    #[command(flatten)]
    servers: Servers,

    #[command(flatten)]
    secret: SecretSource,
}

impl Front {
    pub fn run(mut self) -> Result<()> {
        self.servers.encrypt_links = self.encrypt_links;
        infinicache_allocator::enable_decay();
        let runtime = infinicache_host::runtime::builder().build()?;
        runtime.block_on(async {
            let stop = signals::stop()?;
            let secret = self.secret.load_if_any()?;
            self.gateway.check(false)?;
            self.servers.locate_for_front().await?;
            let (hot_cache, failover_wait) = (self.hot_cache.create(), self.failover_wait);
            let lease_threshold = NonZero::new(self.hot_cache.lease_threshold);
            let (first, probe, reach) =
                self.servers
                    .pool(secret.clone(), hot_cache.clone(), lease_threshold)?;
            let leader = self.servers.gateway_client(
                first.clone(),
                secret.clone(),
                hot_cache,
                lease_threshold,
                failover_wait,
                self.gateway.leader_connections(),
            )?;
            let has_secret = secret.is_some();
            if let Some(secret) = secret {
                task::spawn(self.secret.follow(secret));
            }
            if self.policy_file.is_some() && !has_secret {
                warn!(
                    event = "policy_file_ignored",
                    "--policy-file requires the pool secret, so the proxy fetches for this front"
                );
            }
            let (file, buckets) = (
                self.policy_file.filter(|_| has_secret),
                self.gateway.s3.policies(),
            );
            let policies = (file.is_some() || !buckets.is_empty())
                .then(|| Policies::load_origins_with(file, &buckets, self.origins.clone()));
            let policies = policies.transpose()?;
            if let Some(policies) = policies.clone() {
                task::spawn(follow("policies", move || policies.refresh(), |_| ()));
            }
            let listener = infinicache_socket::listen(self.listen, Keepalive::INTERNAL).await?;
            let ports = self
                .gateway
                .bind(self.listen.ip(), Keepalive::INTERNAL, None);
            let mut context = GatewayContext {
                fetches_first_pages: false,
                leader_pages: Default::default(),
                probe: Some(probe.clone()),
                leader: leader.clone(),
                failover_wait,
                policies: policies.clone(),
                origins: self.origins.clone(),
                has_secret,
                server: Default::default(),
            };
            let own_ports = self.gateway.ports(listener.local_addr()?.port(), None);
            context.server.announcement.ports = own_ports;
            context.server.max_connections = max_http_connections();
            let gateway = Gateway::new(&self.gateway, ports.await?, context)?;
            let stopping = CancellationToken::new();
            let gateway = gateway.run(stopping.clone());
            info!(address = %listener.local_addr()?, proxy = %first, "serving");
            let options = FrontOptions {
                failover_wait: self.failover_wait,
                has_secret,
                origins: policies.filter(|_| has_secret).map(|it| it as _),
                ports: own_ports,
                ..FrontOptions::default()
            };
            let listeners = vec![Arc::new(listener).into()];
            let serve = infinicache_front::serve(
                listeners,
                LeadingProxy::search(first, leader, reach),
                options,
                Box::pin(async move {
                    stop.await;
                    stopping.cancel();
                }),
            );
            // The probe lacks the secret, and a plain Redis fails the handshake of a link anyway.
            let may_probe = self.encrypt_links.is_off();
            // Concurrently, because a front must also start while its cache is down.
            tokio::select! {
                _ = join(serve, gateway) => Ok(()),
                Err(error) = async move { probe.ensure_not_redis().await }, if may_probe => {
                    Err(error).with_context(|| format!("cannot use {}", self.servers))
                }
            }
        })
    }
}
