//! What the operator tells of a cache.

use k8s_openapi::apimachinery::pkg::apis::meta::v1::Condition;
use schemars::{JsonSchema, Schema, SchemaGenerator, json_schema};
use serde::{Deserialize, Serialize};

use super::access::SecretName;

/// Conditions as Kubernetes has them, merged by their type.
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

/// How a cache is.
#[derive(JsonSchema, Serialize, Deserialize, Clone, Debug, Default, PartialEq)]
#[serde(rename_all = "camelCase", default)]
pub struct CacheStatus {
    /// Which generation of the spec this is about
    #[serde(skip_serializing_if = "Option::is_none")]
    pub observed_generation: Option<i64>,

    /// When the operator last confirmed this status; it is stale if that is more than 90 s ago
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schemars(extend("format" = "date-time"))]
    pub observed_at: Option<String>,

    /// Ready, and what else there is to say: Reconciling, Stalled, Degraded, DataLost, Full, UpdateAvailable
    #[serde(skip_serializing_if = "Vec::is_empty")]
    #[schemars(schema_with = "conditions")]
    pub conditions: Vec<Condition>,

    /// Where clients connect
    #[serde(skip_serializing_if = "Option::is_none")]
    pub endpoint: Option<String>,

    /// The Secret that tells applications how to connect, as of the Service Binding specification
    #[serde(skip_serializing_if = "Option::is_none")]
    pub binding: Option<SecretName>,

    /// Which version of infinicache runs
    #[serde(skip_serializing_if = "Option::is_none")]
    pub version: Option<String>,

    /// The nodes of the class memory
    #[serde(skip_serializing_if = "Option::is_none")]
    pub nodes: Option<NodeCounts>,

    /// The proxies
    #[serde(skip_serializing_if = "Option::is_none")]
    pub proxies: Option<ProxyCounts>,

    /// The values that the cache has lost since its creation
    #[serde(skip_serializing_if = "Option::is_none")]
    pub losses: Option<Losses>,

    /// The figures, as the proxy told them last
    #[serde(flatten)]
    pub figures: CacheFigures,
}

/// How many nodes there are.
#[derive(JsonSchema, Serialize, Deserialize, Clone, Copy, Debug, Default, PartialEq, Eq)]
#[serde(default)]
pub struct NodeCounts {
    /// Nodes that can be woken
    pub defined: i32,
    /// Nodes that have a ready pod
    pub awake: i32,
    /// Nodes that have a pod which is not ready
    pub pending: i32,
    /// Nodes that are being emptied, to be deleted
    pub draining: i32,
}

/// The nodes of a class other than memory.
#[derive(JsonSchema, Serialize, Deserialize, Clone, Debug, Default, PartialEq, Eq)]
#[serde(default)]
pub struct ClassStatus {
    /// The name of the class
    pub name: String,
    /// Its nodes
    pub nodes: NodeCounts,
    /// What those that are awake can hold
    #[serde(skip_serializing_if = "Option::is_none")]
    pub capacity: Option<String>,
    /// What values and their parity take of that
    #[serde(skip_serializing_if = "Option::is_none")]
    pub used: Option<String>,
}

/// The losses of a cache, added up across its leaders.
#[derive(JsonSchema, Serialize, Deserialize, Clone, Debug, Default, PartialEq, Eq)]
#[serde(rename_all = "camelCase", default)]
pub struct Losses {
    /// Values that lost more chunks than their parity
    pub objects: i64,

    /// How often a leader could not recover the content, and started empty
    pub empty_restarts: i64,

    /// When a value was last lost, unless that was acknowledged
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schemars(extend("format" = "date-time"))]
    pub last_loss_at: Option<String>,

    /// When the cache last restarted empty, unless that was acknowledged
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schemars(extend("format" = "date-time"))]
    pub last_empty_restart_at: Option<String>,

    /// The last value of the annotation infinicache.io/losses-seen
    #[serde(skip_serializing_if = "Option::is_none")]
    pub acknowledged: Option<String>,

    /// What the totals already include of the current leader
    #[serde(skip_serializing_if = "Option::is_none")]
    pub term: Option<CountedTerm>,
}

/// The losses that one leader has reported.
#[derive(JsonSchema, Serialize, Deserialize, Clone, Debug, Default, PartialEq, Eq)]
#[serde(rename_all = "camelCase", default)]
pub struct CountedTerm {
    /// Its pod and its epoch
    pub leader: String,
    /// Lost values
    pub objects: i64,
    /// Whether it started empty
    pub restarted_empty: bool,
}

/// How many proxies there are, and which one leads.
#[derive(JsonSchema, Serialize, Deserialize, Clone, Debug, Default, PartialEq, Eq)]
#[serde(default)]
pub struct ProxyCounts {
    /// Proxies that there are to be
    pub replicas: i32,
    /// Proxies that serve clients
    pub ready: i32,
    /// The pod of the one that leads
    #[serde(skip_serializing_if = "Option::is_none")]
    pub leader: Option<String>,
}

/// What changes all the time: rounded, and written twice a minute at most.
#[derive(JsonSchema, Serialize, Deserialize, Clone, Debug, Default, PartialEq)]
#[serde(rename_all = "camelCase", default)]
pub struct CacheFigures {
    /// What the nodes that are awake can hold
    #[serde(skip_serializing_if = "Option::is_none")]
    pub capacity: Option<String>,

    /// What values and their parity take of that
    #[serde(skip_serializing_if = "Option::is_none")]
    pub used: Option<String>,

    /// How many values there are
    #[serde(skip_serializing_if = "Option::is_none")]
    pub objects: Option<i64>,

    /// How many of them are only in the backing store
    #[serde(skip_serializing_if = "Option::is_none")]
    pub parked_objects: Option<i64>,

    /// The size of those
    #[serde(skip_serializing_if = "Option::is_none")]
    pub parked: Option<String>,

    /// The nodes of other classes than memory, and what they hold
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub classes: Vec<ClassStatus>,

    /// Values that lack chunks
    #[serde(skip_serializing_if = "Option::is_none")]
    pub degraded_objects: Option<i64>,

    /// How many nodes may be lost at once without any value being lost
    #[serde(skip_serializing_if = "Option::is_none")]
    pub losses_survivable: Option<i32>,

    /// Of reads, how many found a value
    #[serde(skip_serializing_if = "Option::is_none")]
    pub hit_ratio: Option<String>,

    /// When the proxy told all this
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schemars(extend("format" = "date-time"))]
    pub figures_at: Option<String>,
}
