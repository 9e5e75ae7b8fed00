//! The proxy's configuration. Every flag can also be set by an environment variable.

use std::{net::SocketAddr, path::PathBuf, sync::Arc, time::Duration};

use clap::{Args, ValueEnum, builder::TypedValueParser};
use futures_util::{
    FutureExt,
    future::{self, BoxFuture},
};
use infinicache_cache::Policies;
pub use infinicache_cache::TierOptions;
use infinicache_connection::Timeouts;
use infinicache_daemon::{ByteSize, SecretSource, follow, parse_duration};
use infinicache_erasure::Code;
use infinicache_host::backoff::Backoff;
use infinicache_platform::Discovery;
use infinicache_pool::NodeAddress;
pub use infinicache_redis::{AccessOptions, TlsOptions};
use infinicache_store::StoreMetrics;
use infinicache_wire::ports::Ports;
use tokio::time;
use tracing::warn;

pub use crate::{
    deprecated::DeprecatedOptions, gateway::GatewayOptions, hot_cache::HotCacheOptions,
    last_good::LastGoodDir, session_options::SessionOptions,
};
use crate::{host_ports, optional_password, pins::check_preload_file};

/// The smallest buffer budget with a backing store. A backup buffers a full part of a value, and
/// clients need memory in addition to that.
const MIN_BUFFER_WITH_STORE: ByteSize = ByteSize(64 << 20);

/// The backoff between attempts to reach the backing store. Its maximum is also their timeout.
const STORE_PROBE: Backoff = Backoff::new(Duration::from_millis(250), Duration::from_secs(10));

/// The configuration of a proxy.
#[derive(Args, Clone, Debug)]
pub struct Config {
    /// Address to listen on for Redis clients
    #[arg(long, env = "INFINICACHE_LISTEN", default_value = "127.0.0.1:6378")]
    pub listen: SocketAddr,

    /// Use standard input as the Redis listener, inherited from the parent process
    #[arg(long, env = "INFINICACHE_LISTEN_INHERITED", hide = true)]
    pub listen_inherited: bool,

    /// Receive the client listeners from `up` over a Unix socket on standard input
    #[arg(long, env = "INFINICACHE_LISTEN_SHARED", hide = true)]
    pub listen_shared: bool,

    /// Address to listen on for nodes
    #[arg(
        long,
        env = "INFINICACHE_NODE_LISTEN",
        default_value = "127.0.0.1:6381"
    )]
    pub node_listen: SocketAddr,

    /// HOST:PORT that nodes connect to, or several that they try in order. Default: the address of
    /// --node-listen
    #[arg(long, env = "INFINICACHE_ADVERTISE", value_parser = host_ports::parse)]
    pub advertise: Option<String>,

    /// Address of the HTTP admin port, which serves metrics, probes and the status page
    #[arg(
        long,
        env = "INFINICACHE_ADMIN_LISTEN",
        default_value = "127.0.0.1:6380"
    )]
    pub admin_listen: SocketAddr,

    /// Static list of nodes, as NAME=URL,NAME=URL,... Use CLASS/NAME=URL for a class other than
    /// memory, and CLASS:SIZE/NAME=URL to count a node's size before it has run
    #[arg(long, env = "INFINICACHE_NODES", value_delimiter = ',')]
    pub nodes: Vec<NodeAddress>,

    /// Discovery of further nodes.
    #[command(flatten)]
    pub discovery: Discovery,

    /// Number of data chunks per large object
    #[arg(
        long,
        env = "INFINICACHE_DATA",
        default_value = "10",
        value_parser = clap::value_parser!(u8).range(1..).map(usize::from)
    )]
    pub data: usize,

    /// Number of parity chunks per object, which is how many simultaneous node failures it
    /// tolerates
    #[arg(
        long,
        env = "INFINICACHE_PARITY",
        default_value = "2",
        value_parser = clap::value_parser!(u8).range(..255).map(usize::from)
    )]
    pub parity: usize,

    /// Narrow the code until no host has more chunks of a value than there is parity, such as 4+2
    /// on three hosts
    #[arg(long, env = "INFINICACHE_SURVIVE_HOST")]
    pub survive_host: bool,

    /// Store values on as few as this many nodes (at least parity + 1) while they fit, and widen
    /// the code as the data grows. Large content uses at least this many. By default, large values
    /// always use data + parity nodes
    #[arg(long, env = "INFINICACHE_MIN_NODES", value_name = "COUNT")]
    pub min_nodes: Option<usize>,

    /// How long a write waits for new nodes or rebalancing before it evicts; 0 evicts immediately
    #[arg(long, env = "INFINICACHE_SCALE_UP_WAIT", default_value = "20s", value_parser = parse_duration)]
    pub scale_up_wait: Duration,

    /// Rate limit for moving chunks to emptier nodes, and separately for re-encoding values. Client
    /// traffic counts against it; 0 disables both.
    /// Default: 256MiB for each 16GiB of awake nodes
    #[arg(long, env = "INFINICACHE_REBALANCE_BYTES_PER_SECOND")]
    pub rebalance_bytes_per_second: Option<ByteSize>,

    /// Maximum size of a value. Default: 5TiB for a multipart object, and 16GiB for others
    #[arg(long, env = "INFINICACHE_MAX_OBJECT_BYTES")]
    pub max_object_bytes: Option<ByteSize>,

    /// Memory limit for buffering values in transit
    #[arg(long, env = "INFINICACHE_BUFFER_BYTES", default_value = "512MiB")]
    pub buffer_bytes: ByteSize,

    /// Maximum size of a small value. Small values are written in one round trip to their nodes,
    /// and enter the hot cache when they are written
    #[arg(long, env = "INFINICACHE_SMALL_VALUE_MAX", default_value = "16KiB")]
    pub small_value_max: ByteSize,

    /// The hot cache.
    #[command(flatten)]
    pub hot_cache: HotCacheOptions,

    /// Deprecated: use --hot-cache-bytes
    #[arg(long, env = "INFINICACHE_SMALL_VALUES_BYTES", hide = true)]
    pub small_values_bytes: Option<ByteSize>,

    /// Memory to assume for a node until it reports its own, if neither --nodes nor Kubernetes shows it
    #[arg(long, env = "INFINICACHE_NODE_MEMORY", default_value = "256MiB")]
    pub node_memory: ByteSize,

    /// Idle time after which Knative stops a node. Nodes that hold data are woken again within
    /// this time
    #[arg(long, env = "INFINICACHE_NODE_IDLE_WINDOW", default_value = "60s", value_parser = parse_duration)]
    pub node_idle_window: Duration,

    /// Timeout for a node to respond to a wake request and connect, after which the wake is retried
    #[arg(long, env = "INFINICACHE_WAKE_DEADLINE", default_value = "5s", value_parser = parse_duration)]
    pub wake_deadline: Duration,

    /// Time after which an unresponsive node is declared lost, if no value would be lost with it
    #[arg(long, env = "INFINICACHE_NODE_LOST_AFTER", default_value = "10s", value_parser = parse_duration)]
    pub node_lost_after: Duration,

    /// Time after which an unresponsive node is declared lost, even if values are lost with it
    #[arg(long, env = "INFINICACHE_NODE_DEAD_AFTER", default_value = "15m", value_parser = parse_duration)]
    pub node_dead_after: Duration,

    /// Duration of the leader lease: how long the proxy may serve requests after a majority of its
    /// members last replied. A new leader waits for it to expire
    #[arg(long, env = "INFINICACHE_LEASE", default_value = "5s", value_parser = parse_duration)]
    pub lease: Duration,

    /// State of the previous leader of this pool
    #[arg(long, env = "INFINICACHE_PREDECESSOR", default_value = "unknown")]
    pub predecessor: Predecessor,

    /// How long a new leader waits for the previous leader's members during recovery
    #[arg(long, env = "INFINICACHE_RECOVERY_DEADLINE", default_value = "20s", value_parser = parse_duration)]
    pub recovery_deadline: Duration,

    /// How long a new leader waits for replaced members to connect. The default depends on
    /// --predecessor
    #[arg(long, env = "INFINICACHE_STRAGGLER_DEADLINE", value_parser = parse_duration, hide = true)]
    pub straggler_deadline: Option<Duration>,

    /// Ping a node before using it if nothing has been received from it for this long
    #[arg(long, env = "INFINICACHE_PREFLIGHT_FRESHNESS", default_value = "2s", value_parser = parse_duration)]
    pub preflight_freshness: Duration,

    /// The lifetime of node sessions.
    #[command(flatten)]
    pub sessions: SessionOptions,

    /// Disconnect a client whose transfer of a value makes no progress for this long
    #[arg(long, env = "INFINICACHE_STALL_TIMEOUT", default_value = "30s", value_parser = parse_duration)]
    pub stall_timeout: Duration,

    /// Disconnect a client that is idle for this long, like Redis's timeout setting; 0 disables
    /// this
    #[arg(long, env = "INFINICACHE_IDLE_TIMEOUT", default_value = "0s", value_parser = parse_duration)]
    pub idle_timeout: Duration,

    /// Idle time before TCP keepalive probes are sent to a client; 0 disables them
    #[arg(long, env = "INFINICACHE_TCP_KEEPALIVE", default_value = "300s", value_parser = parse_duration)]
    pub tcp_keepalive: Duration,

    /// Maximum number of client connections. Lowered if the limit on open files requires it. Default:
    /// one for each 64 KiB of memory, and at least 10000
    #[arg(long, env = "INFINICACHE_MAX_CONNECTIONS")]
    pub max_connections: Option<usize>,

    /// Rate limit for repair, in bytes of values per second. Client traffic counts against it.
    /// Default: 256MiB for each 16GiB of awake nodes
    #[arg(long, env = "INFINICACHE_REPAIR_BYTES_PER_SECOND")]
    pub repair_bytes_per_second: Option<ByteSize>,

    /// Number of objects to move concurrently off draining nodes. Default: 16, and more in a large pool
    #[arg(
        long,
        env = "INFINICACHE_EVACUATIONS",
        value_parser = clap::value_parser!(u64).range(1..=64)
    )]
    pub evacuations: Option<u64>,

    /// Rate limit for moving chunks off draining nodes, in bytes per second.
    /// Default: 2GiB for each 16GiB of awake nodes
    #[arg(long, env = "INFINICACHE_EVACUATION_BYTES_PER_SECOND")]
    pub evacuation_bytes_per_second: Option<ByteSize>,

    /// Flags that were renamed.
    // This must precede `reencode_after`: parsing a field removes the record of where it came from.
    #[command(flatten)]
    pub deprecated: DeprecatedOptions,

    /// Re-encode an object with a narrower code after there have been too few nodes for this long
    #[arg(long, env = "INFINICACHE_REENCODE_AFTER", default_value = "60s", value_parser = parse_duration)]
    pub reencode_after: Duration,

    /// Empty and release nodes as long as the remaining ones would be at most this percent full;
    /// 0 disables this
    #[arg(
        long,
        env = "INFINICACHE_CONSOLIDATE_BELOW",
        default_value_t = 70,
        value_parser = clap::value_parser!(u8).range(0..=70)
    )]
    pub consolidate_below: u8,

    /// How long usage must stay below --consolidate-below before a node is released
    #[arg(long, env = "INFINICACHE_CONSOLIDATE_AFTER", default_value = "120s", value_parser = parse_duration)]
    pub consolidate_after: Duration,

    /// Rate at which objects that no client reads are verified in the background, in bytes per
    /// second; 0 disables scrubbing.
    /// Default: 1MiB for each 16GiB of awake nodes
    #[arg(long, env = "INFINICACHE_SCRUB_BYTES_PER_SECOND")]
    pub scrub_bytes_per_second: Option<ByteSize>,

    /// The backing store, origins and policies.
    #[command(flatten)]
    pub tiers: TierOptions,

    /// The S3 gateway and the mirrors.
    #[command(flatten)]
    pub gateway: GatewayOptions,

    /// The source of the pool's secret.
    #[command(flatten)]
    pub secret: SecretSource,

    /// The source of users and passwords.
    #[command(flatten)]
    pub access: AccessOptions,

    /// Password file to use if it exists and no other password file or ACL file is set. If it is
    /// created later, the proxy exits so that it can be restarted with it
    #[arg(long, env = "INFINICACHE_OPTIONAL_PASSWORD_FILE", value_name = "FILE")]
    pub optional_password_file: Option<PathBuf>,

    /// TLS on the Redis port.
    #[command(flatten)]
    pub tls: TlsOptions,

    /// Fallback copies of the files above, for starting while one of them is invalid.
    #[command(flatten)]
    pub last_good: LastGoodDir,
}

/// The state of the previous leader of the pool.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub enum Predecessor {
    /// There was no previous leader, so the nodes hold no data.
    None,
    /// It has exited, so there is no need to wait for its lease to expire.
    Dead,
    /// It may still be running.
    Unknown,
}

impl Config {
    /// Applies the flags that set other flags: deprecated ones, `--bucket` and `--optional-password-file`.
    /// Returns a future that completes when the process must restart to apply them again.
    ///
    /// # Errors
    ///
    /// Fails if the existence of the optional password file cannot be determined.
    pub fn resolve(&mut self) -> anyhow::Result<BoxFuture<'static, ()>> {
        self.reencode_after = self.deprecated.recode_after.unwrap_or(self.reencode_after);
        self.tiers.extra_policies = self.gateway.policies();
        self.tiers.write_back = self.gateway.s3.write_back();
        self.tiers.collections = self.gateway.collections();
        self.tiers.bucket_prefixes = self.gateway.s3.key_prefixes();
        self.gateway.s3.last_good_keys = self.last_good.s3_keys();
        let hot_cache_bytes = &mut self.hot_cache.hot_cache_bytes;
        *hot_cache_bytes = hot_cache_bytes.or(self.small_values_bytes);
        if let Some(file) = &self.optional_password_file
            && optional_password::apply(file, &mut self.access)?
        {
            return Ok(optional_password::until_created(file.clone()).boxed());
        }
        Ok(future::pending().boxed())
    }

    /// Validates the configuration.
    ///
    /// # Errors
    ///
    /// Fails if a setting is invalid, or names a file that cannot be read.
    pub fn check(&self) -> anyhow::Result<()> {
        self.code()?;
        let has_store = self.tiers.bucket()?.is_some();
        anyhow::ensure!(
            !has_store || self.buffer_bytes >= MIN_BUFFER_WITH_STORE,
            "--store requires --buffer-bytes of at least {MIN_BUFFER_WITH_STORE}, got {}",
            self.buffer_bytes
        );
        // `up` has checked the file at its own start. A proxy that it restarts may have a backlog.
        if self.last_good.last_good_dir.is_none() {
            check_preload_file(&self.tiers)?;
        }
        self.check_serving()
    }

    /// Validates the settings that apply in any role, which excludes the nodes and the store.
    pub(crate) fn check_serving(&self) -> anyhow::Result<()> {
        let code = self.requested_code()?;
        self.secret.load()?;
        self.last_good.restore(&self.access, &self.tiers, code);
        Policies::load(&self.tiers, code, &StoreMetrics::default())?;
        let requires_login = self.access.password_file.is_some() || self.access.acl_file.is_some();
        self.gateway.check(requires_login)?;
        self.access.load().map(drop)
    }

    /// Returns the policies, and a task that reloads them and the users until it is dropped.
    ///
    /// A replica also runs it as a follower. Otherwise a term that starts while a file is invalid
    /// would fall back to the contents from the start of the process, and restore deleted users.
    ///
    /// # Errors
    ///
    /// Fails if a file has never been valid.
    pub fn follow_files(
        &self,
        metrics: &StoreMetrics,
    ) -> anyhow::Result<(Arc<Policies>, impl Future<Output = ()> + Send + use<>)> {
        let users = self.access.load()?.follow(|_| ());
        let code = Code::new(self.data, self.parity)?;
        let policies = Policies::load(&self.tiers, code, metrics)?;
        let has_policies = self.tiers.policy_file.is_some();
        Ok((policies.clone(), async move {
            let policies = async {
                if has_policies {
                    follow("policies", move || policies.refresh(), |_| ()).await;
                }
            };
            tokio::join!(users, policies);
        }))
    }

    /// Returns a future that completes once the backing store has responded, or immediately without
    /// `--store`.
    ///
    /// # Errors
    ///
    /// Fails if `--store` is invalid.
    pub fn reach_store(&self) -> anyhow::Result<impl Future<Output = ()> + Send + use<>> {
        let bucket = self.tiers.bucket()?.filter(|_| self.tiers.store.is_some());
        Ok(async move {
            let Some(bucket) = bucket else { return };
            let mut backoff = STORE_PROBE;
            loop {
                let listed = time::timeout(STORE_PROBE.longest(), bucket.list("probe")).await;
                let error = match listed {
                    Ok(Ok(_)) => return,
                    Ok(Err(error)) => error.to_string(),
                    Err(elapsed) => elapsed.to_string(),
                };
                warn!(
                    event = "store_unreachable",
                    error, "not ready: cannot reach the backing store"
                );
                backoff.sleep().await;
            }
        })
    }

    /// Returns the timeouts of client connections.
    pub(crate) fn client_timeouts(&self) -> Timeouts {
        Timeouts {
            stall: self.stall_timeout,
            idle: (!self.idle_timeout.is_zero()).then_some(self.idle_timeout),
        }
    }

    /// Returns the ports that are announced to Redis clients.
    pub(crate) fn client_ports(&self) -> Ports {
        self.gateway.ports(self.listen.port(), self.tls.tls_port)
    }

    /// Returns the code that the flags ask for, whatever the number of nodes.
    fn requested_code(&self) -> anyhow::Result<Code> {
        let code = Code::new(self.data, self.parity)?;
        anyhow::ensure!(
            !self.survive_host || code.parity() > 0,
            "--survive-host requires --parity of at least 1, got 0"
        );
        Ok(code)
    }

    /// Returns the pool's erasure code.
    ///
    /// # Errors
    ///
    /// Fails if the code is invalid, or if there are too few nodes for its parity.
    pub(crate) fn code(&self) -> anyhow::Result<Code> {
        let code = self.requested_code()?;
        let nodes = self.nodes.iter().filter(|it| it.class.is_memory()).count();
        // With discovery, the number of nodes is not known yet.
        anyhow::ensure!(
            nodes > code.parity() || self.discovery.is_on(),
            "--parity {0} requires more than {0} memory nodes, but --nodes lists {nodes}",
            code.parity()
        );
        Ok(code)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[derive(clap::Parser)]
    struct Flags {
        #[command(flatten)]
        config: Config,
    }

    fn code(line: &str) -> anyhow::Result<Code> {
        let words = ["proxy", "--discover", "kubernetes"];
        let words = words.into_iter().chain(line.split(' '));
        <Flags as clap::Parser>::try_parse_from(words)?
            .config
            .code()
    }

    #[test]
    fn code_needs_data_and_at_most_255_chunks() {
        assert_eq!(code("--data 254 --parity 1").unwrap().width(), 255);
        assert_eq!(code("--data 1 --parity 254").unwrap().width(), 255);
        for line in [
            "--data 0",
            "--data 256",
            "--data 18446744073709551615",
            "--parity 255",
            "--parity 18446744073709551615",
            "--data 254 --parity 2",
            "--data 255 --parity 254",
        ] {
            assert!(code(line).is_err(), "{line}");
        }
    }

    #[test]
    fn surviving_a_host_needs_parity() {
        assert!(code("--survive-host --parity 1").is_ok());
        assert!(code("--survive-host --parity 0").is_err());
    }
}
