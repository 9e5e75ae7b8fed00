//! The `fronts` section of the spec.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use serde_json::{Map, Value};

use super::{
    scheduling::Scheduling,
    schema::{at_least, memory, quantity},
};

/// The fronts of a cache, one on each chosen host. They exchange values directly with the nodes.
#[derive(JsonSchema, Serialize, Deserialize, Clone, Debug, PartialEq)]
#[serde(rename_all = "camelCase", default)]
pub struct Fronts {
    #[serde(flatten)]
    #[allow(
        missing_docs,
        reason = "the text would replace the section's description in the CRD"
    )]
    pub scheduling: Scheduling,

    /// CPU request per front
    #[serde(deserialize_with = "quantity")]
    #[schemars(length(max = 20), extend(
        "x-kubernetes-int-or-string" = true,
        "x-kubernetes-validations" = at_least("fronts.cpu", "1m"),
    ))]
    pub cpu: String,

    /// Memory per front, of which half buffers values in transit
    #[serde(deserialize_with = "quantity")]
    #[schemars(length(max = 20), extend(
        "x-kubernetes-int-or-string" = true,
        "x-kubernetes-validations" = memory("fronts.memory", "128Mi"),
    ))]
    pub memory: String,

    /// JSON merge patch (RFC 7386) for the pod template of the DaemonSet. null removes a field
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schemars(extend("x-kubernetes-preserve-unknown-fields" = true))]
    pub pod_template: Option<Map<String, Value>>,
}

impl Default for Fronts {
    fn default() -> Self {
        Self {
            scheduling: Scheduling::default(),
            cpu: "100m".into(),
            memory: "1Gi".into(),
            pod_template: None,
        }
    }
}
