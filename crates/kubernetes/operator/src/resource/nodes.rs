//! What is asked of the nodes.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use serde_json::{Map, Value};

use super::schema::{at_least, duration, memory, quantity, rules, size};

/// Into how many chunks a large value is cut.
#[derive(JsonSchema, Serialize, Deserialize, Clone, Debug, PartialEq)]
#[serde(default)]
#[schemars(extend("x-kubernetes-validations" = rules(&[
    ("self.data + self.parity <= 255", "code: at most 255 chunks"),
])))]
pub struct Code {
    /// Chunks that it takes to read a value
    #[schemars(range(min = 1, max = 255))]
    pub data: i32,

    /// Chunks beside them: how many nodes may be lost at once
    #[schemars(range(min = 0, max = 255))]
    pub parity: i32,
}

impl Default for Code {
    fn default() -> Self {
        Self {
            data: 10,
            parity: 2,
        }
    }
}

impl Code {
    /// Nodes that one value is spread over.
    pub fn width(&self) -> usize {
        (self.data.max(0) + self.parity.max(0)) as usize
    }

    /// How many nodes may be on their way out at once.
    pub fn batch(&self) -> usize {
        self.parity.max(1) as usize
    }
}

/// The nodes of a cache.
#[derive(JsonSchema, Serialize, Deserialize, Clone, Debug, PartialEq)]
#[serde(rename_all = "camelCase", default)]
#[schemars(extend("x-kubernetes-validations" = rules(&[
    ("self.min <= self.max", "nodes.min: at most nodes.max"),
])))]
pub struct Nodes {
    /// Nodes that always have a pod; values are spread over at least so many, up to the full code
    #[schemars(range(min = 0, max = 500))]
    pub min: i32,

    /// Most nodes that the cache may grow to; `kubectl scale` sets this
    #[schemars(range(min = 1, max = 500))]
    pub max: i32,

    /// Memory of a node, of which about 85 % holds values
    #[serde(deserialize_with = "quantity")]
    #[schemars(length(max = 20), extend(
        "x-kubernetes-int-or-string" = true,
        "x-kubernetes-validations" = memory("nodes.memory", "64Mi"),
    ))]
    pub memory: String,

    /// CPU that is requested for a node
    #[serde(deserialize_with = "quantity")]
    #[schemars(length(max = 20), extend(
        "x-kubernetes-int-or-string" = true,
        "x-kubernetes-validations" = at_least("nodes.cpu", "1m"),
    ))]
    pub cpu: String,

    /// How long nodes that hold something outlive their proxy; empty ones cost a pod for as long
    #[schemars(length(max = 20), extend(
        "x-kubernetes-validations" =
            duration("nodes.surviveOutage", "duration(self) <= duration('1h')", "at most 1h"),
    ))]
    pub survive_outage: String,

    /// Merged into the template of the nodes' Knative Services (RFC 7386): null removes a field
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schemars(extend("x-kubernetes-preserve-unknown-fields" = true))]
    pub pod_template: Option<Map<String, Value>>,
}

impl Default for Nodes {
    fn default() -> Self {
        Self {
            min: 0,
            max: 14,
            memory: "1Gi".into(),
            cpu: "100m".into(),
            survive_outage: "10m".into(),
            pod_template: None,
        }
    }
}

/// More nodes, to which cold values move.
#[derive(JsonSchema, Serialize, Deserialize, Clone, Debug, PartialEq)]
#[serde(rename_all = "camelCase")]
#[schemars(extend("x-kubernetes-validations" = rules(&[
    ("self.name != 'memory'", "classes: spec.nodes is about the class memory"),
    ("self.name != 'disk' || has(self.disk)", "classes: the class disk needs the size of its disks"),
])))]
pub struct ClassNodes {
    /// Their class: disk comes after memory, then the others in the order of their names
    #[schemars(length(max = 10), regex(pattern = r"^[a-z0-9]+$"))]
    pub name: String,

    /// Most nodes of the class
    #[schemars(range(min = 1, max = 500))]
    pub max: i32,

    /// What a node holds on its host's disk instead of in memory, such as 100Gi
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schemars(length(max = 40), extend("x-kubernetes-validations" = size("disk")))]
    pub disk: Option<String>,

    /// In the place of nodes.memory; 1Gi is enough for a disk of 200Gi
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schemars(length(max = 40), extend("x-kubernetes-validations" = size("memory")))]
    pub memory: Option<String>,

    /// Merged into the template after nodes.podTemplate
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schemars(extend("x-kubernetes-preserve-unknown-fields" = true))]
    pub pod_template: Option<Map<String, Value>>,
}
