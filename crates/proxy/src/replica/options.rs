//! The configuration of a replica.

use std::{net::SocketAddr, path::PathBuf, str::FromStr, sync::Arc, time::Duration};

use anyhow::{Context, ensure};
use clap::Args;
use infinicache_daemon::{parse_duration, traces::TraceOptions};
use infinicache_platform::{
    ClusterWatcher,
    witness::{FileWitness, Witness},
};

use crate::{Config, Predecessor, config_file::ConfigFile, host_ports};

/// The maximum lease for a proxy with peers, which must wait for it to expire if the leader dies.
const MAX_LEASE: Duration = Duration::from_secs(2);

/// The default of `--rebalance-idle` when all proxies are behind one address.
const REBALANCE_IDLE: Duration = Duration::from_secs(5);

/// The flags of a proxy, plus those for running as a replica.
#[derive(Args, Clone, Debug)]
pub struct ReplicaOptions {
    /// The file with further flags.
    #[command(flatten)]
    pub file: ConfigFile,

    /// The proxy's configuration.
    #[command(flatten)]
    pub proxy: Config,

    /// Trace export.
    #[command(flatten)]
    pub traces: TraceOptions,

    /// The --peer-listen addresses of the pool's other proxies. A host name stands for all of its
    /// addresses. One proxy leads; the others also serve clients, and take over if it fails. Limits
    /// --lease to 2s
    #[arg(
        long,
        env = "INFINICACHE_PEERS",
        value_delimiter = ',',
        value_parser = host_ports::parse,
        value_name = "HOST:PORT"
    )]
    pub peers: Vec<String>,

    /// Serve clients for the leader among --peers, and never lead. Requires no nodes, witness or
    /// backing store, and opens no port for nodes or other proxies
    #[arg(long, env = "INFINICACHE_FRONT_ONLY")]
    pub front_only: bool,

    /// Address to listen on for other proxies
    #[arg(
        long,
        env = "INFINICACHE_PEER_LISTEN",
        default_value = "127.0.0.1:6383",
        value_name = "HOST:PORT"
    )]
    pub peer_listen: SocketAddr,

    /// Witness that decides which proxy leads while no node is awake: file:PATH for proxies on one
    /// machine, or kubernetes:NAME for a Lease in the nodes' namespace
    #[arg(long, env = "INFINICACHE_WITNESS", value_name = "KIND:NAME")]
    pub witness: Option<WitnessAddress>,

    /// Replace a leader that has been unresponsive for this long, if the nodes have lost it too
    #[arg(long, env = "INFINICACHE_FAILOVER_AFTER", default_value = "1500ms", value_parser = parse_duration)]
    pub failover_after: Duration,

    /// How long a command waits for a leader before it is rejected
    #[arg(long, env = "INFINICACHE_FAILOVER_WAIT", default_value = "10s", value_parser = parse_duration)]
    pub failover_wait: Duration,

    /// After a proxy is replaced, close surplus client connections that have been idle for this
    /// long, to redistribute clients over the proxies; 0s disables this. Default: 5s with
    /// --discover=kubernetes, otherwise 0s
    #[arg(long, env = "INFINICACHE_REBALANCE_IDLE", value_parser = parse_duration)]
    pub rebalance_idle: Option<Duration>,
}

/// The location of a witness.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum WitnessAddress {
    /// A local file.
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
            _ => Err("expected file:PATH or kubernetes:LEASE".into()),
        }
    }
}

impl ReplicaOptions {
    /// Returns the proxy's configuration for a term: a short lease, and an unknown predecessor.
    pub(crate) fn term(&self) -> Config {
        let config = self.proxy.clone();
        Config {
            lease: config.lease.min(MAX_LEASE),
            predecessor: Predecessor::Unknown,
            ..config
        }
    }

    /// Returns how long a connection must be idle to be closed for rebalancing, or `None` if
    /// rebalancing is disabled.
    pub(crate) fn rebalance_idle(&self) -> Option<Duration> {
        let default = self.proxy.discovery.is_on().then_some(REBALANCE_IDLE);
        let idle = self.rebalance_idle.or(default);
        idle.filter(|it| !it.is_zero() && !self.front_only)
    }

    /// Opens the witness.
    ///
    /// # Errors
    ///
    /// Fails if none is configured, because two proxies could then lead an empty pool, or if the
    /// Kubernetes client cannot be created.
    pub(crate) async fn witness(&self) -> anyhow::Result<Arc<dyn Witness>> {
        let witness = self.witness.clone();
        Ok(match witness.context("--peers requires --witness")? {
            WitnessAddress::File(path) => Arc::new(FileWitness::new(path)),
            WitnessAddress::Kubernetes(name) => Arc::new(
                ClusterWatcher::new(&self.proxy.discovery)
                    .await?
                    .witness(name),
            ),
        })
    }

    /// Validates the configuration.
    ///
    /// # Errors
    ///
    /// Fails if a setting is invalid.
    pub(crate) fn check(&self) -> anyhow::Result<()> {
        ensure!(
            !self.failover_after.is_zero(),
            "--failover-after must be greater than 0"
        );
        if self.front_only {
            ensure!(!self.peers.is_empty(), "--front-only requires --peers");
            return self.proxy.check_serving();
        }
        self.proxy.check()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[derive(clap::Parser)]
    struct Flags {
        #[command(flatten)]
        options: ReplicaOptions,
    }

    fn front(flags: &[&str]) -> ReplicaOptions {
        let words = ["proxy", "--front-only", "--secret=0123456789abcdef"];
        <Flags as clap::Parser>::parse_from(words.iter().chain(flags)).options
    }

    #[test]
    fn front_requires_peers_but_no_nodes() {
        front(&["--peers=127.0.0.1:1"]).check().unwrap();
        let error = front(&[]).check().unwrap_err();
        assert_eq!(error.to_string(), "--front-only requires --peers");
    }

    #[test]
    fn front_does_not_rebalance() {
        assert_eq!(front(&["--rebalance-idle=1s"]).rebalance_idle(), None);
    }

    #[test]
    fn witness_address_is_parsed() {
        let file = Ok(WitnessAddress::File("/run/leader".into()));
        assert_eq!("file:/run/leader".parse(), file);
        let lease = Ok(WitnessAddress::Kubernetes("media".into()));
        assert_eq!("kubernetes:media".parse(), lease);
        for wrong in ["", "file", "file:", "/run/leader", "paper:x"] {
            assert!(wrong.parse::<WitnessAddress>().is_err(), "{wrong}");
        }
    }
}
