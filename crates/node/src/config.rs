//! The node's command-line flags and environment variables.

use std::{net::IpAddr, path::PathBuf, str::FromStr, sync::Arc, time::Duration};

use anyhow::Context;
use clap::{Parser, builder::RangedI64ValueParser};
use infinicache_daemon::{ByteSize, SecretSource, memory, parse_duration};
use infinicache_wire::footprint::NODE_OVERHEAD as OVERHEAD;
pub use infinicache_wire::footprint::capacity_within;

use crate::{
    disk::{Disk, FileDevice, device::Device},
    store::Limits,
};

/// An infinicache cache node. Stores chunks for the proxy that wakes it.
#[derive(Clone, Debug, Parser)]
#[command(name = "infinicache-node", version)]
pub struct Config {
    /// Port of the wake endpoint; 0 picks a free port.
    #[arg(long, env = "PORT", default_value_t = 8080)]
    pub port: u16,

    /// Address of the wake endpoint. In a container, use "::" to listen on both IPv4 and IPv6.
    #[arg(
        long,
        env = "INFINICACHE_LISTEN_ADDRESS",
        default_value = "127.0.0.1",
        value_name = "ADDRESS"
    )]
    pub listen_address: IpAddr,

    /// Port for direct connections from other nodes and clients; 0 picks a free port, "off"
    /// disables it.
    ///
    /// The port is bound to --listen-address. If that is a wildcard address, the node advertises
    /// the local address of its connection to the proxy.
    #[arg(
        long,
        env = "INFINICACHE_DIRECT_PORT",
        default_value = "0",
        value_name = "PORT"
    )]
    pub direct_port: DirectPort,

    /// Address to bind the direct port to, instead of --listen-address.
    #[arg(long, env = "INFINICACHE_DIRECT_LISTEN", value_name = "ADDRESS")]
    pub direct_listen: Option<IpAddr>,

    /// IP address at which clients reach the direct port, if that is not the one it is bound to.
    #[arg(long, env = "INFINICACHE_DIRECT_ADVERTISE", value_name = "ADDRESS")]
    pub direct_advertise: Option<IpAddr>,

    /// Name of the node in the pool. Wakes for other names are rejected.
    #[arg(long, env = "K_SERVICE")]
    pub name: String,

    /// Memory for chunks, such as 256MiB or 1GiB. By default it is derived from the container's
    /// memory limit.
    ///
    /// Covers chunks and their metadata. With values of 1 KiB or more, the process uses at most
    /// 10% plus 24 MiB on top of this, besides its executable.
    #[arg(long, env = "INFINICACHE_NODE_MEMORY", value_name = "BYTES")]
    pub memory: Option<ByteSize>,

    /// Directory on a local volume to store chunks in. Memory is then used for their index.
    #[arg(
        long,
        env = "INFINICACHE_NODE_DIRECTORY",
        requires = "disk",
        value_name = "DIRECTORY"
    )]
    pub directory: Option<PathBuf>,

    /// Disk space for chunks in --directory. Requires 64 MiB of memory, plus 4 MiB per GiB of disk.
    #[arg(
        long,
        env = "INFINICACHE_NODE_DISK",
        requires = "directory",
        value_name = "BYTES"
    )]
    pub disk: Option<ByteSize>,

    /// Share of the file system of --directory that the node leaves free, so that the kubelet evicts no pods.
    ///
    /// The node's capacity shrinks if other files need that space. Use 0 on a volume that only this node uses.
    #[arg(
        long,
        env = "INFINICACHE_KEEP_FREE_PERCENT",
        default_value_t = KEEP_FREE_PERCENT,
        value_parser = keep_free_percent_parser(),
        value_name = "PERCENT"
    )]
    pub keep_free_percent: u8,

    /// Yield memory to the host's other programs, also to those that have not requested it.
    ///
    /// The node's capacity shrinks while less than 15% of the host's memory is available, and at about 10% it drops
    /// all its chunks. Hosts below 30 GiB keep a larger share free.
    #[arg(long, env = "INFINICACHE_PREEMPTIBLE")]
    pub preemptible: bool,

    /// The file to use instead of one in `directory`, for simulations.
    #[arg(skip)]
    pub device: Option<Arc<dyn Device>>,

    /// A limit on clients instead of the one that follows from the resources, for simulations.
    #[arg(skip)]
    pub max_clients: Option<usize>,

    /// The source of the pool's secret.
    #[command(flatten)]
    pub secret: SecretSource,

    /// Host that the node runs on, used as a failure domain.
    #[arg(long, env = "INFINICACHE_HOST", default_value = "")]
    pub host: String,

    /// Zone that the node runs in, used as a failure domain.
    #[arg(long, env = "INFINICACHE_ZONE", default_value = "")]
    pub zone: String,

    /// Name of the pod that the node runs in.
    #[arg(long, env = "HOSTNAME", default_value = "")]
    pub pod: String,

    /// How long to wait after SIGTERM for chunks to be evacuated; at most a minute without a proxy.
    #[arg(
        long,
        env = "INFINICACHE_DRAIN",
        default_value = "20s",
        value_parser = parse_duration,
        value_name = "DURATION"
    )]
    pub drain: Duration,

    /// Drop a partially written chunk after it receives no data for this long.
    #[arg(
        long,
        env = "INFINICACHE_PENDING_TIMEOUT",
        default_value = "60s",
        value_parser = parse_duration,
        value_name = "DURATION"
    )]
    pub pending_timeout: Duration,

    /// Drop a deleted chunk after this long, even if reads may still be using it.
    #[arg(
        long,
        env = "INFINICACHE_DEAD_TIMEOUT",
        default_value = "300s",
        value_parser = parse_duration,
        value_name = "DURATION"
    )]
    pub dead_timeout: Duration,
}

/// The default share of a file system that disk nodes leave free. The kubelet evicts pods below 15 %.
pub const KEEP_FREE_PERCENT: u8 = 20;

/// Returns the parser of `--keep-free-percent`. A node that left 100 % free could store nothing.
pub fn keep_free_percent_parser() -> RangedI64ValueParser<u8> {
    clap::value_parser!(u8).range(0..100)
}

/// The port on which a node accepts direct connections.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum DirectPort {
    /// No direct connections. All data is relayed through the proxy.
    Off,
    /// Listen on this port, or on any free port if it is 0.
    At(u16),
}

impl FromStr for DirectPort {
    type Err = std::num::ParseIntError;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        match text {
            "off" => Ok(Self::Off),
            port => port.parse().map(Self::At),
        }
    }
}

/// The part of [`OVERHEAD`] for the process itself and its link to the proxy.
const PROCESS_BYTES: u64 = 10 << 20;

/// Returns the least memory limit for which [`capacity_within`] is at least `capacity`.
pub fn limit_for(capacity: u64) -> u64 {
    capacity
        .div_ceil(7)
        .saturating_mul(8)
        .saturating_add(OVERHEAD)
}

/// Returns what the [least memory limit](limit_for) of a full node leaves for its direct links. The allocator
/// needs up to a tenth of the content.
pub(crate) fn memory_for_links(capacity: u64) -> u64 {
    capacity / 7 - capacity / 10 + OVERHEAD - PROCESS_BYTES
}

/// Returns the minimum memory that a node needs for a disk of this size.
pub fn memory_for_disk(disk: ByteSize) -> ByteSize {
    ByteSize((64 + (disk.0 >> 28)) << 20)
}

/// Returns the memory that `up` and the operator give a node with a disk of this size.
///
/// With the [minimum](memory_for_disk), pages reach the limit on chunks when a large disk is 80 % full, and a small
/// node keeps too few reads for hosts to share them.
pub fn ample_memory_for_disk(disk: ByteSize) -> ByteSize {
    ByteSize(memory_for_disk(ByteSize(disk.0.saturating_add(disk.0 / 4))).0 + (64 << 20))
}

impl Config {
    /// Returns the store's capacity and timeouts.
    ///
    /// # Errors
    ///
    /// Fails if `--memory` is not set and the container's memory limit is missing or too small.
    pub fn limits(&self) -> anyhow::Result<Limits> {
        let memory = self.capacity(memory::container_limit())?;
        Ok(Limits {
            capacity: self.disk.map_or(memory, |disk| disk.0),
            pending_timeout: self.pending_timeout,
            dead_timeout: self.dead_timeout,
        })
    }

    /// Creates the node's data file, if a disk is configured.
    pub(crate) fn open_disk(&self) -> anyhow::Result<Option<Arc<Disk>>> {
        let Some(disk) = self.disk else {
            return Ok(None);
        };
        let (memory, least) = (
            self.capacity(memory::container_limit())?,
            memory_for_disk(disk),
        );
        anyhow::ensure!(
            memory >= least.0,
            "--disk {disk} requires at least {least} of memory"
        );
        let device = match (&self.device, &self.directory) {
            (Some(device), _) => device.clone(),
            (None, Some(directory)) => {
                let device = tempfile::tempfile_in(directory).and_then(FileDevice::new);
                Arc::new(
                    device.with_context(|| format!("cannot write to {}", directory.display()))?,
                )
            }
            (None, None) => anyhow::bail!("--disk {disk} requires --directory"),
        };
        Ok(Some(Disk::new(
            device,
            disk.0,
            memory,
            self.keep_free_percent,
        )))
    }

    /// Returns the memory capacity in bytes, given the container's memory limit.
    fn capacity(&self, limit: Option<u64>) -> anyhow::Result<u64> {
        if let Some(ByteSize(bytes)) = self.memory {
            return Ok(bytes);
        }
        let limit = limit.context(
            "capacity is unknown: set --memory, INFINICACHE_NODE_MEMORY or a container memory limit",
        )?;
        let capacity = capacity_within(limit);
        anyhow::ensure!(
            capacity > 0,
            "container memory limit {} is too small: it must exceed {}",
            ByteSize(limit),
            ByteSize(OVERHEAD)
        );
        Ok(capacity)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn direct_port_parses_off_and_numbers() {
        assert_eq!("off".parse(), Ok(DirectPort::Off));
        assert_eq!("4000".parse(), Ok(DirectPort::At(4000)));
        assert!("65536".parse::<DirectPort>().is_err());
    }

    #[test]
    fn capacity_comes_from_flag_or_container_limit() {
        let config = |flags: &[&str]| {
            Config::try_parse_from([&["node", "--name", "n"], flags].concat()).unwrap()
        };
        let explicit = config(&["--memory", "1MiB"]);
        assert_eq!(explicit.capacity(Some(1 << 30)).unwrap(), 1 << 20);
        let derived = config(&[]);
        assert_eq!(derived.capacity(Some(128 << 20)).unwrap(), 84 << 20);
        assert_eq!(derived.capacity(Some(1 << 30)).unwrap(), 868 << 20);
        let refusal = |limit| derived.capacity(limit).unwrap_err().to_string();
        assert!(refusal(None).contains("INFINICACHE_NODE_MEMORY"));
        assert_eq!(
            refusal(Some(32 << 20)),
            "container memory limit 32MiB is too small: it must exceed 32MiB"
        );
    }

    #[test]
    fn clap_definition_is_valid() {
        use clap::CommandFactory;
        Config::command().debug_assert();
    }
}
