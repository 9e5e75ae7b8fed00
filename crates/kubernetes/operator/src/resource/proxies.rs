//! The `proxies` and `images` sections of the spec.

use std::collections::BTreeMap;

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use serde_json::{Map, Value};

use super::{
    access::SecretName,
    schema::{at_least, memory, quantity},
};

/// The proxies of a cache. All serve clients, and a follower takes over if the leader fails.
#[derive(JsonSchema, Serialize, Deserialize, Clone, Debug, PartialEq)]
#[serde(rename_all = "camelCase", default)]
pub struct Proxies {
    /// Number of proxies
    #[schemars(range(min = 1, max = 16))]
    pub replicas: i32,

    /// CPU request per proxy
    #[serde(deserialize_with = "quantity")]
    #[schemars(length(max = 20), extend(
        "x-kubernetes-int-or-string" = true,
        "x-kubernetes-validations" = at_least("proxies.cpu", "1m"),
    ))]
    pub cpu: String,

    /// Memory per proxy, of which half buffers values in transit
    #[serde(deserialize_with = "quantity")]
    #[schemars(length(max = 20), extend(
        "x-kubernetes-int-or-string" = true,
        "x-kubernetes-validations" = memory("proxies.memory", "128Mi"),
    ))]
    pub memory: String,

    /// JSON merge patch (RFC 7386) for the pod template of the proxy Deployment. null removes a
    /// field
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schemars(extend("x-kubernetes-preserve-unknown-fields" = true))]
    pub pod_template: Option<Map<String, Value>>,

    /// Annotations of the ServiceAccount of the proxies and fronts, such as a workload identity
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    #[schemars(extend("maxProperties" = 32))]
    pub service_account_annotations: BTreeMap<String, String>,

    /// URL of an OpenTelemetry collector that accepts OTLP traces over plain HTTP. If unset, no
    /// traces are sent
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(length(max = 2048), regex(pattern = "^http://[^ ]+$"))]
    pub otlp_endpoint: Option<String>,
}

impl Default for Proxies {
    fn default() -> Self {
        Self {
            replicas: 2,
            cpu: "200m".into(),
            memory: "1Gi".into(),
            pod_template: None,
            service_account_annotations: BTreeMap::new(),
            otlp_endpoint: None,
        }
    }
}

/// Container image overrides.
#[derive(JsonSchema, Serialize, Deserialize, Clone, Debug, Default, PartialEq)]
#[serde(rename_all = "camelCase", default)]
pub struct Images {
    /// Proxy image
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schemars(length(max = 512))]
    pub proxy: Option<String>,

    /// Node image
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schemars(length(max = 512))]
    pub node: Option<String>,

    /// Secrets for pulling the images
    #[serde(skip_serializing_if = "Vec::is_empty")]
    #[schemars(length(max = 8), extend(
        "x-kubernetes-list-type" = "map",
        "x-kubernetes-list-map-keys" = ["name"],
    ))]
    pub pull_secrets: Vec<SecretName>,
}
