//! The status of a `Cache`.

use k8s_openapi::apimachinery::pkg::apis::meta::v1::Condition;
use schemars::{JsonSchema, Schema, SchemaGenerator, json_schema};
use serde::{Deserialize, Serialize};

use super::{access::SecretName, preload::PreloadStatus, sizes::Sizes, storage::Storage};

/// Returns the schema of a standard list of conditions, keyed by type.
fn conditions(_: &mut SchemaGenerator) -> Schema {
    json_schema!({
        "type": "array",
        "x-kubernetes-list-type": "map",
        "x-kubernetes-list-map-keys": ["type"],
        "items": {
            "type": "object",
            "required": ["type", "status", "lastTransitionTime", "reason", "message"],
            "properties": {
                "type": { "type": "string", "maxLength": 316 },
                "status": { "type": "string", "enum": ["True", "False", "Unknown"] },
                "observedGeneration": { "type": "integer", "format": "int64", "minimum": 0 },
                "lastTransitionTime": { "type": "string", "format": "date-time" },
                "reason": { "type": "string", "minLength": 1, "maxLength": 1024 },
                "message": { "type": "string", "maxLength": 32768 },
            },
        },
    })
}

/// The observed state of a cache.
#[derive(JsonSchema, Serialize, Deserialize, Clone, Debug, Default, PartialEq)]
#[serde(rename_all = "camelCase", default)]
pub struct CacheStatus {
    /// Generation of the spec that this status reflects
    #[serde(skip_serializing_if = "Option::is_none")]
    pub observed_generation: Option<i64>,

    /// Time the operator last confirmed this status. The status is stale after 90 seconds
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schemars(extend("format" = "date-time"))]
    pub observed_at: Option<String>,

    /// Conditions: Ready, Reconciling, Stalled, Degraded, DataLost, Full, StoreReachable,
    /// SurvivesHostFailure, LocalReads, Preloaded, WriteBack, LinksEncrypted, DrainsHeld and UpdateAvailable
    #[serde(skip_serializing_if = "Vec::is_empty")]
    #[schemars(schema_with = "conditions")]
    pub conditions: Vec<Condition>,

    /// Host and port that clients connect to
    #[serde(skip_serializing_if = "Option::is_none")]
    pub endpoint: Option<String>,

    /// Secret with the connection details, following the Service Binding specification
    #[serde(skip_serializing_if = "Option::is_none")]
    pub binding: Option<SecretName>,

    /// URL for S3 clients
    #[serde(skip_serializing_if = "Option::is_none")]
    pub s3_endpoint: Option<String>,

    /// URL of the mirrors
    #[serde(skip_serializing_if = "Option::is_none")]
    pub mirror_endpoint: Option<String>,

    /// URL of the mirrors for container runtimes, which cannot use the cluster's DNS
    #[serde(skip_serializing_if = "Option::is_none")]
    pub mirror_host_endpoint: Option<String>,

    /// Secret with the environment variables for clients of the buckets and mirrors
    #[serde(skip_serializing_if = "Option::is_none")]
    pub client_environment: Option<SecretName>,

    /// Running version of infinicache
    #[serde(skip_serializing_if = "Option::is_none")]
    pub version: Option<String>,

    /// Number and resources of the pods, as derived from spec.capacity
    #[serde(skip_serializing_if = "Option::is_none")]
    pub sizes: Option<Sizes>,

    /// Buckets and the store that may have data which exists nowhere else
    #[serde(skip_serializing_if = "Storage::is_empty")]
    pub storage: Storage,

    /// Maximum number of memory nodes, from spec.nodes.max or spec.capacity
    #[serde(skip_serializing_if = "Option::is_none")]
    pub max_nodes: Option<i32>,

    /// Maximum number of nodes in all classes
    #[serde(skip_serializing_if = "Option::is_none")]
    pub total_max_nodes: Option<i32>,

    /// Number of nodes in all classes that have a ready pod
    #[serde(skip_serializing_if = "Option::is_none")]
    pub total_awake: Option<i32>,

    /// Last move of a node that was meant to restore the spread over hosts
    #[serde(skip_serializing_if = "Option::is_none")]
    pub last_move: Option<NodeMove>,

    /// Node counts of the memory class
    #[serde(skip_serializing_if = "Option::is_none")]
    pub nodes: Option<NodeCounts>,

    /// Proxy counts and the current leader
    #[serde(skip_serializing_if = "Option::is_none")]
    pub proxies: Option<ProxyCounts>,

    /// Front counts
    #[serde(skip_serializing_if = "Option::is_none")]
    pub fronts: Option<FrontCounts>,

    /// Data loss since the cache was created
    #[serde(skip_serializing_if = "Option::is_none")]
    pub losses: Option<Losses>,

    /// Statistics from the leader's latest report
    #[serde(flatten)]
    pub figures: CacheFigures,
}

/// A move of a node, and the state before it. The operator does not repeat a move that did not help.
#[derive(JsonSchema, Serialize, Deserialize, Clone, Debug, Default, PartialEq, Eq)]
#[serde(rename_all = "camelCase", default)]
pub struct NodeMove {
    /// Name of the node
    pub node: String,
    /// Time at which its pod was deleted
    pub at: String,
    /// Sum over all hosts of the squared number of nodes
    pub imbalance: i64,
    /// Digest of the names of the hosts
    pub hosts: String,
    /// Digest of the names of the other nodes' pods
    pub other_pods: String,
}

/// Node counts by state.
#[derive(JsonSchema, Serialize, Deserialize, Clone, Copy, Debug, Default, PartialEq, Eq)]
#[serde(default)]
pub struct NodeCounts {
    /// Nodes in the pool, awake or not
    pub defined: i32,
    /// Nodes that have a ready pod
    pub awake: i32,
    /// Nodes whose pod is not ready
    pub pending: i32,
    /// Nodes that are handing over their chunks, because they or their pods are being deleted
    pub draining: i32,
}

/// The status of a node class other than memory.
#[derive(JsonSchema, Serialize, Deserialize, Clone, Debug, Default, PartialEq, Eq)]
#[serde(default)]
pub struct ClassStatus {
    /// Class name
    pub name: String,
    /// Node counts
    pub nodes: NodeCounts,
    /// Space on all nodes that the class may have, including parity
    #[serde(skip_serializing_if = "Option::is_none")]
    pub capacity: Option<String>,
    /// Space used by values, including parity
    #[serde(skip_serializing_if = "Option::is_none")]
    pub used: Option<String>,
}

/// The data loss of a cache, summed across leaders.
#[derive(JsonSchema, Serialize, Deserialize, Clone, Debug, Default, PartialEq, Eq)]
#[serde(rename_all = "camelCase", default)]
pub struct Losses {
    /// Number of values that lost more chunks than parity can repair
    pub objects: i64,

    /// Number of times a leader could not recover the data and started empty
    pub empty_restarts: i64,

    /// Time of the last lost value. Cleared when the loss is acknowledged
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schemars(extend("format" = "date-time"))]
    pub last_loss_at: Option<String>,

    /// Time of the last empty restart. Cleared when the loss is acknowledged
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schemars(extend("format" = "date-time"))]
    pub last_empty_restart_at: Option<String>,

    /// Last processed value of the infinicache.io/losses-seen annotation
    #[serde(skip_serializing_if = "Option::is_none")]
    pub acknowledged: Option<String>,

    /// Losses of the current leader that the totals already include
    #[serde(skip_serializing_if = "Option::is_none")]
    pub term: Option<CountedTerm>,
}

/// The losses that one leader has reported.
#[derive(JsonSchema, Serialize, Deserialize, Clone, Debug, Default, PartialEq, Eq)]
#[serde(rename_all = "camelCase", default)]
pub struct CountedTerm {
    /// Pod name and epoch of the leader
    pub leader: String,
    /// Number of lost values
    pub objects: i64,
    /// True if the leader started empty
    pub restarted_empty: bool,
    /// Number of those values that are still in a backlog, where the next leader finds them again
    pub unflushed: i64,
}

/// Proxy counts and the current leader.
#[derive(JsonSchema, Serialize, Deserialize, Clone, Debug, Default, PartialEq, Eq)]
#[serde(default)]
pub struct ProxyCounts {
    /// Desired number of proxies
    pub replicas: i32,
    /// Number of ready proxies
    pub ready: i32,
    /// Pod name of the leader
    #[serde(skip_serializing_if = "Option::is_none")]
    pub leader: Option<String>,
}

/// Front counts.
#[derive(JsonSchema, Serialize, Deserialize, Clone, Copy, Debug, Default, PartialEq, Eq)]
#[serde(default)]
pub struct FrontCounts {
    /// Number of hosts that should have a front
    pub desired: i64,
    /// Number of hosts that have a ready front
    pub ready: i64,
}

/// Frequently changing statistics, rounded and normally updated at most every 30 seconds.
#[derive(JsonSchema, Serialize, Deserialize, Clone, Debug, Default, PartialEq)]
#[serde(rename_all = "camelCase", default)]
pub struct CacheFigures {
    /// Space on all memory nodes that the cache may have, including parity
    #[serde(skip_serializing_if = "Option::is_none")]
    pub capacity: Option<String>,

    /// Memory used by values, including parity
    #[serde(skip_serializing_if = "Option::is_none")]
    pub used: Option<String>,

    /// Space on the memory nodes and on all other classes, including parity
    #[serde(skip_serializing_if = "Option::is_none")]
    pub total_capacity: Option<String>,

    /// Space used by values in all classes, including parity
    #[serde(skip_serializing_if = "Option::is_none")]
    pub total_used: Option<String>,

    /// Size of the content that can be pinned, with all nodes awake on the hosts that are in use
    #[serde(skip_serializing_if = "Option::is_none")]
    pub pinnable: Option<String>,

    /// Number of values
    #[serde(skip_serializing_if = "Option::is_none")]
    pub objects: Option<i64>,

    /// Number of values that are only in the backing store
    #[serde(skip_serializing_if = "Option::is_none")]
    pub parked_objects: Option<i64>,

    /// Total size of the values that are only in the backing store
    #[serde(skip_serializing_if = "Option::is_none")]
    pub parked: Option<String>,

    /// Total size of the acknowledged writes that the origins do not have yet
    #[serde(skip_serializing_if = "Option::is_none")]
    pub unflushed: Option<String>,

    /// Total size of what is never evicted: unflushed writes, pins, and values with evict never
    #[serde(skip_serializing_if = "Option::is_none")]
    pub kept: Option<String>,

    /// Node counts and usage of the classes other than memory
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub classes: Vec<ClassStatus>,

    /// Number of values that are missing chunks
    #[serde(skip_serializing_if = "Option::is_none")]
    pub degraded_objects: Option<i64>,

    /// Number of simultaneous node failures that the cache tolerates without data loss
    #[serde(skip_serializing_if = "Option::is_none")]
    pub losses_survivable: Option<i32>,

    /// Number of simultaneous host failures that the cache tolerates without data loss
    #[serde(skip_serializing_if = "Option::is_none")]
    pub host_losses_survivable: Option<i64>,

    /// Number of hosts that have an awake node
    #[serde(skip_serializing_if = "Option::is_none")]
    pub hosts: Option<i64>,

    /// Erasure code that a large value gets now, such as 4+2, in the fastest class that has content
    #[serde(skip_serializing_if = "Option::is_none")]
    pub code: Option<String>,

    /// Progress of each entry of spec.preload
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub preload: Vec<PreloadStatus>,

    /// Progress, rate and time left of the unfinished flushes, pins, preloads and repairs
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub transfers: Vec<String>,

    /// Fraction of the bytes of origins and mirrors that came from the cache; without those, of reads that found a value
    #[serde(skip_serializing_if = "Option::is_none")]
    pub hit_ratio: Option<String>,

    /// Time the leader reported these statistics
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schemars(extend("format" = "date-time"))]
    pub figures_at: Option<String>,
}
