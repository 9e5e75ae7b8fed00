//! How an operator is configured: each flag is an environment variable too.

use clap::{Args, Parser, Subcommand};
use infinicache_manifests::proxy::ADMIN_PORT;

/// Makes the Cache resources of a cluster true, and says what is wrong with them.
#[derive(Parser)]
#[command(version, max_term_width = 100)]
pub struct Program {
    /// Settings applied to every cache.
    #[command(flatten)]
    pub settings: OperatorSettings,

    /// Namespaces whose caches are looked after; all, if none is given
    #[arg(
        long,
        env = "INFINICACHE_NAMESPACES",
        value_delimiter = ',',
        value_name = "NAME"
    )]
    pub namespaces: Vec<String>,

    /// Port for metrics and health
    #[arg(long, global = true, env = "INFINICACHE_ADMIN_PORT", default_value_t = ADMIN_PORT)]
    pub admin_port: u16,

    /// Lease in the operator's namespace by which its replicas elect a leader, or "none"
    #[arg(
        long,
        env = "INFINICACHE_OPERATOR_LEASE",
        value_name = "NAME",
        default_value = "infinicache-operator"
    )]
    pub lease: String,

    /// Name of this pod; a doorman without it does not watch the other doormen
    #[arg(long, global = true, env = "POD_NAME", value_name = "NAME")]
    pub pod_name: Option<String>,

    /// The subcommand, or `None` to run the operator.
    #[command(subcommand)]
    pub other: Option<Other>,
}

/// What else the program can be.
#[derive(Subcommand)]
pub enum Other {
    /// Answers for caches whose proxies are not there, and has them started
    Doorman,
}

/// What the operator brings to each cache.
#[derive(Args, Clone, Debug)]
pub struct OperatorSettings {
    /// Version of the caches that it makes
    #[arg(
        id = "cache-version",
        long,
        env = "INFINICACHE_VERSION",
        value_name = "VERSION",
        default_value = env!("CARGO_PKG_VERSION")
    )]
    pub version: String,

    /// Image of proxies, unless a cache names another
    #[arg(
        long,
        env = "INFINICACHE_PROXY_IMAGE",
        default_value = concat!("dev.local/infinicache-proxy:", env!("CARGO_PKG_VERSION"))
    )]
    pub proxy_image: String,

    /// Image of nodes, unless a cache names another
    #[arg(
        long,
        env = "INFINICACHE_NODE_IMAGE",
        default_value = concat!("dev.local/infinicache-node:", env!("CARGO_PKG_VERSION"))
    )]
    pub node_image: String,

    /// Namespace of the operator itself: policies let it ask proxies how they are
    #[arg(long, env = "POD_NAMESPACE", default_value = "infinicache-system")]
    pub namespace: String,
}
