//! `infinicache front`: serves Redis clients beside them.

use std::{net::SocketAddr, sync::Arc, time::Duration};

use anyhow::{Context, Result};
use clap::Args;
use infinicache_daemon::{SecretSource, memory, signals};
use infinicache_front::{FrontOptions, LeadingProxy};
use infinicache_host::task;
use infinicache_socket::Keepalive;
use tokio::runtime::Builder;
use tracing::info;

use crate::connect::{Servers, time_span};

#[derive(Args)]
// The clients of a front select their own database.
#[command(mut_arg("db", |db| db.hide(true)))]
pub struct Front {
    /// Where Redis clients connect
    #[arg(
        long,
        env = "INFINICACHE_FRONT_LISTEN",
        default_value = "127.0.0.1:6379",
        value_name = "HOST:PORT"
    )]
    listen: SocketAddr,

    /// How long a client waits while no proxy serves it, before its command is refused
    #[arg(
        long,
        env = "INFINICACHE_FAILOVER_WAIT",
        default_value = "10s",
        value_name = "TIME",
        value_parser = time_span
    )]
    failover_wait: Duration,

    #[command(flatten)]
    servers: Servers,

    #[command(flatten)]
    secret: SecretSource,
}

impl Front {
    pub fn run(self) -> Result<()> {
        memory::decay();
        let runtime = Builder::new_multi_thread().enable_all().build()?;
        runtime.block_on(async {
            let stop = signals::stop()?;
            let secret = self.secret.load_if_any()?;
            let (first, probe, reach) = self.servers.pool(secret.clone())?;
            let has_secret = secret.is_some();
            if let Some(secret) = secret {
                task::spawn(self.secret.follow(secret));
            }
            let listener = infinicache_socket::listen(self.listen, Keepalive::PROMPT).await?;
            info!(address = %listener.local_addr()?, proxy = %first, "serving");
            let options = FrontOptions {
                failover_wait: self.failover_wait,
                has_secret,
                ..FrontOptions::default()
            };
            let entrances = vec![Arc::new(listener).into()];
            let serve = infinicache_front::serve(
                entrances,
                LeadingProxy::search(first, reach),
                options,
                Box::pin(stop),
            );
            // Concurrently, because a front must also start while its cache is down.
            tokio::select! {
                () = serve => Ok(()),
                Err(error) = async move { probe.ensure_not_redis().await } => {
                    Err(error).with_context(|| format!("cannot use {}", self.servers))
                }
            }
        })
    }
}
