//! The configuration of a local cache, and the environment of each of its processes.

use std::{
    fmt::Write,
    net::{IpAddr, Ipv4Addr, SocketAddr},
    time::Duration,
};

use anyhow::{Context, Result};
use infinicache_daemon::ByteSize;
use infinicache_proxy::{
    config::{GatewayOptions, TierOptions, TlsOptions},
    config_file,
};
use infinicache_socket::shared::PortRole;
use infinicache_wire::NodeClass;

use super::{access::AccessFiles, class::ClassPlan, replicas::Replica, test_options::TestOptions};
use crate::{
    activator::{self, lifecycle::ProcessTimings},
    launcher::Launcher,
};

/// The part of a node's grace period that is reserved for a clean exit. The node may spend the
/// rest on handing over its chunks.
const DRAIN_MARGIN: Duration = Duration::from_secs(1);

/// The variable that is removed for children, which get the secret itself instead.
const SECRET_FILE: &str = "INFINICACHE_SECRET_FILE";

/// The validated configuration of a local cache.
// Not `Debug`: it holds the secret.
#[derive(Clone)]
pub struct Plan {
    /// The number of memory nodes.
    pub nodes: usize,
    /// The number of data chunks of a large value.
    pub data: usize,
    /// The number of parity chunks.
    pub parity: usize,
    /// The fewest nodes that values are kept on. `None` means the full width of the code.
    pub min_nodes: Option<usize>,
    /// The memory per node.
    pub memory: ByteSize,
    /// The nodes of other classes.
    pub classes: Vec<ClassPlan>,
    /// The share of their file system that disk nodes leave free.
    pub keep_free_percent: u8,
    /// The time without requests after which a node is stopped.
    pub idle_window: Duration,
    /// The address for Redis clients.
    pub redis: SocketAddr,
    /// The address for health checks and metrics.
    pub admin: SocketAddr,
    /// The IP address that clients are given for the proxies and the nodes.
    pub announced_ip: IpAddr,
    /// The number of proxies.
    pub proxies: usize,
    /// The idle time after which the proxies are stopped.
    pub hibernate_after: Option<Duration>,
    /// The maximum size of a value, or `None` for the proxy's default.
    pub max_object_bytes: Option<ByteSize>,
    /// The buffer memory of each proxy.
    pub buffer_bytes: ByteSize,
    /// The size of each proxy's hot cache.
    pub hot_cache_bytes: ByteSize,
    /// The read rate from which a proxy leases keys, or `None` for its default.
    pub lease_threshold: Option<u32>,
    /// The files that configure client authentication.
    pub access: AccessFiles,
    /// TLS for clients. The port is that of the first proxy.
    pub tls: TlsOptions,
    /// The options for the backing store and the policies.
    pub tiers: TierOptions,
    /// The buckets, the mirrors and their ports.
    pub gateway: GatewayOptions,
    /// The secret of the pool.
    pub secret: String,
    /// The log filter for all processes.
    pub log: String,
    /// The hidden options for tests.
    pub test_options: TestOptions,
}

impl Plan {
    /// Returns the address at which clients reach `listener`, which may have a wildcard.
    pub(super) fn announced(&self, listener: SocketAddr) -> SocketAddr {
        SocketAddr::new(self.announced_ip, listener.port())
    }

    /// Returns how many data chunks the largest values get: fewer than `data` with too few nodes.
    pub(super) fn widest_data(&self) -> usize {
        self.data.min(self.nodes - self.parity)
    }

    /// Returns the TLS address of the first proxy, if TLS is on.
    pub(super) fn tls_address(&self) -> Option<SocketAddr> {
        Some(SocketAddr::new(self.redis.ip(), self.tls.tls_port?))
    }

    /// Returns the addresses of S3 and of the mirrors, each if it is served.
    pub(super) fn http_addresses(&self) -> [Option<SocketAddr>; 2] {
        http_ports(&self.gateway).map(|port| Some(SocketAddr::new(self.redis.ip(), port?)))
    }

    /// Returns the ports on which all proxies accept connections.
    pub(super) fn common_ports(&self) -> Vec<(PortRole, SocketAddr)> {
        let roles = [PortRole::S3, PortRole::Mirror].into_iter();
        let ports = roles.zip(self.http_addresses());
        ports.filter_map(|(role, it)| Some((role, it?))).collect()
    }

    /// Returns the ports that `up` holds for `replica` alone.
    pub(super) fn own_ports(&self, replica: &Replica) -> Vec<(PortRole, SocketAddr)> {
        let mut ports = Vec::new();
        if self.hibernate_after.is_some() {
            let plain = (!self.tls.is_tls_only()).then_some(replica.redis);
            ports.extend([(PortRole::Redis, plain), (PortRole::RedisTls, replica.tls)]);
        }
        if self.proxies > 1 {
            ports.extend([
                (PortRole::S3, replica.s3),
                (PortRole::Mirror, replica.mirror),
            ]);
        }
        let ports = ports.into_iter();
        ports.filter_map(|(role, it)| Some((role, it?))).collect()
    }

    /// Returns the configuration of the activator and its nodes.
    pub(super) fn activator(&self) -> Result<activator::ActivatorConfig> {
        let timing = ProcessTimings {
            idle_window: self.idle_window,
            start: self.test_options.start_timeout,
            term_delay: self.test_options.term_delay,
            grace: self.test_options.grace,
            ..ProcessTimings::default()
        };
        let drain = timing.grace.saturating_sub(DRAIN_MARGIN);
        let launcher = Launcher::subcommand("node")
            .context("cannot start nodes")?
            .without(SECRET_FILE)
            .env("INFINICACHE_NODE_MEMORY", self.memory.0)
            .env("INFINICACHE_KEEP_FREE_PERCENT", self.keep_free_percent)
            .env("INFINICACHE_LISTEN_ADDRESS", "127.0.0.1")
            .env("INFINICACHE_DIRECT_LISTEN", self.redis.ip())
            .env("INFINICACHE_DIRECT_ADVERTISE", self.announced_ip)
            .env("INFINICACHE_DRAIN", format!("{}ms", drain.as_millis()))
            .env("INFINICACHE_SECRET", &self.secret)
            .env("INFINICACHE_LOG", &self.log);
        let mut nodes: Vec<_> = self.names().map(|name| (name, launcher.clone())).collect();
        for class in &self.classes {
            let launcher = class.launcher(launcher.clone())?;
            nodes.extend(class.names().map(|name| (name, launcher.clone())));
        }
        Ok(activator::ActivatorConfig {
            nodes,
            timing,
            faults: self.test_options.faults,
        })
    }

    /// Returns the launcher for `replica`, whose nodes are behind `activator`.
    pub(super) fn proxy(&self, activator: SocketAddr, replica: &Replica) -> Result<Launcher> {
        let mut launcher = Launcher::subcommand("proxy")
            .context("cannot start the proxy")?
            .without(SECRET_FILE)
            .without("INFINICACHE_ADVERTISE")
            // The file has the flags of `up`, which differ from the proxy's.
            .without(config_file::VARIABLE)
            .env("INFINICACHE_LISTEN", replica.redis)
            .env(
                "INFINICACHE_NODE_LISTEN",
                SocketAddr::from((Ipv4Addr::LOCALHOST, self.test_options.node_port)),
            )
            .env("INFINICACHE_ADMIN_LISTEN", replica.admin)
            .env("INFINICACHE_NODES", self.urls(activator))
            .env("INFINICACHE_ENCRYPT_LINKS", self.tls.encrypt_links)
            .env("INFINICACHE_DATA", self.data)
            .env("INFINICACHE_PARITY", self.parity)
            .env("INFINICACHE_NODE_MEMORY", self.memory.0)
            .env("INFINICACHE_BUFFER_BYTES", self.buffer_bytes.0)
            .env("INFINICACHE_HOT_CACHE_BYTES", self.hot_cache_bytes.0)
            .env(
                "INFINICACHE_NODE_IDLE_WINDOW",
                format!("{}ms", self.idle_window.as_millis()),
            )
            .env("INFINICACHE_SECRET", &self.secret)
            .env("INFINICACHE_LOG", &self.log);
        for (name, value) in self
            .tiers
            .environment()
            .chain(self.gateway.mirror.environment())
        {
            launcher = launcher.env(name, value);
        }
        if let Some(name) = &self.gateway.cache_name {
            launcher = launcher.env("INFINICACHE_CACHE_NAME", name);
        }
        if let Some(threshold) = self.lease_threshold {
            launcher = launcher.env("INFINICACHE_LEASE_THRESHOLD", threshold);
        }
        let s3 = self.gateway.s3.environment();
        launcher
            .env
            .extend(s3.map(|(name, value)| (name.into(), value)));
        if let Some(address) = replica.tls {
            launcher = launcher.env("INFINICACHE_TLS_PORT", address.port());
            let variables = self.tls.environment();
            launcher
                .env
                .extend(variables.map(|(name, value)| (name.into(), value)));
        }
        if let Some(nodes) = self.min_nodes {
            launcher = launcher.env("INFINICACHE_MIN_NODES", nodes);
        }
        if let Some(most) = self.max_object_bytes {
            launcher = launcher.env("INFINICACHE_MAX_OBJECT_BYTES", most.0);
        }
        if let Some(advertise) = &self.test_options.advertise {
            launcher = launcher.env("INFINICACHE_ADVERTISE", advertise);
        }
        Ok(self.access.configure(launcher))
    }

    fn names(&self) -> impl Iterator<Item = String> {
        (0..self.nodes).map(|number| format!("node-{number}"))
    }

    fn urls(&self, activator: SocketAddr) -> String {
        let entry = |class: NodeClass, size: ByteSize, name: String| {
            format!("{class}:{size}/{name}=http://{activator}/{name}")
        };
        let memory = self
            .names()
            .map(|name| entry(NodeClass::Memory, self.memory, name));
        let mut entries = Vec::from_iter(memory);
        for class in &self.classes {
            entries.extend(
                class
                    .names()
                    .map(|name| entry(class.class, class.size, name)),
            );
        }
        entries.join(",")
    }
}

/// Returns the ports of S3 and of the mirrors, each if it is served.
pub fn http_ports(GatewayOptions { s3, mirror, .. }: &GatewayOptions) -> [Option<u16>; 2] {
    [
        s3.is_enabled().then_some(s3.s3_port),
        mirror.is_enabled().then_some(mirror.mirror_port),
    ]
}

/// Returns a random 256-bit secret in hexadecimal.
///
/// # Errors
///
/// If the system's random number generator fails.
pub fn random_secret() -> Result<String> {
    let mut bytes = [0; 32];
    getrandom::fill(&mut bytes).context("cannot generate a random secret")?;
    Ok(bytes.iter().fold(String::new(), |mut hex, byte| {
        write!(hex, "{byte:02x}").expect("writing to a string cannot fail");
        hex
    }))
}

#[cfg(test)]
pub(super) mod tests {
    use clap::{Args, Command, FromArgMatches};

    use infinicache_daemon::parse_duration;

    use super::*;
    use crate::cluster::own_address::reachable;

    pub(in crate::cluster) fn plan() -> Plan {
        plan_with("")
    }

    pub(in crate::cluster) fn plan_with(flags: &str) -> Plan {
        let command = TlsOptions::augment_args(TierOptions::augment_args(Command::new("up")));
        let command = TestOptions::augment_args(GatewayOptions::augment_args(command));
        let flags = command.get_matches_from(["up"].into_iter().chain(flags.split_whitespace()));
        Plan {
            classes: Vec::new(),
            keep_free_percent: 20,
            nodes: 3,
            data: 2,
            parity: 1,
            min_nodes: None,
            memory: ByteSize(1 << 20),
            idle_window: Duration::from_millis(1500),
            redis: "0.0.0.0:6378".parse().unwrap(),
            admin: "0.0.0.0:6380".parse().unwrap(),
            announced_ip: Ipv4Addr::LOCALHOST.into(),
            proxies: 1,
            hibernate_after: None,
            max_object_bytes: None,
            buffer_bytes: ByteSize(1 << 30),
            hot_cache_bytes: ByteSize(1 << 29),
            lease_threshold: None,
            access: AccessFiles::default(),
            tls: TlsOptions::from_arg_matches(&flags).unwrap(),
            tiers: TierOptions::from_arg_matches(&flags).unwrap(),
            gateway: GatewayOptions::from_arg_matches(&flags).unwrap(),
            secret: random_secret().unwrap(),
            log: "info".into(),
            test_options: TestOptions::from_arg_matches(&flags).unwrap(),
        }
    }

    pub(in crate::cluster) fn replica(plan: &Plan) -> Replica {
        Replica {
            redis: plan.redis,
            tls: None,
            s3: None,
            mirror: None,
            admin: plan.admin,
            peer: plan.admin,
            nodes: plan.admin,
        }
    }

    fn proxy(plan: &Plan, activator: &str) -> Launcher {
        plan.proxy(activator.parse().unwrap(), &replica(plan))
            .unwrap()
    }

    fn variable(launcher: &Launcher, name: &str) -> Option<String> {
        let (_, value) = launcher.env.iter().find(|(known, _)| known == name)?;
        Some(value.to_str().unwrap().to_owned())
    }

    #[test]
    fn proxy_gets_the_wake_url_of_each_node() {
        let proxy = proxy(&plan(), "127.0.0.1:99");
        assert_eq!(
            variable(&proxy, "INFINICACHE_NODES").unwrap(),
            "memory:1MiB/node-0=http://127.0.0.1:99/node-0,memory:1MiB/node-1=http://127.0.0.1:99/node-1,memory:1MiB/node-2=http://127.0.0.1:99/node-2"
        );
        assert_eq!(
            variable(&proxy, "INFINICACHE_NODE_IDLE_WINDOW").unwrap(),
            "1500ms"
        );
        assert_eq!(variable(&proxy, "INFINICACHE_MAX_OBJECT_BYTES"), None);
        assert_eq!(variable(&proxy, "INFINICACHE_LOG").unwrap(), "info");
    }

    #[test]
    fn proxy_gets_a_lease_threshold_only_if_one_is_given() {
        for (lease_threshold, expected) in [(None, None), (Some(0), Some("0"))] {
            let plan = Plan {
                lease_threshold,
                ..plan()
            };
            let value = variable(&proxy(&plan, "127.0.0.1:99"), "INFINICACHE_LEASE_THRESHOLD");
            assert_eq!(value.as_deref(), expected);
        }
    }

    #[test]
    fn nodes_get_secret_and_drain_within_grace() {
        let plan = plan();
        let activator = plan.activator().unwrap();
        let secret = "INFINICACHE_SECRET";
        assert_eq!(variable(&activator.nodes[0].1, secret), Some(plan.secret));
        let drain = variable(&activator.nodes[0].1, "INFINICACHE_DRAIN").unwrap();
        assert!(parse_duration(&drain).unwrap() < activator.timing.grace);
        let names: Vec<_> = activator.nodes.iter().map(|it| &it.0).collect();
        assert_eq!(names, ["node-0", "node-1", "node-2"]);
    }

    #[test]
    fn test_options_override_node_address() {
        let alone = proxy(&plan(), "127.0.0.1:99");
        let listen = variable(&alone, "INFINICACHE_NODE_LISTEN").unwrap();
        assert_eq!(listen, "127.0.0.1:0");
        assert_eq!(variable(&alone, "INFINICACHE_ADVERTISE"), None);

        let mut plan = plan();
        plan.test_options.node_port = 7;
        plan.test_options.advertise = Some("between:8".into());
        let proxy = proxy(&plan, "127.0.0.1:99");
        let listen = variable(&proxy, "INFINICACHE_NODE_LISTEN").unwrap();
        assert_eq!(listen, "127.0.0.1:7");
        assert_eq!(
            variable(&proxy, "INFINICACHE_ADVERTISE").unwrap(),
            "between:8"
        );
    }

    #[test]
    fn wildcard_address_maps_to_loopback() {
        assert_eq!(reachable(plan().admin).to_string(), "127.0.0.1:6380");
        let one = "10.0.0.1:80".parse().unwrap();
        assert_eq!(reachable(one), one);
    }
}
