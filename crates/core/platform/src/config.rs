//! Command-line options for node discovery.

use std::time::Duration;

use clap::{Args, ValueEnum};
use infinicache_daemon::parse_duration;

/// Options for discovering nodes in addition to those listed explicitly.
#[derive(Args, Clone, Debug)]
pub struct Discovery {
    /// Discover nodes in addition to --nodes: kubernetes watches the Knative Services in a namespace
    #[arg(
        long,
        env = "INFINICACHE_DISCOVER",
        default_value = "off",
        value_name = "PLATFORM"
    )]
    pub discover: Platform,

    /// Namespace of the nodes' Services; defaults to the proxy's namespace
    #[arg(long, env = "POD_NAMESPACE", value_name = "NAME")]
    pub namespace: Option<String>,

    /// Label selector for the nodes' Services
    #[arg(
        long,
        env = "INFINICACHE_SELECTOR",
        default_value = "infinicache.io/pool=default",
        value_name = "LABELS",
        value_parser = clap::builder::NonEmptyStringValueParser::new()
    )]
    pub selector: String,

    /// Treat unresponsive nodes as lost this long after Kubernetes marks their host unreachable
    #[arg(long, env = "INFINICACHE_HOST_DEAD_AFTER", default_value = "30s", value_parser = parse_duration)]
    pub host_dead_after: Duration,
}

/// The platform on which nodes are discovered.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub enum Platform {
    /// Disable discovery.
    Off,
    /// Watch Knative Services and pods through the Kubernetes API.
    Kubernetes,
}

impl Discovery {
    /// Returns whether discovery is enabled.
    pub fn is_on(&self) -> bool {
        self.discover == Platform::Kubernetes
    }
}
