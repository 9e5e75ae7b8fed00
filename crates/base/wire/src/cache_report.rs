//! The JSON status report that a proxy serves to the operator at `GET /report` on its admin port.
//!
//! Only the proxy knows what its nodes hold, so it computes the values and the operator copies
//! them.

use std::{collections::BTreeMap, fmt, time::Duration};

use serde::{Deserialize, Serialize};

use crate::{
    LinkEncryption, Secret, control::NodeStatus, drain_report::DrainReport,
    read_sources::SourceBytes, write_back::BacklogReport,
};

/// Annotation on each memory node: the number of nodes that the operator may create.
/// While fewer exist, a write waits for new nodes before it evicts.
pub const MAX_NODES_ANNOTATION: &str = "infinicache.io/max-nodes";

/// Annotation on each node of another class: the number of nodes that the operator may create in that class.
/// Proxies before 0.6.0 would apply [`MAX_NODES_ANNOTATION`] to the memory nodes, whichever node has it.
pub const CLASS_MAX_NODES_ANNOTATION: &str = "infinicache.io/class-max-nodes";

/// Label on a node's pods, if it runs without Knative: the name of the node.
pub const NODE_LABEL: &str = "infinicache.io/node";

/// The reason of the `DisruptionTarget` condition of a pod that must make room for another.
pub const PREEMPTION_REASON: &str = "PreemptionByScheduler";

/// The state of a cache, as seen by its proxy.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct CacheReport {
    /// The reason that the proxy is not serving clients, or `None` if it is.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub closed: Option<ClosedReason>,
    /// Number of objects.
    pub objects: u64,
    /// Number of objects that are parked, and therefore on no node.
    pub parked_objects: u64,
    /// Total size of the parked objects.
    pub parked_bytes: u64,
    /// The backing store, if there is one.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub store: Option<StoreReport>,
    /// The reads of keys that have an origin, if there have been any.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub origins: Option<OriginReport>,
    /// The configured buckets and mirrors.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub collections: Vec<CollectionReport>,
    /// The bytes that clients have read of buckets, mirrors and origins since the leader took over.
    pub read_bytes: SourceBytes,
    /// The backlogs of write-back buckets. They are unknown while the cache is closed.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub write_back: Vec<BacklogReport>,
    /// The space for what is never evicted, if there are pins or quotas with `evict=never`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub kept: Option<KeptReport>,
    /// See [`KeptReport::room_bytes`]. It is reported even if nothing is kept.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub pinnable_bytes: Option<u64>,
    /// The size of all that is never evicted, including unflushed writes. Reported since 0.4.0.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub kept_size: Option<KeptSize>,
    /// Number of objects that are missing chunks.
    pub degraded_objects: u64,
    /// Number of nodes that can fail simultaneously without data loss.
    pub losses_survivable: u32,
    /// The tolerance of host failures, if nodes are awake and their hosts are known.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub hosts: Option<HostReport>,
    /// The progress of the content that the proxy is configured to load.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub preload: Vec<PreloadReport>,
    /// The error of each client's pin that is incomplete, by the pin's name.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub pin_failures: BTreeMap<String, String>,
    /// The error of each origin whose last read has failed, by the pattern of its keys.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub origin_failures: BTreeMap<String, String>,
    /// Reads that found a value, since the proxy started.
    pub hits: u64,
    /// Reads that found no value, since the proxy started.
    pub misses: u64,
    /// The [`Secret::fingerprint`] of the pool's secret. The operator uses it to check which secret
    /// is in use.
    pub key: String,
    /// The encryption of the links between the processes.
    pub links: LinkReport,
    /// Seconds since a client last used the cache. [Probes](is_probe) do not count.
    pub idle_seconds: u64,
    /// Total capacity of the awake nodes of the class `memory`.
    pub capacity_bytes: u64,
    /// Bytes of data and parity stored on those nodes.
    pub used_bytes: u64,
    /// Total capacity of all usable nodes of that class, including those that are asleep, and since
    /// 0.6.0 those that the operator may still create. Proxies of 0.1.0 do not report it.
    pub total_capacity_bytes: u64,
    /// The nodes of the pool, including those that are leaving it.
    pub nodes: Vec<NodeStatus>,
    /// Names of the nodes whose disk has had an error in the last 10 minutes.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub failing_disks: Vec<String>,
    /// Seconds since each node was last woken, or else since this leader learned of it.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub seconds_since_wake: BTreeMap<String, u64>,
    /// Names of nodes that have left the pool and hold no data.
    pub released: Vec<String>,
    /// Total size of the missing chunks.
    pub repair_backlog_bytes: u64,
    /// Chunks rebuilt since the proxy started.
    pub repaired_chunks: u64,
    /// Objects lost since the proxy started, including those found lost during takeover.
    pub lost_objects: u64,
    /// Identifies the leader's term: the counters restart when it changes. 0 if not reported.
    pub epoch: u64,
    /// True if the leader reached too few nodes to recover the contents, and started empty.
    pub restarted_empty: bool,
    /// Number of degraded objects that miss no chunk and are only waiting to leave a draining node.
    pub evacuating_objects: u64,
    /// Whether further nodes may leave. Reported since 0.6.0, by a leader that watches Kubernetes.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub drain: Option<DrainReport>,
    /// Objects evicted since the proxy started.
    pub evicted_objects: u64,
    /// Seconds since the last eviction for lack of space, if there has been one.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub last_eviction_seconds: Option<u64>,
    /// Number of memory nodes that the proxy needs now or soon. The operator creates that many, up to
    /// `nodes.max`. Proxies of 0.1.0 do not report it.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub wanted_nodes: Option<usize>,
    /// Throughput over the last few minutes, oldest sample first.
    pub throughput: Vec<ThroughputSample>,
    /// The flushes, pins, preloads and repairs that were unfinished at the last sample.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub transfers: Vec<TransferReport>,
    /// Number of proxies and fronts that take bulk transfers from the leader.
    pub workers: usize,
    /// Recent slow commands, newest first.
    pub slow_commands: Vec<SlowCommandReport>,
}

/// The encryption of the leader's links. It can be required once none of them is plain.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct LinkReport {
    /// The leader's `--encrypt-links`.
    pub mode: LinkEncryption,
    /// Number of members whose link is not encrypted.
    pub plain_nodes: u32,
    /// Number of open connections from proxies and fronts that are not encrypted.
    pub plain_peers: u32,
}

/// The distribution of a cache's content over hosts.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct HostReport {
    /// Number of hosts that have an awake node.
    pub count: u32,
    /// Number of hosts that can fail simultaneously without data loss.
    pub losses_survivable: u32,
    /// The erasure code that a large value gets now, such as `4+2`, in the fastest class that has content.
    pub code: String,
}

/// The progress of one prefix, model or image that is loaded before clients ask for it.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct PreloadReport {
    /// The prefix, model or image, exactly as it is configured.
    pub source: String,
    /// True if the content is pinned.
    pub pinned: bool,
    /// True if all of it has been loaded.
    pub complete: bool,
    /// Size of the content, or 0 until it has been listed.
    pub total_bytes: u64,
    /// Size of the part that has been loaded.
    pub loaded_bytes: u64,
    /// The error of the last attempt, if it failed.
    pub failure: Option<String>,
}

/// The progress of one bulk transfer.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct TransferReport {
    /// `repair`, or `flush`, `pin` or `preload` followed by its bucket or source.
    pub name: String,
    /// Bytes that are done.
    pub done_bytes: u64,
    /// Bytes that are left.
    pub left_bytes: u64,
    /// The recent rate.
    pub bytes_per_second: u64,
}

impl TransferReport {
    /// Returns the time left at the recent rate, or `None` without progress.
    pub fn time_left(&self) -> Option<Duration> {
        (self.bytes_per_second > 0)
            .then(|| Duration::from_secs(self.left_bytes.div_ceil(self.bytes_per_second)))
    }
}

/// The state of a backing store.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct StoreReport {
    /// Number of objects that would survive the loss of the pool.
    pub objects: u64,
    /// Total size of those objects.
    pub bytes: u64,
    /// Seconds since the oldest pending backup became due.
    pub lag_seconds: u64,
    /// The current error, if requests are failing.
    pub failure: Option<String>,
}

/// The reads of keys that have an origin, through any process, since the leader took over.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct OriginReport {
    /// Reads whose bytes were all cached.
    pub hits: u64,
    /// Reads that needed bytes from an origin.
    pub misses: u64,
    /// Bytes that clients have read from the cache.
    pub hit_bytes: u64,
    /// Bytes that they have read from an origin.
    pub miss_bytes: u64,
    /// Bytes received from origins.
    pub fetched_bytes: u64,
    /// Fetches that failed after all their retries.
    pub errors: u64,
    /// Expired objects that their origin confirmed to be unchanged.
    pub revalidations: u64,
    /// Lookups that returned an expired object because its origin was unavailable.
    pub stale_reads: u64,
}

impl OriginReport {
    /// Returns the totals with the reads of the mirrors among `collections`, which the leader counts apart.
    #[must_use]
    pub fn with_mirrors(mut self, collections: &[CollectionReport]) -> Self {
        for mirror in collections.iter().filter(|it| it.is_mirror()) {
            self.hits += mirror.hits;
            self.misses += mirror.misses;
            self.hit_bytes += mirror.hit_bytes;
            self.miss_bytes += mirror.miss_bytes;
            self.fetched_bytes += mirror.fetched_bytes;
        }
        self
    }

    /// Returns the bytes that clients have read.
    pub fn read_bytes(&self) -> u64 {
        self.hit_bytes + self.miss_bytes
    }
}

/// The usage of one bucket or mirror. Counters start at zero when a leader takes over.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct CollectionReport {
    /// `bucket` or `mirror`.
    pub kind: String,
    /// The bucket's name, or the upstream's host.
    pub name: String,
    /// Size of what it has on the nodes, without parity.
    pub stored_bytes: u64,
    /// True if a new leader has not computed `stored_bytes` yet.
    pub is_size_unknown: bool,
    /// Reads whose bytes were all cached.
    pub hits: u64,
    /// Other reads.
    pub misses: u64,
    /// Bytes that clients have read from the cache.
    pub hit_bytes: u64,
    /// Bytes that they have read from its origin.
    pub miss_bytes: u64,
    /// Bytes received from its origin.
    pub fetched_bytes: u64,
}

impl CollectionReport {
    /// Returns whether it describes a mirror, whose reads [`OriginReport`] does not count.
    pub fn is_mirror(&self) -> bool {
        self.kind == "mirror"
    }
}

/// The space for pins and for values with `evict=never`, in bytes without parity.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct KeptReport {
    /// What fits after the loss of as many nodes as there is parity.
    pub room_bytes: u64,
    /// The sum of the quotas with `evict=never`.
    pub reserved_bytes: u64,
    /// What they and the pins use. Small values count with their additional parity.
    pub used_bytes: u64,
    /// Size of the pinned pages.
    pub pinned_bytes: u64,
    /// Size of the values with `evict=never` on the nodes. Reported since 0.5.0.
    pub never_evicted_bytes: u64,
}

/// The size of objects that are never evicted.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct KeptSize {
    /// Their bytes without parity.
    pub bytes: u64,
    /// The bytes that their chunks take on the nodes.
    pub chunk_bytes: u64,
    /// The size of the largest of those chunks, which needs room on a single node.
    pub largest_chunk_bytes: u64,
}

impl KeptReport {
    /// Returns whether the quotas and the pins do not fit together.
    pub fn is_overcommitted(&self) -> bool {
        let promised = self.reserved_bytes.saturating_add(self.pinned_bytes);
        promised.max(self.used_bytes) > self.room_bytes
    }
}

/// Per-second throughput, averaged over [`ThroughputSample::SPAN`].
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct ThroughputSample {
    /// Client reads, including misses.
    pub reads: u64,
    /// Values written.
    pub writes: u64,
    /// Objects evicted.
    pub evictions: u64,
    /// Bytes received by nodes, including parity.
    pub bytes_in: u64,
    /// Bytes sent by nodes.
    pub bytes_out: u64,
    /// Bytes received from origins.
    pub bytes_fetched: u64,
    /// Bytes flushed to origins.
    pub bytes_flushed: u64,
}

impl ThroughputSample {
    /// The interval between samples.
    pub const SPAN: Duration = Duration::from_secs(5);
}

/// A slow log entry. Arguments are omitted because the admin port is unauthenticated.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct SlowCommandReport {
    /// The entry's ID in `SLOWLOG GET`.
    pub id: u64,
    /// The command name.
    pub command: String,
    /// Execution time in microseconds.
    pub micros: u64,
    /// Seconds since the command ran.
    pub age_seconds: u64,
}

impl CacheReport {
    /// Returns the totals of all origins and mirrors, or `None` if the cache has neither.
    pub fn upstream_totals(&self) -> Option<OriginReport> {
        let has_mirror = self.collections.iter().any(CollectionReport::is_mirror);
        let origins = self.origins.or(has_mirror.then(OriginReport::default))?;
        Some(origins.with_mirrors(&self.collections))
    }

    /// Returns the part and the whole of the hit ratio. They are bytes if there are origins or mirrors, and otherwise
    /// reads, because a missing key has no size.
    pub fn hit_ratio(&self) -> (u64, u64) {
        match self.upstream_totals() {
            Some(totals) => (totals.hit_bytes, totals.read_bytes()),
            None => (self.hits, self.hits + self.misses),
        }
    }

    /// Returns whether the proxy uses `secret`.
    pub fn uses(&self, secret: &str) -> bool {
        Secret::new(secret.as_bytes()).is_ok_and(|secret| secret.fingerprint() == self.key)
    }

    /// Returns whether a write-back bucket has writes that its origin lacks.
    pub fn has_backlog(&self) -> bool {
        self.write_back.iter().any(|it| it.objects > 0)
    }

    /// Returns whether the cache may hibernate: it is idle for `span` and has no data on nodes.
    pub fn is_idle_for(&self, span: Duration) -> bool {
        // Pages count as parked objects, but not as objects.
        let is_empty = self.objects <= self.parked_objects
            && !self.has_backlog()
            && self.nodes.iter().all(|node| node.member.is_none());
        self.closed.is_none() && is_empty && Duration::from_secs(self.idle_seconds) >= span
    }
}

/// Commands that clients send on connecting or as health checks. A cache that receives only these
/// is idle.
const PROBES: [&str; 17] = [
    "acl",
    "auth",
    "client",
    "command",
    "config",
    "echo",
    "hello",
    "ic.front",
    "ic.link",
    "ic.nodes",
    "ic.peer",
    "ic.transfer",
    "info",
    "ping",
    "quit",
    "reset",
    "select",
];

/// Returns whether the lowercase `command` is a probe, which does not need the cache to be awake.
pub fn is_probe(command: &str) -> bool {
    PROBES.contains(&command)
}

/// The paths of health checks on the S3 and mirror ports.
const PROBE_PATHS: [&str; 2] = ["/healthz", "/readyz"];

/// The prefixes of the `User-Agent` of health checkers.
const PROBE_AGENTS: [&str; 7] = [
    "kube-probe/",
    "ELB-HealthChecker/",
    "GoogleHC/",
    "Envoy/HC",
    "Blackbox Exporter/",
    "Blackbox-Exporter/",
    "Consul Health Check",
];

/// Returns whether an HTTP request without credentials is a health check, which does not need the
/// cache to be awake. `target` is the path with its query.
pub fn is_http_probe(method: &str, target: &str, user_agent: &str) -> bool {
    // A health checker that asks for an object wants to know that it can be read.
    let is_root = matches!(target, "/" | "*" | "/v2/");
    match method {
        "OPTIONS" => is_root,
        "GET" | "HEAD" if is_root => PROBE_AGENTS.iter().any(|it| user_agent.starts_with(it)),
        "GET" | "HEAD" => PROBE_PATHS.contains(&target),
        _ => false,
    }
}

/// The reason that a proxy is not serving clients.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum ClosedReason {
    /// The proxy is recovering its catalog from the nodes.
    Loading,
    /// Too few members respond, so another proxy may have taken over.
    OutOfTouch,
    /// No node is available.
    NoNode,
    /// The proxy is not the leader. Another proxy is, or a failover is in progress.
    Following,
}

impl fmt::Display for ClosedReason {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Loading => "recovering the catalog from the nodes",
            Self::OutOfTouch => "too few members are responding",
            Self::NoNode => "no node is available",
            Self::Following => "another proxy is the leader",
        })
    }
}
