//! How a proxy is configured: each flag is an environment variable too.

use std::{net::SocketAddr, path::PathBuf, time::Duration};

use clap::{Args, ValueEnum, builder::TypedValueParser};
use futures_util::{
    FutureExt,
    future::{self, BoxFuture},
};
use infinicache_cache::Policies;
pub use infinicache_cache::TierOptions;
use infinicache_daemon::{ByteSize, SecretSource, follow, parse_duration};
use infinicache_erasure::Code;
use infinicache_host::backoff::Backoff;
use infinicache_platform::Discovery;
use infinicache_pool::NodeAddress;
pub use infinicache_redis::{AccessOptions, TlsOptions};
use infinicache_tiers::TierMetrics;
use tokio::time;
use tracing::warn;

use crate::optional_password;
pub use crate::{
    deprecated::DeprecatedOptions, last_good::LastGoodDir, session_options::SessionOptions,
};

/// A backup holds a whole part of a value, and clients need memory beside it.
const LEAST_BESIDE_STORE: ByteSize = ByteSize(64 << 20);

/// The pause between attempts to reach the backing store. The longest is also the timeout of each.
const STORE_PROBE: Backoff = Backoff::new(Duration::from_millis(250), Duration::from_secs(10));

/// The configuration of a proxy.
#[derive(Args, Clone, Debug)]
pub struct Config {
    /// Where Redis clients connect
    #[arg(long, env = "INFINICACHE_LISTEN", default_value = "127.0.0.1:6378")]
    pub listen: SocketAddr,

    /// Takes the listener for that as its standard input, from the process that has started the proxy
    #[arg(long, env = "INFINICACHE_LISTEN_INHERITED", hide = true)]
    pub listen_inherited: bool,

    /// Standard input is a Unix socket on which `up` shares the listeners of the client ports
    #[arg(long, env = "INFINICACHE_LISTEN_SHARED", hide = true)]
    pub listen_shared: bool,

    /// Where nodes dial in
    #[arg(
        long,
        env = "INFINICACHE_NODE_LISTEN",
        default_value = "127.0.0.1:6381"
    )]
    pub node_listen: SocketAddr,

    /// HOST:PORT that nodes dial, or several, which they try in turn; the address of --node-listen, if
    /// not given
    #[arg(long, env = "INFINICACHE_ADVERTISE")]
    pub advertise: Option<String>,

    /// Where metrics and probes are served over HTTP
    #[arg(
        long,
        env = "INFINICACHE_ADMIN_LISTEN",
        default_value = "127.0.0.1:6380"
    )]
    pub admin_listen: SocketAddr,

    /// The nodes: NAME=URL,NAME=URL,...; CLASS/NAME=URL for one of another class than memory
    #[arg(long, env = "INFINICACHE_NODES", value_delimiter = ',')]
    pub nodes: Vec<NodeAddress>,

    /// Where other nodes are found.
    #[command(flatten)]
    pub discovery: Discovery,

    /// Data chunks of a large object
    #[arg(
        long,
        env = "INFINICACHE_DATA",
        default_value = "10",
        value_parser = clap::value_parser!(u8).range(1..).map(usize::from)
    )]
    pub data: usize,

    /// Parity chunks of an object: how many of its nodes may be lost at once
    #[arg(
        long,
        env = "INFINICACHE_PARITY",
        default_value = "2",
        value_parser = clap::value_parser!(u8).range(..255).map(usize::from)
    )]
    pub parity: usize,

    /// Keep values on as few as this many nodes, but at least parity + 1, while they fit. The code widens
    /// as the content grows. By default, large values always use data + parity nodes
    #[arg(long, env = "INFINICACHE_MIN_NODES", value_name = "COUNT")]
    pub min_nodes: Option<usize>,

    /// How long a write waits for new nodes or rebalancing before it evicts; 0 evicts immediately
    #[arg(long, env = "INFINICACHE_SCALE_UP_WAIT", default_value = "20s", value_parser = parse_duration)]
    pub scale_up_wait: Duration,

    /// Rate limit for moving chunks to emptier nodes and for re-encoding values, each; client traffic
    /// counts against it. 0 disables both
    #[arg(
        long,
        env = "INFINICACHE_REBALANCE_BYTES_PER_SECOND",
        default_value = "256MiB"
    )]
    pub rebalance_bytes_per_second: ByteSize,

    /// Largest value
    #[arg(long, env = "INFINICACHE_MAX_OBJECT_BYTES", default_value = "16GiB")]
    pub max_object_bytes: ByteSize,

    /// Memory for values that pass through
    #[arg(long, env = "INFINICACHE_BUFFER_BYTES", default_value = "512MiB")]
    pub buffer_bytes: ByteSize,

    /// Values up to this length are stored in one exchange with their nodes, and kept in the proxy's memory too
    #[arg(long, env = "INFINICACHE_SMALL_VALUE_MAX", default_value = "16KiB")]
    pub small_value_max: ByteSize,

    /// Memory for such values; 0 keeps none
    #[arg(long, env = "INFINICACHE_SMALL_VALUES_BYTES", default_value = "64MiB")]
    pub small_values_bytes: ByteSize,

    /// Memory that a node is taken to have until it has told
    #[arg(long, env = "INFINICACHE_NODE_MEMORY", default_value = "256MiB")]
    pub node_memory: ByteSize,

    /// After how long without requests the platform stops a node; nodes with data are kept awake within it
    #[arg(long, env = "INFINICACHE_NODE_IDLE_WINDOW", default_value = "60s", value_parser = parse_duration)]
    pub node_idle_window: Duration,

    /// How long a node may take to answer a wake, and to dial, before it is tried again
    #[arg(long, env = "INFINICACHE_WAKE_DEADLINE", default_value = "5s", value_parser = parse_duration)]
    pub wake_deadline: Duration,

    /// A node that was not heard of for this long is lost, if the pool can do without it
    #[arg(long, env = "INFINICACHE_NODE_LOST_AFTER", default_value = "10s", value_parser = parse_duration)]
    pub node_lost_after: Duration,

    /// A node that was not heard of for this long is lost, whatever is lost with it
    #[arg(long, env = "INFINICACHE_NODE_DEAD_AFTER", default_value = "15m", value_parser = parse_duration)]
    pub node_dead_after: Duration,

    /// How long the proxy may answer after a majority of its members last did; a later run of it waits for the end of that
    #[arg(long, env = "INFINICACHE_LEASE", default_value = "5s", value_parser = parse_duration)]
    pub lease: Duration,

    /// What is known of the run of the proxy before this one
    #[arg(long, env = "INFINICACHE_PREDECESSOR", default_value = "unknown")]
    pub predecessor: Predecessor,

    /// How long a new run waits for members of the one before
    #[arg(long, env = "INFINICACHE_RECOVERY_DEADLINE", default_value = "20s", value_parser = parse_duration)]
    pub recovery_deadline: Duration,

    /// How long members that were replaced may take to dial a new run; what suits --predecessor, if
    /// not given
    #[arg(long, env = "INFINICACHE_STRAGGLER_DEADLINE", value_parser = parse_duration, hide = true)]
    pub straggler_deadline: Option<Duration>,

    /// A node that was not heard of for this long is pinged before it is relied on
    #[arg(long, env = "INFINICACHE_PREFLIGHT_FRESHNESS", default_value = "2s", value_parser = parse_duration)]
    pub preflight_freshness: Duration,

    /// How long the sessions of nodes last.
    #[command(flatten)]
    pub sessions: SessionOptions,

    /// A client that neither sends nor takes anything of a value for this long is dropped
    #[arg(long, env = "INFINICACHE_STALL_TIMEOUT", default_value = "30s", value_parser = parse_duration)]
    pub stall_timeout: Duration,

    /// A client that asks for nothing for this long is dropped, as by Redis's timeout; 0 is never
    #[arg(long, env = "INFINICACHE_IDLE_TIMEOUT", default_value = "0s", value_parser = parse_duration)]
    pub idle_timeout: Duration,

    /// After how long a silence the system asks whether a client is still there; 0 is never
    #[arg(long, env = "INFINICACHE_TCP_KEEPALIVE", default_value = "300s", value_parser = parse_duration)]
    pub tcp_keepalive: Duration,

    /// Most client connections; fewer, if the system does not let the process have so many files open
    #[arg(long, env = "INFINICACHE_MAX_CONNECTIONS", default_value_t = 10_000)]
    pub max_connections: usize,

    /// Fastest pace of repair, in bytes of values a second; what clients move is taken off it
    #[arg(
        long,
        env = "INFINICACHE_REPAIR_BYTES_PER_SECOND",
        default_value = "256MiB"
    )]
    pub repair_bytes_per_second: ByteSize,

    /// Objects that are moved at once off nodes that are about to go
    #[arg(
        long,
        env = "INFINICACHE_EVACUATIONS",
        default_value_t = 16,
        value_parser = clap::value_parser!(u64).range(1..=64)
    )]
    pub evacuations: u64,

    /// Fastest pace of that, in bytes of chunks a second
    #[arg(
        long,
        env = "INFINICACHE_EVACUATION_BYTES_PER_SECOND",
        default_value = "2GiB"
    )]
    pub evacuation_bytes_per_second: ByteSize,

    /// Flags that were renamed.
    // This must precede `reencode_after`: parsing a field removes the record of where it came from.
    #[command(flatten)]
    pub deprecated: DeprecatedOptions,

    /// An object that there are too few nodes for is written anew with a narrower code after this long
    #[arg(long, env = "INFINICACHE_REENCODE_AFTER", default_value = "60s", value_parser = parse_duration)]
    pub reencode_after: Duration,

    /// Nodes are emptied and let go while the others would be filled no further than this percentage; 0 is never
    #[arg(
        long,
        env = "INFINICACHE_CONSOLIDATE_BELOW",
        default_value_t = 50,
        value_parser = clap::value_parser!(u8).range(0..=70)
    )]
    pub consolidate_below: u8,

    /// For how long the pool has to be that empty before a node is let go
    #[arg(long, env = "INFINICACHE_CONSOLIDATE_AFTER", default_value = "120s", value_parser = parse_duration)]
    pub consolidate_after: Duration,

    /// How fast objects that no client reads are read and verified, in bytes a second; 0 is not at
    /// all
    #[arg(
        long,
        env = "INFINICACHE_SCRUB_BYTES_PER_SECOND",
        default_value = "1MiB"
    )]
    pub scrub_bytes_per_second: ByteSize,

    /// What is behind the pool.
    #[command(flatten)]
    pub tiers: TierOptions,

    /// Where the pool's secret comes from.
    #[command(flatten)]
    pub secret: SecretSource,

    /// Where users and their passwords come from.
    #[command(flatten)]
    pub access: AccessOptions,

    /// Password file to use if it exists and no other password file or ACL file is set. If it is
    /// created later, the proxy exits so that it can be restarted with it
    #[arg(long, env = "INFINICACHE_OPTIONAL_PASSWORD_FILE", value_name = "FILE")]
    pub optional_password_file: Option<PathBuf>,

    /// TLS on the Redis port.
    #[command(flatten)]
    pub tls: TlsOptions,

    /// What to start with if one of the files above is unusable.
    #[command(flatten)]
    pub last_good: LastGoodDir,
}

/// What is known of the run of the proxy before this one.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub enum Predecessor {
    /// There was none: nodes hold nothing.
    None,
    /// It has ended: its lease need not be waited for.
    Dead,
    /// It may still run.
    Unknown,
}

impl Config {
    /// Applies the flags that stand for others: deprecated ones, and `--optional-password-file`.
    /// Returns a future that completes when the process has to be restarted to apply them again.
    ///
    /// # Errors
    ///
    /// If it is unknown whether the optional password file exists.
    pub fn resolve(&mut self) -> anyhow::Result<BoxFuture<'static, ()>> {
        self.reencode_after = self.deprecated.recode_after.unwrap_or(self.reencode_after);
        if let Some(file) = &self.optional_password_file
            && optional_password::apply(file, &mut self.access)?
        {
            return Ok(optional_password::until_created(file.clone()).boxed());
        }
        Ok(future::pending().boxed())
    }

    /// Finds out whether a proxy can start with this.
    ///
    /// # Errors
    ///
    /// If something makes no sense, or names what cannot be read.
    pub fn check(&self) -> anyhow::Result<()> {
        let code = self.code()?;
        self.secret.load()?;
        let has_store = self.tiers.bucket()?.is_some();
        anyhow::ensure!(
            !has_store || self.buffer_bytes >= LEAST_BESIDE_STORE,
            "a --store needs --buffer-bytes of at least {LEAST_BESIDE_STORE}"
        );
        self.last_good.restore(&self.access, &self.tiers, code);
        Policies::load(&self.tiers, code, &TierMetrics::default())?;
        self.access.load().map(drop)
    }

    /// Returns a task that reloads the users and policies until it is dropped.
    ///
    /// A replica runs it while it follows too. Otherwise a term that starts while a file is unusable
    /// would fall back to the content from the start of the process, and restore deleted users.
    ///
    /// # Errors
    ///
    /// If a file has never been valid.
    pub fn follow_files(&self) -> anyhow::Result<impl Future<Output = ()> + Send + use<>> {
        let users = self.access.load()?.follow(|_| ());
        let policies = Policies::load(&self.tiers, self.code()?, &TierMetrics::default())?;
        let has_policies = self.tiers.policy_file.is_some();
        Ok(async move {
            let policies = async {
                if has_policies {
                    follow("policies", move || policies.refresh(), |_| ()).await;
                }
            };
            tokio::join!(users, policies);
        })
    }

    /// Returns a future that completes once the backing store has answered, or at once without `--store`.
    ///
    /// # Errors
    ///
    /// If `--store` is invalid.
    pub fn reach_store(&self) -> anyhow::Result<impl Future<Output = ()> + Send + use<>> {
        let bucket = self.tiers.bucket()?.filter(|_| self.tiers.store.is_some());
        Ok(async move {
            let Some(bucket) = bucket else { return };
            for failures in 0.. {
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
                time::sleep(STORE_PROBE.wait(failures)).await;
            }
        })
    }

    /// The code of the pool.
    ///
    /// # Errors
    ///
    /// If there is no such code, or too few nodes for any.
    pub(crate) fn code(&self) -> anyhow::Result<Code> {
        let code = Code::new(self.data, self.parity)?;
        let nodes = self.nodes.iter().filter(|it| it.class.is_memory()).count();
        // How many are found is not known before they are.
        anyhow::ensure!(
            nodes > code.parity() || self.discovery.is_on(),
            "{nodes} nodes cannot bear {} losses",
            code.parity()
        );
        Ok(code)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[derive(clap::Parser)]
    struct Line {
        #[command(flatten)]
        config: Config,
    }

    fn code(line: &str) -> anyhow::Result<Code> {
        let words = ["proxy", "--discover", "kubernetes"];
        let words = words.into_iter().chain(line.split(' '));
        <Line as clap::Parser>::try_parse_from(words)?.config.code()
    }

    #[test]
    fn a_code_has_data_and_at_most_255_chunks() {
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
}
