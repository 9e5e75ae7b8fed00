//! How nodes are found.

use std::time::Duration;

use clap::{Args, ValueEnum};
use infinicache_daemon::parse_duration;

/// How nodes are found, besides those that are named.
#[derive(Args, Clone, Debug)]
pub struct Discovery {
    /// Where nodes are found besides --nodes: kubernetes watches the Knative Services of a namespace
    #[arg(
        long,
        env = "INFINICACHE_DISCOVER",
        default_value = "off",
        value_name = "PLATFORM"
    )]
    pub discover: Platform,

    /// The namespace of the nodes' Services; the proxy's own, if not given
    #[arg(long, env = "POD_NAMESPACE", value_name = "NAME")]
    pub namespace: Option<String>,

    /// The labels of the nodes' Services
    #[arg(
        long,
        env = "INFINICACHE_SELECTOR",
        default_value = "infinicache.io/pool=default",
        value_name = "LABELS",
        value_parser = clap::builder::NonEmptyStringValueParser::new()
    )]
    pub selector: String,

    /// Give up silent nodes this long after Kubernetes has marked their host unreachable
    #[arg(long, env = "INFINICACHE_HOST_DEAD_AFTER", default_value = "30s", value_parser = parse_duration)]
    pub host_dead_after: Duration,
}

/// What starts the nodes, and can be asked for them.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub enum Platform {
    /// No API is asked.
    Off,
    /// Knative Services and pods, through the API of the cluster.
    Kubernetes,
}

impl Discovery {
    /// Whether the proxy asks a platform for its nodes.
    pub fn is_on(&self) -> bool {
        self.discover == Platform::Kubernetes
    }
}
