//! The `IC.*` commands, which a smart client uses to place and locate chunks, and their replies.
//!
//! They are Redis commands sent to the proxy's Redis port: the client encodes a [`ControlCommand`]
//! and the proxy parses it. Replies are the types in this module, as JSON in a bulk string.
//!
//! ```text
//! IC.NODES                                        -> PoolStatus
//! IC.OPEN key size|? [member,...|-] [DIRECT] [BLIND] [PART object]
//!                                                 -> Opened        may propose a placement
//! IC.RESERVE write bytes                          -> integer       extends the reservation, and
//!                                                                  returns its new size in bytes
//! IC.REPLACE write index [DIRECT]                 -> Placed        when a chunk's member failed
//! IC.COMMIT write size [TICKET secret key] [NEXT] [REPLACES version] [ATTRIBUTES bytes] [option ...]
//!                                                 -> CommitReply   the options of SET, except GET
//! IC.TICKET key size                              -> nil           deprecated
//! IC.COMPOSE key sources [option ...]             -> ComposeReply  see the module `compose`
//! IC.ABORT write                                  -> OK
//! IC.LOCATE key [DIRECT] [PEEK] [RANGE start end [DB number] [REPORT]] [LEASE holder]
//!                                                 -> Located, or nil
//! IC.PAGE key request, IC.FETCH key request       -> PageReply     see the module `pages`
//! IC.LEASE renewal                                -> Renewed       see the module `key_lease`
//! IC.TRANSFER request, IC.WARM key ranges                          see the module `transfers`
//! IC.LIST prefix                                  -> [[rest of key, size], ...], or null
//! IC.REVALIDATE key                               -> OK            checks a cached key at its origin
//! IC.KEYS prefix limit [AFTER key] [DELIMITER bytes] [ALL] [CACHED]
//!                                                 -> ListPage      see the module `listing`
//! IC.SELECT UPLOADS|MIRRORS                       -> OK            enters a hidden database for good
//! IC.DELETE key version                           -> integer       1 if the key had that version
//! IC.BACKLOG key request                          -> BacklogReply  see the module `write_back`
//! IC.CACHED name request, IC.EVICT name request                    see the module `contents`
//! IC.RELEASE lease                                -> OK            ends the read that LOCATE began
//! IC.RELEASE write                                -> OK            deprecated form
//! IC.LINK                                         -> OK, then frames both ways
//! ```
//!
//! A write belongs to the connection that opened it, and a lease to the connection that located its
//! value. Both end when that connection closes. The other commands may use any connection. A client
//! must therefore keep a connection open, even if idle, until its writes are committed or aborted
//! and its leases are released.
//!
//! With `DIRECT`, the reply also includes routes and tokens for the members. With `PEEK`, the value
//! will not be read: the lookup restores nothing, does not count as an access and takes no lease.
//! With `RANGE`, a value that is not on the nodes as one object is described by its record. Without
//! `RANGE`, such a value is first restored.
//!
//! With `REPLACES`, a commit succeeds only if the key has that version. Its `ATTRIBUTES` are stored
//! with the value, and `IC.LOCATE` returns them.
//!
//! `TICKET` and `NEXT` use and request a [ticket](crate::ticket).
//!
//! Consecutive `IC.LOCATE`, `IC.OPEN` or `IC.COMMIT` of a pipeline run concurrently.
//!
//! With `PEEK` and `LEASE`, the leader grants a lease only on a small value that it can serve immediately.
//!
//! Times are sent as remaining durations, so the client's clock does not matter: the `PX` of a
//! commit counts from when the proxy decides the commit.
//!
//! A write is `BLIND` if its commit will be unconditional and will not keep the TTL. The key's
//! current value may then be removed before the new one is committed.
//!
//! With `PART`, the key is a part of a multipart upload of `object`. The leader stores its bytes as
//! an extent, so that `IC.COMPOSE` can complete the upload without copying them.
//!
//! Failures are Redis errors with these prefixes: `OOM` (out of space), `LOST` (too few chunks
//! remain), `TRYAGAIN` (the pool is temporarily unavailable), `NOWRITE` (the write is unknown or
//! was aborted) and `ERR` (anything else).

mod capabilities;
mod command;
mod verb;

pub use capabilities::{Capabilities, Capability};
pub use command::{CommandError, ControlCommand, TicketOptions};
pub use verb::Verb;

use std::{collections::BTreeMap, ops::Range};

use serde::{Deserialize, Serialize};

use crate::{
    attributes::Attributes,
    class::NodeClass,
    id::{InstanceId, MemberId, Version, WriteId},
    key_lease::Grant,
    pages::Record,
};

/// The reply to `IC.OPEN`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Opened {
    /// The ID of the new write.
    pub write: WriteId,
    /// Number of data chunks to split the value into.
    pub data: u8,
    /// Number of parity chunks to add.
    pub parity: u8,
    /// The member for each chunk, by chunk index.
    pub members: Vec<MemberId>,
    /// Bytes of the value that may be sent before reserving more.
    pub reserved: u64,
    /// Direct routes to the members, if requested.
    #[serde(rename = "ways", default, skip_serializing_if = "Vec::is_empty")]
    pub routes: Vec<Route>,
    /// The [reference](crate::write_reference) that a front sends in place of the value. If `None`,
    /// the front sends the write ID.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub reference: Option<String>,
}

/// The reply to `IC.REPLACE`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Placed {
    /// The replacement member.
    pub member: MemberId,
    /// A direct route to the member, if requested.
    #[serde(rename = "way", default, skip_serializing_if = "Option::is_none")]
    pub route: Option<Route>,
}

/// A member's direct address, with the fields of the [`Token`](crate::token::Token) that authorizes
/// access to it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Route {
    /// The member.
    pub member: MemberId,
    /// The `host:port` of the member's direct listener.
    pub address: String,
    /// Token expiry in Unix milliseconds, by the clocks of the proxy and the node.
    pub until_ms: u64,
    /// The token's remaining lifetime in milliseconds.
    pub ttl_ms: u64,
    /// The token's proof.
    pub proof: String,
    /// The fingerprint of the member's key, if the link to it must be encrypted.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub fingerprint: Option<String>,
}

/// The reply to `IC.COMMIT`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(tag = "outcome", rename_all = "snake_case")]
pub enum CommitReply {
    /// The value was stored.
    Stored {
        /// The new version.
        version: Version,
    },
    /// A condition (NX, XX, REPLACES) failed, and the write was discarded.
    ConditionFailed,
    /// Some members did not complete their chunks. Rebuild those elsewhere and commit again.
    Incomplete {
        /// Indexes of the incomplete chunks.
        chunks: Vec<u8>,
    },
}

/// The reply to `IC.LOCATE`: the location of a value.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Located {
    /// The write that created the value.
    pub write: WriteId,
    /// The value's version.
    pub version: Version,
    /// The value's size in bytes.
    pub size: u64,
    /// Number of data chunks.
    pub data: u8,
    /// Number of parity chunks.
    pub parity: u8,
    /// Milliseconds until the value expires.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub ttl_ms: Option<u64>,
    /// The lease that keeps the value readable. A single-stripe value may have none: the reader
    /// retries if it is overwritten during the read.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub lease: Option<u64>,
    /// The [key lease](crate::key_lease), if one was requested and granted.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub grant: Option<Grant>,
    /// True if the value is not on any node, but in the backing store or at its origin.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub parked: bool,
    /// True if the value is the cached copy of an origin's object, or a page of it. Release 0.2 does not report it.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub has_origin: bool,
    /// True if no wanted byte of an origin's object was missing, so that relayed ones come from the backing store.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_cached: bool,
    /// Set if the value is not one object on the nodes, and must be read [by pages](crate::pages).
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub record: Option<Box<Record>>,
    /// The first extents of the requested range, if the value has a record and may have extents.
    /// There are at most 8. `IC.PAGE` with a [batch](crate::pages::FindPage::batch) returns the next ones.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub extents: Option<Box<ExtentBatch>>,
    /// The value's attributes, unless it has none.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub attributes: Option<Attributes>,
    /// The [level](NodeClass::level) of its members' class.
    #[serde(default)]
    pub level: u8,
    /// The member that holds each chunk, by chunk index. `None` for a lost chunk.
    pub members: Vec<Option<MemberId>>,
    /// Direct routes to the members, if requested.
    #[serde(rename = "ways", default, skip_serializing_if = "Vec::is_empty")]
    pub routes: Vec<Route>,
}

impl Located {
    /// Returns the version of what the cache has from an origin, whose counter is the time at which it came.
    pub fn fetched(&self) -> Option<Version> {
        self.has_origin.then_some(self.version)
    }
}

/// The locations of consecutive extents of a value.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ExtentBatch {
    /// The extents in order. They end before the first one that is not on the nodes.
    pub stored: Vec<StoredExtent>,
    /// The offset up to which the following pages are cached too, so that none needs fetching ahead.
    pub cached_until: u64,
}

/// A range of a value, and the object on the nodes that has its bytes.
///
/// That object never changes, so it has no lease. A reader asks again if a node lacks a chunk.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct StoredExtent {
    /// The offsets in the value.
    pub range: Range<u64>,
    /// The offset of the first byte in the object.
    pub skip: u64,
    /// The object's location.
    pub located: Located,
}

/// The reply to `IC.PAGE` and `IC.FETCH`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum PageReply {
    /// The page is on the nodes.
    Stored(Located),
    /// The first extents of [`FindPage::batch`](crate::pages::FindPage::batch) are on the nodes.
    Extents(ExtentBatch),
    /// The caller should fetch the page. It stores the page if it got a lease.
    Missing(Option<u64>),
    /// The page is not available yet.
    Busy,
    /// The caller should use `IC.READ` up to this offset.
    Relayed(u64),
    /// The write of a page is open.
    Opened(Opened),
    /// The request was carried out.
    Done,
    /// The state of an object whose readers supply its pages.
    Declared(crate::pages::Declared),
}

/// The reply to `IC.NODES`: the state of the pool as seen by the proxy.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct PoolStatus {
    /// The leader's epoch.
    pub epoch: u64,
    /// Number of data chunks of a large object.
    pub data: u8,
    /// Number of parity chunks of an object.
    pub parity: u8,
    /// Maximum value size in bytes.
    pub max_object_bytes: u64,
    /// The nodes, sorted by name.
    pub nodes: Vec<NodeStatus>,
    /// The proxies that serve the pool, if there are several.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub proxies: Vec<ProxyStatus>,
}

/// The field that the reply to `IC.NODES` has besides those of [`PoolStatus`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct AnonymousAccess {
    /// True if the `default` user needs no password and may do everything. Older leaders omit it.
    #[serde(default)]
    pub allows_anonymous: bool,
}

/// The state of one replica, as seen by the leader.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ProxyStatus {
    /// The replica's address.
    pub address: String,
    /// The replica's role.
    pub role: ProxyRole,
    /// True if the replica is shutting down.
    pub is_draining: bool,
    /// The impact of failovers on the replica's clients.
    #[serde(default)]
    pub counts: FailoverCounts,
    /// The random ID of the replica's process. Older leaders do not send this or the ports.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub id: Option<String>,
    /// The port on which it serves clients, on the IP address of `address`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub redis_port: Option<u16>,
    /// The port on which it serves clients over TLS.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub tls_port: Option<u16>,
}

/// A replica's failover statistics since it started.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct FailoverCounts {
    /// Number of leader changes observed.
    pub failovers: u64,
    /// Duration of the most recent period without a leader, in milliseconds.
    pub last_failover_ms: u64,
    /// Sessions currently waiting for a leader.
    pub waiting: u64,
    /// Commands that were retried.
    pub repeated: u64,
    /// Commands whose outcome is unknown.
    pub in_doubt: u64,
}

/// The role of a proxy in its pool.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum ProxyRole {
    /// Forwards its clients' commands to the leader.
    Follower,
    /// Is trying to become the leader.
    Candidate,
    /// Owns the metadata.
    Leader,
}

impl ProxyRole {
    /// All roles.
    pub const ALL: [Self; 3] = [Self::Follower, Self::Candidate, Self::Leader];

    /// Returns the name used in metrics and tables.
    pub const fn as_str(self) -> &'static str {
        match self {
            Self::Follower => "follower",
            Self::Candidate => "candidate",
            Self::Leader => "leader",
        }
    }
}

/// The state of one node, as seen by the proxy.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct NodeStatus {
    /// The node's name.
    pub name: String,
    /// The node's class.
    #[serde(default)]
    pub class: NodeClass,
    /// The node's lifecycle state.
    pub state: NodeState,
    /// The node's current member, if any.
    #[serde(default)]
    pub member: Option<MemberId>,
    /// The node's current instance, if any.
    #[serde(default)]
    pub instance: Option<InstanceId>,
    /// Failure domain: the host.
    #[serde(default)]
    pub host: String,
    /// Failure domain: the zone.
    #[serde(default)]
    pub zone: String,
    /// Capacity in bytes: as last reported, or else as configured. 0 if neither is known.
    pub capacity: u64,
    /// Bytes placed on the node.
    pub used: u64,
    /// Number of chunks placed on the node.
    pub chunks: u64,
    /// The limit on that number, for a disk node that is awake. Reported since 0.6.0.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub max_chunks: Option<u64>,
    /// Milliseconds since the last message from the node.
    #[serde(default)]
    pub heard_ms: Option<u64>,
    /// True if the node's replies or heartbeats are late.
    #[serde(default)]
    pub slow: bool,
    /// True if the node's session has ended, so it must be woken before its next use.
    #[serde(default)]
    pub resting: bool,
    /// The reason that the last wake failed. Cleared by a successful wake.
    #[serde(default)]
    pub wake_failure: Option<WakeFailure>,
}

impl NodeStatus {
    /// Returns whether nothing is placed on the node.
    pub fn is_empty(&self) -> bool {
        self.used == 0 && self.chunks == 0
    }

    /// Returns how much of its capacity is used up, in bytes. That is more than `used` if the node is closer to its limit
    /// on chunks.
    pub fn filled(&self) -> u64 {
        let max_chunks = self.max_chunks.unwrap_or(0);
        let scaled = u128::from(self.capacity) * u128::from(self.chunks.min(max_chunks));
        let by_chunks = scaled.checked_div(max_chunks.into()).unwrap_or(0);
        self.used.max(by_chunks as u64)
    }
}

/// Totals for the nodes of one class.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct ClassUsage {
    /// The class.
    pub class: NodeClass,
    /// Number of nodes.
    pub nodes: usize,
    /// Bytes placed on the nodes.
    pub used: u64,
    /// The sum of [`NodeStatus::filled`].
    pub filled: u64,
    /// Total capacity in bytes of the nodes, including those that are asleep.
    pub capacity: u64,
}

impl ClassUsage {
    /// Returns the totals for each class in `nodes`, nearest class first.
    pub fn of(nodes: &[NodeStatus]) -> Vec<Self> {
        let mut classes = BTreeMap::<NodeClass, Self>::new();
        for node in nodes {
            let usage = classes.entry(node.class).or_default();
            usage.class = node.class;
            usage.nodes += 1;
            usage.used += node.used;
            usage.filled += node.filled();
            usage.capacity += node.capacity;
        }
        classes.into_values().collect()
    }
}

/// The reason that a wake failed.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum WakeFailure {
    /// The connection to the node's URL failed or was lost.
    Unreachable,
    /// The request timed out.
    TimedOut,
    /// The node, or an HTTP proxy in front of it, rejected the request.
    Refused,
    /// The node follows a leader with a newer epoch.
    #[serde(rename = "superseded")]
    Fenced,
    /// The node follows another active leader.
    #[serde(rename = "led")]
    OtherLeader,
    /// The node and the proxy have no protocol version in common.
    Incompatible,
    /// The response was not a valid node response.
    #[serde(rename = "garbage")]
    Malformed,
    /// A node with a different name responded.
    OtherNode,
    /// An instance other than the node's current member responded.
    OtherInstance,
    /// The response had no valid proof of the pool's secret.
    Forged,
    /// The wake was accepted, but no instance connected back.
    NeverDialled,
    /// A reason that this version does not know.
    #[serde(other)]
    Other,
}

impl WakeFailure {
    /// All known reasons.
    pub const ALL: [Self; 11] = [
        Self::Unreachable,
        Self::TimedOut,
        Self::Refused,
        Self::Fenced,
        Self::OtherLeader,
        Self::Incompatible,
        Self::Malformed,
        Self::OtherNode,
        Self::OtherInstance,
        Self::Forged,
        Self::NeverDialled,
    ];

    /// Returns the reason in snake case.
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Unreachable => "unreachable",
            Self::TimedOut => "timed_out",
            Self::Refused => "refused",
            Self::Fenced => "fenced",
            Self::OtherLeader => "other_leader",
            Self::Incompatible => "incompatible",
            Self::Malformed => "malformed",
            Self::OtherNode => "other_node",
            Self::OtherInstance => "other_instance",
            Self::Forged => "forged",
            Self::NeverDialled => "never_dialled",
            Self::Other => "other",
        }
    }
}

/// The lifecycle state of a node.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum NodeState {
    /// The node has no known instance.
    Asleep,
    /// The node was woken and has not connected back yet.
    Waking,
    /// The node is connected and accepts chunks.
    Active,
    /// The node is shutting down and accepts no new chunks.
    Draining,
    /// The node's instance was lost, and its chunks no longer count.
    Lost,
}

impl NodeState {
    /// Returns the state's name in lowercase.
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Asleep => "asleep",
            Self::Waking => "waking",
            Self::Active => "active",
            Self::Draining => "draining",
            Self::Lost => "lost",
        }
    }
}
