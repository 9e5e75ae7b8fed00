//! The `sizes` section of the status.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// The values that spec.capacity gives the fields for resources. Those that the spec sets are repeated.
#[derive(JsonSchema, Serialize, Deserialize, Clone, Debug, Default, PartialEq, Eq)]
#[serde(rename_all = "camelCase", default)]
pub struct Sizes {
    /// Digest of the fields from which these values were derived
    pub inputs: String,
    /// Number of hosts for which they were derived
    pub hosts: i64,
    /// Erasure code on that many hosts
    pub code: String,
    /// Replaces nodes.max
    pub nodes: i32,
    /// Replaces nodes.memory
    pub node_memory: String,
    /// Replaces nodes.cpu
    pub node_cpu: String,
    /// Replaces proxies.memory
    pub proxy_memory: String,
    /// Replaces proxies.cpu
    pub proxy_cpu: String,
    /// Replaces fronts.memory
    pub front_memory: String,
    /// Replaces fronts.cpu
    pub front_cpu: String,
}
