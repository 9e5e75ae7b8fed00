//! How a replica is configured.

use std::{net::SocketAddr, path::PathBuf, str::FromStr, sync::Arc, time::Duration};

use anyhow::{Context, ensure};
use clap::Args;
use infinicache_daemon::{parse_duration, traces::TraceOptions};
use infinicache_platform::{
    ClusterWatcher,
    witness::{FileWitness, Witness},
};

use crate::{Config, Predecessor};

/// The longest lease beside others: they wait for its end when the leader dies.
const LEASE: Duration = Duration::from_secs(2);

/// The default of `--rebalance-idle` where one address leads to all proxies.
const REBALANCE_IDLE: Duration = Duration::from_secs(5);

/// The flags of a proxy, and those of a replica besides.
#[derive(Args, Clone, Debug)]
pub struct ReplicaOptions {
    /// The proxy itself.
    #[command(flatten)]
    pub proxy: Config,

    /// Where its traces go.
    #[command(flatten)]
    pub traces: TraceOptions,

    /// The other proxies of the pool, HOST:PORT of their --peer-listen; a name stands for all of its
    /// addresses. One proxy leads, the others serve clients as well and take over. --lease is 2s then
    /// at most
    #[arg(
        long,
        env = "INFINICACHE_PEERS",
        value_delimiter = ',',
        value_name = "HOST:PORT"
    )]
    pub peers: Vec<String>,

    /// Where the other proxies hear who leads
    #[arg(
        long,
        env = "INFINICACHE_PEER_LISTEN",
        default_value = "127.0.0.1:6383",
        value_name = "HOST:PORT"
    )]
    pub peer_listen: SocketAddr,

    /// What says which proxy leads while no node is awake: file:PATH for proxies of one machine,
    /// kubernetes:NAME for a Lease beside the nodes
    #[arg(long, env = "INFINICACHE_WITNESS", value_name = "KIND:NAME")]
    pub witness: Option<WitnessAddress>,

    /// A leader that was not heard of for this long is replaced, if the nodes do not hear it either
    #[arg(long, env = "INFINICACHE_FAILOVER_AFTER", default_value = "1500ms", value_parser = parse_duration)]
    pub failover_after: Duration,

    /// How long a client waits while no proxy leads, before its command is refused
    #[arg(long, env = "INFINICACHE_FAILOVER_WAIT", default_value = "10s", value_parser = parse_duration)]
    pub failover_wait: Duration,

    /// After a proxy was replaced, close surplus client connections that have been idle this long, so
    /// that clients spread over the proxies again; 0s never does. Default: 5s with
    /// --discover=kubernetes, otherwise 0s
    #[arg(long, env = "INFINICACHE_REBALANCE_IDLE", value_parser = parse_duration)]
    pub rebalance_idle: Option<Duration>,
}

/// Where a witness is.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum WitnessAddress {
    /// A file of this machine.
    File(PathBuf),
    /// A `Lease` in the nodes' namespace.
    Kubernetes(String),
}

impl FromStr for WitnessAddress {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        match text.split_once(':') {
            Some(("file", path)) if !path.is_empty() => Ok(Self::File(path.into())),
            Some(("kubernetes", name)) if !name.is_empty() => Ok(Self::Kubernetes(name.into())),
            _ => Err("not of the form file:PATH or kubernetes:LEASE".into()),
        }
    }
}

impl ReplicaOptions {
    /// The proxy that a term runs: one that others wait for.
    pub(crate) fn term(&self) -> Config {
        let config = self.proxy.clone();
        Config {
            lease: config.lease.min(LEASE),
            predecessor: Predecessor::Unknown,
            ..config
        }
    }

    /// Returns how long a connection must be idle to be closed for rebalancing, unless that is off.
    pub(crate) fn rebalance_idle(&self) -> Option<Duration> {
        let default = self.proxy.discovery.is_on().then_some(REBALANCE_IDLE);
        self.rebalance_idle.or(default).filter(|it| !it.is_zero())
    }

    /// The witness.
    ///
    /// # Errors
    ///
    /// If there is none: two proxies could lead an empty pool.
    pub(crate) async fn witness(&self) -> anyhow::Result<Arc<dyn Witness>> {
        let witness = self.witness.clone();
        Ok(match witness.context("--peers needs --witness")? {
            WitnessAddress::File(path) => Arc::new(FileWitness::new(path)),
            WitnessAddress::Kubernetes(name) => Arc::new(
                ClusterWatcher::new(&self.proxy.discovery)
                    .await?
                    .witness(name),
            ),
        })
    }

    /// Finds out whether a replica can start with this.
    ///
    /// # Errors
    ///
    /// If something makes no sense.
    pub(crate) fn check(&self) -> anyhow::Result<()> {
        ensure!(!self.failover_after.is_zero(), "--failover-after is 0");
        self.proxy.check()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_witness_is_a_kind_and_a_name() {
        let file = Ok(WitnessAddress::File("/run/leader".into()));
        assert_eq!("file:/run/leader".parse(), file);
        let lease = Ok(WitnessAddress::Kubernetes("media".into()));
        assert_eq!("kubernetes:media".parse(), lease);
        for wrong in ["", "file", "file:", "/run/leader", "paper:x"] {
            assert!(wrong.parse::<WitnessAddress>().is_err(), "{wrong}");
        }
    }
}
