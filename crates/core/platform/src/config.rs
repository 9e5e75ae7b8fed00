//! Command-line options for node discovery.

use std::time::Duration;

use clap::{Args, ValueEnum};
use infinicache_daemon::parse_duration;
use infinicache_host::watch;

use crate::observation::Observation;

/// Options for discovering nodes in addition to those listed explicitly.
#[derive(Args, Clone, Debug)]
pub struct Discovery {
    /// Discover nodes in addition to --nodes: kubernetes watches the nodes in a namespace
    #[arg(
        long,
        env = "INFINICACHE_DISCOVER",
        default_value = "off",
        value_name = "PLATFORM"
    )]
    pub discover: Platform,

    /// Kind of the discovered nodes
    #[arg(
        long,
        env = "INFINICACHE_NODE_RUNTIME",
        default_value = "knative",
        ignore_case = true,
        value_name = "RUNTIME"
    )]
    pub node_runtime: NodeRuntime,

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

    /// Observations from another source than Kubernetes. The simulation provides its own this way.
    #[arg(skip)]
    pub observations: Option<watch::Receiver<Observation>>,
}

/// The platform on which nodes are discovered.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub enum Platform {
    /// Disable discovery.
    Off,
    /// Watch nodes and their pods through the Kubernetes API.
    Kubernetes,
}

/// The kind of object that runs a node on Kubernetes.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, ValueEnum)]
pub enum NodeRuntime {
    /// Each node is a Knative Service.
    #[default]
    Knative,
    /// Each node is a Deployment with at most one replica, which the operator creates.
    Pods,
}

impl Discovery {
    /// Returns whether discovery is enabled.
    pub fn is_on(&self) -> bool {
        self.discover == Platform::Kubernetes
    }
}
