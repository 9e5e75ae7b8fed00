//! `infinicache up`: runs a complete cache on this machine.

use std::{net::IpAddr, time::Duration};

use anyhow::{Context, Result, bail, ensure};
use clap::{
    Args,
    builder::{ArgPredicate, TypedValueParser},
};
use infinicache_daemon::{ByteSize, parse_duration};
use infinicache_engine::Code;
use infinicache_node::config::{KEEP_FREE_PERCENT, keep_free_percent_parser};
use infinicache_policy::kept;
use infinicache_proxy::{
    check_preload_file,
    config::{GatewayOptions, TierOptions, TlsOptions},
    config_file::ConfigFile,
};
use infinicache_wire::{NodeClass, Secret};
use tokio::runtime::Builder;

use crate::{
    cluster::{self, AccessFiles, ClassPlan, Disks, Plan, TestOptions},
    detached::{DEFAULT_PORT, Detached},
    exit, human, launcher, leash,
};

/// The minimum memory per node.
const MIN_MEMORY: ByteSize = ByteSize(1 << 20);

/// The least memory that `--capacity` gives a node. Smaller ones fill too unevenly.
const MIN_DERIVED_MEMORY: ByteSize = ByteSize(16 << 20);

/// The maximum number of nodes per class. Each node is a process.
const MAX_NODES: usize = 512;

const EXAMPLES: &str = "\
Examples:
  infinicache up --detach
  infinicache up --mirror huggingface --disks 500GB --keep-unread 30d
  infinicache up --mirror huggingface --store ./store --keep-unread 30d
  infinicache up --bucket scratch --bucket models=s3://my-models
  infinicache up --nodes 6 --data 4 --parity 2 --memory 1GiB

Exit status:
  0  stopped by a signal
  1  could not start
  2  invalid arguments
  7  another cache has started on the same --store";

// Not `Debug`: it holds the secret.
#[derive(Args)]
#[command(after_help = EXAMPLES)]
pub struct Up {
    /// Return once the cache is ready, and leave it running until `infinicache down`
    #[arg(long, short, help_heading = "Background")]
    detach: bool,

    /// Marks the process that --detach starts
    #[arg(long, hide = true)]
    detached: bool,

    #[command(flatten)]
    file: ConfigFile,

    /// Number of nodes
    #[arg(long, env = "INFINICACHE_NODE_COUNT", default_value_t = 14)]
    nodes: usize,

    /// Number of data chunks that a large value is split into
    #[arg(
        long,
        env = "INFINICACHE_DATA",
        default_value = "10",
        value_parser = clap::value_parser!(u8).range(1..).map(usize::from)
    )]
    data: usize,

    /// Number of parity chunks, which is the number of simultaneous node failures tolerated
    #[arg(
        long,
        env = "INFINICACHE_PARITY",
        default_value = "2",
        value_parser = clap::value_parser!(u8).range(..255).map(usize::from)
    )]
    parity: usize,

    /// Keep values on as few as this many nodes (at least parity + 1) while they fit, and widen the
    /// code as the data grows. By default, large values always use data + parity nodes
    #[arg(long, env = "INFINICACHE_MIN_NODES", value_name = "COUNT")]
    min_nodes: Option<usize>,

    /// Size of the content that can be pinned, such as 8GiB. It determines --memory
    #[arg(long, env = "INFINICACHE_CAPACITY", value_name = "SIZE")]
    capacity: Option<ByteSize>,

    /// Memory per node
    #[arg(
        long,
        env = "INFINICACHE_NODE_MEMORY",
        default_value = "256MiB",
        default_value_if("capacity", ArgPredicate::IsPresent, None),
        value_name = "SIZE"
    )]
    memory: Option<ByteSize>,

    /// Size of the content that disks hold once it is unread, such as 500GB; in /var/tmp unless a directory follows
    #[arg(long, env = "INFINICACHE_DISKS", value_name = "SIZE[:DIRECTORY]")]
    disks: Option<Disks>,

    /// Additional nodes for cold values: disk=4x2GiB:DIRECTORY on disk, or remote=4x1GiB in memory
    #[arg(
        long = "class",
        env = "INFINICACHE_CLASSES",
        value_delimiter = ',',
        value_name = "NODES"
    )]
    classes: Vec<ClassPlan>,

    /// Share of their file system that disk nodes leave free
    #[arg(
        long,
        env = "INFINICACHE_KEEP_FREE_PERCENT",
        default_value_t = KEEP_FREE_PERCENT,
        value_parser = keep_free_percent_parser(),
        value_name = "PERCENT"
    )]
    keep_free_percent: u8,

    /// Stop a node after this long without requests; the proxy keeps nodes with data running
    #[arg(
        long,
        env = "INFINICACHE_NODE_IDLE_WINDOW",
        default_value = "60s",
        value_name = "TIME",
        value_parser = parse_duration
    )]
    idle_window: Duration,

    /// Port for Redis clients
    #[arg(long, env = "INFINICACHE_PORT", default_value_t = DEFAULT_PORT, value_parser = port())]
    port: u16,

    /// Port for metrics and probes
    #[arg(long, env = "INFINICACHE_ADMIN_PORT", default_value_t = 6380, value_parser = port())]
    admin_port: u16,

    /// Number of proxies: one leader, and followers that can take over. Each proxy's ports are 10
    /// higher than the previous one's. All of them also serve --s3-port and --mirror-port
    #[arg(
        long,
        env = "INFINICACHE_PROXY_COUNT",
        default_value = "1",
        value_parser = clap::value_parser!(u8).range(1..=9).map(usize::from)
    )]
    proxies: usize,

    /// Stop the proxies after this long without commands, if no node holds data. The next command
    /// restarts them
    #[arg(
        long,
        env = "INFINICACHE_HIBERNATE_AFTER",
        value_name = "TIME",
        value_parser = parse_duration
    )]
    hibernate_after: Option<Duration>,

    /// IP address to listen on, or 0.0.0.0 for all; clients need no password unless one is configured
    #[arg(
        long,
        env = "INFINICACHE_BIND",
        default_value = "127.0.0.1",
        value_name = "ADDRESS"
    )]
    bind: IpAddr,

    /// Maximum size of a value. Default: 5TiB for a multipart object, and 16GiB for others
    #[arg(long, env = "INFINICACHE_MAX_OBJECT_BYTES", value_name = "SIZE")]
    max_object_bytes: Option<ByteSize>,

    /// Proxy memory for buffering values in transit
    #[arg(
        long,
        env = "INFINICACHE_BUFFER_BYTES",
        default_value = "512MiB",
        value_name = "SIZE"
    )]
    buffer_bytes: ByteSize,

    /// Proxy memory for copies of frequently read values; 0 disables this cache. The default is
    /// half of --buffer-bytes
    #[arg(long, env = "INFINICACHE_HOT_CACHE_BYTES", value_name = "SIZE")]
    hot_cache_bytes: Option<ByteSize>,

    /// Reads per second from which a follower or S3 gateway leases the keys that it reads, instead of
    /// asking the leader each time; with 0 it never does. The default is that of `proxy`
    #[arg(long, env = "INFINICACHE_LEASE_THRESHOLD", value_name = "N")]
    lease_threshold: Option<u32>,

    /// Deprecated: use --hot-cache-bytes
    #[arg(long, env = "INFINICACHE_SMALL_VALUES_BYTES", hide = true)]
    small_values_bytes: Option<ByteSize>,

    /// Secret shared by the proxy and the nodes; random by default
    #[arg(long, env = "INFINICACHE_SECRET", hide_env_values = true)]
    secret: Option<String>,

    #[command(flatten)]
    access: AccessFiles,

    #[command(flatten)]
    tls: TlsOptions,

    #[command(flatten)]
    tiers: TierOptions,

    #[command(flatten)]
    gateway: GatewayOptions,

    #[command(flatten)]
    test_options: TestOptions,
}

/// Returns a parser for ports. It rejects 0, which would select a new port on each restart.
fn port() -> clap::builder::RangedI64ValueParser<u16> {
    clap::value_parser!(u16).range(1..)
}

/// Returns a warning if `--keep-unread` may have been meant in days, because a number alone means seconds.
fn short_keep_unread(time: Duration) -> Option<String> {
    let seconds = time.as_secs();
    (1..100).contains(&seconds).then(|| {
        format!("--keep-unread drops a model {seconds} s after its last read; for days, write {seconds}d")
    })
}

impl Up {
    pub fn run(self, log: String) -> Result<()> {
        if self.detached {
            Detached::on(self.port)?.run(|on_stop| self.serve(log, on_stop))
        } else if self.detach {
            Detached::on(self.port)?.start()
        } else {
            self.serve(log, &|| ())
        }
    }

    fn serve(self, log: String, on_stop: &dyn Fn()) -> Result<()> {
        leash::die_with_parent()?;
        launcher::set_process_name();
        let mut warnings = Vec::from_iter(self.sizes_without_unit());
        let plan = self.plan(log)?;
        warnings.extend(short_keep_unread(plan.tiers.keep_unread));
        warnings.extend(cluster::warnings(&plan));
        for warning in warnings {
            exit::notice(warning);
        }
        // Stay on the main thread: a child is killed when the thread that spawned it exits.
        let runtime = Builder::new_current_thread().enable_all().build()?;
        runtime.block_on(cluster::run(plan, on_stop))
    }

    /// Returns a warning for each size that is too small to be meant.
    fn sizes_without_unit(&self) -> impl Iterator<Item = String> {
        let sizes = [
            ("--capacity", self.capacity),
            ("--max-object-bytes", self.max_object_bytes),
            ("--buffer-bytes", Some(self.buffer_bytes)),
            ("--hot-cache-bytes", self.hot_cache_bytes),
            ("--store-max-bytes", Some(self.tiers.store_max_bytes)),
            (
                "--store-bytes-per-second",
                self.tiers.store_bytes_per_second,
            ),
        ];
        let warning = |(flag, size): (_, Option<ByteSize>)| human::missing_unit(flag, size?.0);
        sizes.into_iter().filter_map(warning)
    }

    fn has_no_plain_port(&self) -> bool {
        self.tls.tls_only && self.proxies == 1 && !self.gateway.is_enabled()
    }

    /// Checks that the ports which are opened differ.
    fn check_ports(&self) -> Result<()> {
        let plain = (self.tls.tls_port != Some(self.port) || !self.has_no_plain_port())
            .then_some(self.port);
        let [s3, mirror] = cluster::http_ports(&self.gateway);
        let ports = [
            ("--s3-port", s3),
            ("--mirror-port", mirror),
            ("--tls-port", self.tls.tls_port),
            ("--port", plain),
            ("--admin-port", Some(self.admin_port)),
        ];
        for (at, (flag, port)) in ports.iter().enumerate() {
            let Some(port) = *port else { continue };
            if let Some((other, _)) = ports[at + 1..].iter().find(|it| it.1 == Some(port)) {
                bail!("{flag} and {other} must differ, but are both {port}");
            }
        }
        for (flag, port) in &ports[..2] {
            ensure!(*port != Some(0), "{flag} 0: must be from 1 to 65535");
        }
        Ok(())
    }

    fn check_classes(&self) -> Result<()> {
        let min_nodes = self.parity + 1;
        for (at, it) in self.classes.iter().enumerate() {
            ensure!(
                (min_nodes..=MAX_NODES).contains(&it.nodes) && it.size >= MIN_MEMORY,
                "invalid --class ({it}): a class requires {min_nodes} to {MAX_NODES} nodes of at \
                 least {MIN_MEMORY}"
            );
            ensure!(
                self.classes[..at]
                    .iter()
                    .all(|other| other.class != it.class),
                "--class {} is given more than once",
                it.class
            );
        }
        Ok(())
    }

    fn node_memory(&self, code: Code) -> Result<ByteSize> {
        let capacity = self.capacity.unwrap_or(ByteSize(0));
        let needed = kept::node_capacity_for(capacity.0, self.nodes, code);
        let needed = ByteSize(needed.with_context(|| format!("--capacity {capacity}: too large"))?);
        let memory = self.memory.unwrap_or(needed.max(MIN_DERIVED_MEMORY));
        ensure!(
            memory >= MIN_MEMORY,
            "--memory {memory}: must be at least {MIN_MEMORY}"
        );
        ensure!(
            memory >= needed,
            "--capacity {capacity} does not fit on --nodes {} with --memory {memory}: omit --memory, \
             or raise it to {needed}",
            self.nodes
        );
        Ok(memory)
    }

    fn plan(mut self, log: String) -> Result<Plan> {
        let Self {
            nodes,
            data,
            parity,
            ..
        } = self;
        let code = Code::new(data, parity).with_context(|| {
            format!("--data {data} and --parity {parity} are not a valid erasure code")
        })?;
        ensure!(
            nodes > parity,
            "--nodes {nodes}: must be at least {} for --parity {parity}",
            parity + 1
        );
        ensure!(
            nodes <= MAX_NODES,
            "--nodes {nodes}: must be at most {MAX_NODES}"
        );
        let memory = self.node_memory(code)?;
        ensure!(
            !self.idle_window.is_zero(),
            "--idle-window must be greater than 0"
        );
        ensure!(
            self.hibernate_after
                .is_none_or(|it| it >= Duration::from_secs(1)),
            "--hibernate-after must be at least 1s"
        );
        let mut mirrors = self.gateway.mirror.mirrors.iter();
        ensure!(
            self.hibernate_after.is_none() || !mirrors.any(|it| it.publishes()),
            "--mirror: publish cannot be used with --hibernate-after: remove one of them"
        );
        self.check_ports()?;
        self.tls.check()?;
        if let Some(disks) = self.disks.take() {
            let has_class = self.classes.iter().any(|it| it.class == NodeClass::Disk);
            ensure!(
                !has_class,
                "--disks cannot be used with --class disk: remove one of them"
            );
            self.classes.push(disks.class(nodes, code)?);
        }
        self.check_classes()?;
        self.access.check()?;
        self.gateway.check(self.access.is_set())?;
        check_preload_file(&self.tiers)?;
        self.tiers.store = self.tiers.store.map(cluster::expand_home);
        self.tiers.extra_policies = self.gateway.policies();
        self.tiers.write_back = self.gateway.s3.write_back();
        self.tiers.drop_pages_when_idle = self.hibernate_after;
        let secret = match self.secret {
            Some(secret) => secret,
            None => cluster::random_secret()?,
        };
        Secret::new(secret.as_bytes()).context("invalid INFINICACHE_SECRET")?;
        Ok(Plan {
            nodes,
            data,
            parity,
            min_nodes: self.min_nodes,
            memory,
            classes: self.classes,
            keep_free_percent: self.keep_free_percent,
            idle_window: self.idle_window,
            redis: (self.bind, self.port).into(),
            admin: (self.bind, self.admin_port).into(),
            announced_ip: cluster::announced_ip(self.bind),
            proxies: self.proxies,
            hibernate_after: self.hibernate_after,
            max_object_bytes: self.max_object_bytes,
            buffer_bytes: self.buffer_bytes,
            // A container's limit is no guide here, because the nodes share it.
            hot_cache_bytes: (self.hot_cache_bytes.or(self.small_values_bytes))
                .unwrap_or(ByteSize(self.buffer_bytes.0 / 2)),
            lease_threshold: self.lease_threshold,
            access: self.access,
            tls: self.tls,
            tiers: self.tiers,
            gateway: self.gateway,
            secret,
            log,
            test_options: self.test_options,
        })
    }
}

#[cfg(test)]
mod tests {
    use clap::Parser;

    use super::*;

    #[derive(Parser)]
    struct Line {
        #[command(flatten)]
        up: Up,
    }

    #[test]
    fn disks_hold_the_stated_content() {
        let disks = plan("--disks 9GiB:/mnt/a:b").unwrap().classes.remove(0);
        assert_eq!(disks.directory, Some("/mnt/a:b".into()));
        let room = kept::room(vec![disks.size.0; disks.nodes], Code::new(10, 2).unwrap());
        assert_eq!((disks.nodes, room >> 30), (14, 9));
        for line in [
            "--disks 0",
            "--disks 500",
            "--disks 1GiB:",
            "--disks /mnt",
            "--disks 1GiB --class disk=3x1GiB:/mnt",
        ] {
            assert!(plan(line).is_err(), "{line}");
        }
    }

    fn plan(line: &str) -> Result<Plan> {
        Line::try_parse_from(std::iter::once("up").chain(line.split_whitespace()))?
            .up
            .plan("warn".into())
    }

    fn plan_error(line: &str) -> String {
        plan(line).map(drop).expect_err(line).to_string()
    }

    #[test]
    fn defaults_give_a_plan() {
        let plan = plan("").unwrap();
        assert_eq!((plan.nodes, plan.data, plan.parity), (14, 10, 2));
        assert_eq!(plan.redis.to_string(), "127.0.0.1:6378");
        assert_eq!(plan.memory, ByteSize(256 << 20));
    }

    #[test]
    fn capacity_determines_the_memory_unless_that_is_given() {
        assert_eq!(plan("--capacity 8GiB").unwrap().memory, ByteSize(911 << 20));
        assert_eq!(
            plan("--capacity 8GiB --memory 1GiB").unwrap().memory,
            ByteSize(1 << 30)
        );
        assert!(plan_error("--capacity 8GiB --memory 256MiB").ends_with("raise it to 911MiB"));
    }

    #[test]
    fn sizes_without_a_unit_get_a_warning() {
        let warnings = |line: &str| {
            let up = Line::parse_from(["up"].into_iter().chain(line.split(' '))).up;
            Vec::from_iter(up.sizes_without_unit())
        };
        assert_eq!(warnings("--capacity 4GB --hot-cache-bytes 0"), [""; 0]);
        assert_eq!(
            warnings("--capacity 4"),
            ["--capacity is only 4 bytes: add a unit, as in 4GB"]
        );
    }

    #[test]
    fn test_options_parse_but_are_hidden() {
        let test_options = plan("--term-delay 30s --grace 5s --faults")
            .unwrap()
            .test_options;
        assert_eq!(test_options.term_delay, Duration::from_secs(30));
        assert_eq!(test_options.grace, Duration::from_secs(5));
        assert!(test_options.faults && !plan("").unwrap().test_options.faults);
        let help = <Line as clap::CommandFactory>::command().render_long_help();
        for hidden in ["--term-delay", "--faults", "--advertise", "--node-port"] {
            assert!(!help.to_string().contains(hidden), "{hidden}");
        }
    }

    #[test]
    fn each_plan_gets_a_random_secret() {
        assert_ne!(plan("").unwrap().secret, plan("").unwrap().secret);
    }

    #[test]
    fn invalid_flags_are_rejected_with_their_limits() {
        assert!(plan_error("--nodes 2").contains("must be at least 3"));
        let too_large = "18446744073709551615";
        for data in ["0", "256"] {
            assert!(plan_error(&format!("--data {data}")).contains("is not in 1..=255"));
        }
        for parity in ["255", "256"] {
            assert!(plan_error(&format!("--parity {parity}")).contains("is not in 0..255"));
        }
        for option in ["--data", "--parity"] {
            let message = plan_error(&format!("{option} {too_large}"));
            assert!(
                message.contains("too large") && message.contains(option),
                "{message}"
            );
        }
        for code in [
            "--data 250 --parity 10",
            "--data 254 --parity 2",
            "--data 1 --parity 254 ",
        ] {
            assert_eq!(
                plan(&format!("{code} --nodes 300")).is_ok(),
                code.ends_with(' ')
            );
        }
        let message = format!("{:#}", plan("--data 254 --parity 2").map(drop).unwrap_err());
        assert!(
            message.contains("254") && message.contains("255"),
            "{message}"
        );
        assert!(plan_error("--nodes 1000").contains("at most 512"));
        assert!(plan_error("--memory 1KiB").contains("at least 1MiB"));
        assert!(plan_error("--memory lots").contains("expected a size such as"));
        assert!(plan_error("--idle-window 0").contains("idle-window"));
        assert!(plan_error("--port 6380").contains("both 6380"));
        assert!(plan_error("--tls-port 6378").contains("--tls-port and --port"));
        assert!(plan_error("--tls-port 6390").contains("--tls-cert-file"));
        assert!(plan_error("--secret short").contains("INFINICACHE_SECRET"));
        assert!(plan_error("--port 0").contains("0 is not in 1..=65535"));
    }
}
