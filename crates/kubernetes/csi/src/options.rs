//! The plug-in's flags.

use std::{net::SocketAddr, path::PathBuf};

use clap::{Parser, ValueEnum};
use infinicache_daemon::ByteSize;

/// CSI node plug-in that gives pods the models of an infinicache as read-only volumes
#[derive(Parser, Debug)]
#[command(version, max_term_width = 100)]
pub struct PluginOptions {
    /// Name of this host in Kubernetes
    #[arg(long, env = "NODE_NAME", value_name = "NAME")]
    pub(crate) node_name: String,

    /// Root directory of the kubelet, at the same path as on the host
    #[arg(long, value_name = "PATH", default_value = "/var/lib/kubelet")]
    pub(crate) kubelet_dir: PathBuf,

    /// Directory for the copies of models, which must outlive this process
    #[arg(long, value_name = "PATH")]
    pub(crate) store_dir: PathBuf,

    /// Where the copies are kept
    #[arg(long, value_enum, ignore_case = true, default_value = "disk")]
    pub(crate) medium: Medium,

    /// Limit on all copies. Required in memory; on a disk, defaults to half of the space that other files leave
    #[arg(long, value_name = "SIZE")]
    pub(crate) size_limit: Option<ByteSize>,

    /// Share of the file system's space and inodes that copies leave free, so that the kubelet evicts no pods
    #[arg(long, value_name = "PERCENT", default_value_t = 20, value_parser = clap::value_parser!(u8).range(1..100))]
    pub(crate) keep_free_percent: u8,

    /// Key of a taint to remove from this host once the kubelet has registered the plug-in
    #[arg(long, value_name = "KEY")]
    pub(crate) startup_taint: Option<String>,

    /// URL of the S3 or mirror port of a cache that any pod may use, besides those of the operator
    #[arg(long, value_name = "URL", value_delimiter = ',')]
    pub(crate) allow_cache: Vec<String>,

    /// Address for metrics and health checks
    #[arg(long, value_name = "ADDRESS", default_value = "127.0.0.1:6380")]
    pub(crate) admin_listen: SocketAddr,
}

/// The kinds of storage for copies.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub(crate) enum Medium {
    /// The file system of the directory
    Disk,
    /// A tmpfs, which the plug-in mounts there
    Memory,
}

impl Medium {
    pub(crate) const ALL: [Self; 2] = [Self::Disk, Self::Memory];

    /// Returns the name of its directory in the store.
    pub(crate) fn name(self) -> &'static str {
        match self {
            Self::Disk => "disk",
            Self::Memory => "memory",
        }
    }
}
