//! What a proxy tells its operator of a cache, as JSON on its admin port: `GET /report`.
//!
//! The proxy computes, the operator copies: it is the proxy that knows what its nodes hold.

use std::{fmt, time::Duration};

use serde::{Deserialize, Serialize};

use crate::{Secret, control::NodeStatus};

/// Annotation on the Knative Services of memory nodes: the number of nodes that the operator may create.
/// While fewer exist, a write waits for new nodes before it evicts.
pub const MAX_NODES_ANNOTATION: &str = "infinicache.io/max-nodes";

/// How a cache is, as its proxy sees it.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct CacheReport {
    /// Why clients are not answered, if they are not.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub closed: Option<ClosedReason>,
    /// How many values there are.
    pub objects: u64,
    /// How many of them are on no node.
    pub parked_objects: u64,
    /// Bytes of the parked values.
    pub parked_bytes: u64,
    /// The backing store, if there is one.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub store: Option<StoreReport>,
    /// How many of them lack chunks.
    pub degraded_objects: u64,
    /// How many nodes may be lost at once without any value being lost.
    pub losses_survivable: u32,
    /// Reads that found a value, since the proxy started.
    pub hits: u64,
    /// Reads that found none.
    pub misses: u64,
    /// By which an operator that knows the secret of proxies and nodes sees whether it is in use:
    /// [`Secret::fingerprint`].
    pub key: String,
    /// For how long no client has used the cache, in seconds: [probes](is_probe) do not count.
    pub idle_seconds: u64,
    /// Bytes that the nodes of the class `memory` which are awake may hold.
    pub capacity_bytes: u64,
    /// Bytes that values and their parity take there.
    pub used_bytes: u64,
    /// The nodes of the pool, and those that are leaving it.
    pub nodes: Vec<NodeStatus>,
    /// Names that are not in the pool any more, behind which nothing is held.
    pub released: Vec<String>,
    /// Bytes of the chunks that values lack.
    pub repair_backlog_bytes: u64,
    /// Chunks that were rebuilt, since the proxy started.
    pub repaired_chunks: u64,
    /// Values lost since then, including those that the proxy found lost when it took over.
    pub lost_objects: u64,
    /// Identifies the leader's term: the counters restart when it changes. 0 if not reported.
    pub epoch: u64,
    /// Whether the leader reached too few nodes to recover the content, and started empty.
    pub restarted_empty: bool,
    /// Number of the degraded objects that lack no chunk, and only wait to leave a draining node.
    pub evacuating_objects: u64,
    /// Seconds since a value was last evicted because the pool had no room, if that has happened.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub last_eviction_seconds: Option<u64>,
    /// Number of memory nodes that the proxy needs now or soon. The operator creates that many, up to
    /// `nodes.max`. Proxies of 0.1.0 do not report it.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub wanted_nodes: Option<usize>,
    /// What was moved in the last minutes, the latest last.
    pub throughput: Vec<ThroughputSample>,
    /// The last commands that took long, the latest first.
    pub slow_commands: Vec<SlowCommandReport>,
}

/// How a backing store is.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct StoreReport {
    /// Values that outlive the pool.
    pub objects: u64,
    /// Their bytes.
    pub bytes: u64,
    /// For how long the oldest backup that is not done has been due, in seconds.
    pub lag_seconds: u64,
    /// Why requests fail, if they do.
    pub failure: Option<String>,
}

/// What a cache has moved in a second, on average over [`ThroughputSample::SPAN`].
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ThroughputSample {
    /// Reads of clients, hits and misses.
    pub reads: u64,
    /// Bytes that nodes have received, parity included.
    pub bytes_in: u64,
    /// Bytes that nodes have given back.
    pub bytes_out: u64,
}

impl ThroughputSample {
    /// From one to the next.
    pub const SPAN: Duration = Duration::from_secs(5);
}

/// A command of the slow log, without its arguments: the admin port asks for no password.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct SlowCommandReport {
    /// Its id in `SLOWLOG GET`.
    pub id: u64,
    /// Its name.
    pub command: String,
    /// How long it took, in microseconds.
    pub micros: u64,
    /// How long ago that was, in seconds.
    pub age_seconds: u64,
}

impl CacheReport {
    /// Whether the proxy uses this secret.
    pub fn uses(&self, secret: &str) -> bool {
        Secret::new(secret.as_bytes()).is_ok_and(|secret| secret.fingerprint() == self.key)
    }

    /// Whether the cache may sleep: it got no command for so long, and has nothing on nodes.
    pub fn is_idle_for(&self, span: Duration) -> bool {
        let is_empty = self.objects == self.parked_objects
            && self.nodes.iter().all(|node| node.member.is_none());
        self.closed.is_none() && is_empty && Duration::from_secs(self.idle_seconds) >= span
    }
}

/// Commands that clients send when they connect, or to see whether a cache is there. A cache that gets no
/// others is idle.
const PROBES: [&str; 16] = [
    "acl", "auth", "client", "command", "config", "echo", "hello", "ic.front", "ic.link",
    "ic.nodes", "ic.peer", "info", "ping", "quit", "reset", "select",
];

/// Whether a command, in small letters, is one that no cache has to be awake for.
pub fn is_probe(command: &str) -> bool {
    PROBES.contains(&command)
}

/// Why a proxy does not answer clients.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum ClosedReason {
    /// It asks its nodes what they hold.
    Loading,
    /// Too few of its nodes answer: another proxy may lead them by now.
    OutOfTouch,
    /// It knows no node that can be used.
    NoNode,
    /// It does not lead: another does, or none for a moment.
    Following,
}

impl fmt::Display for ClosedReason {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Loading => "asking nodes what they hold",
            Self::OutOfTouch => "too few members answer",
            Self::NoNode => "no node can be used",
            Self::Following => "another proxy leads",
        })
    }
}
