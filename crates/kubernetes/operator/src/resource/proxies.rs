//! What is asked of the proxy, and from which images all is made.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use serde_json::{Map, Value};

use super::{
    access::SecretName,
    schema::{at_least, memory, quantity},
};

/// The proxies of a cache: one leads, the others serve clients as well and take over.
#[derive(JsonSchema, Serialize, Deserialize, Clone, Debug, PartialEq)]
#[serde(rename_all = "camelCase", default)]
pub struct Proxies {
    /// How many there are
    #[schemars(range(min = 1, max = 16))]
    pub replicas: i32,

    /// CPU that is requested for a proxy
    #[serde(deserialize_with = "quantity")]
    #[schemars(length(max = 20), extend(
        "x-kubernetes-int-or-string" = true,
        "x-kubernetes-validations" = at_least("proxies.cpu", "1m"),
    ))]
    pub cpu: String,

    /// Memory of a proxy, of which half is for values that pass through it
    #[serde(deserialize_with = "quantity")]
    #[schemars(length(max = 20), extend(
        "x-kubernetes-int-or-string" = true,
        "x-kubernetes-validations" = memory("proxies.memory", "128Mi"),
    ))]
    pub memory: String,

    /// Merged into the pod template of the proxy's Deployment (RFC 7386): null removes a field
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schemars(extend("x-kubernetes-preserve-unknown-fields" = true))]
    pub pod_template: Option<Map<String, Value>>,

    /// A collector of OpenTelemetry that takes traces by OTLP over plain HTTP, as a URL. None are sent
    /// if it is not given.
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
            otlp_endpoint: None,
        }
    }
}

/// Images that are not those of the version.
#[derive(JsonSchema, Serialize, Deserialize, Clone, Debug, Default, PartialEq)]
#[serde(rename_all = "camelCase", default)]
pub struct Images {
    /// The proxy's
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schemars(length(max = 512))]
    pub proxy: Option<String>,

    /// The nodes'
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schemars(length(max = 512))]
    pub node: Option<String>,

    /// Secrets that it takes to pull them
    #[serde(skip_serializing_if = "Vec::is_empty")]
    #[schemars(length(max = 8), extend(
        "x-kubernetes-list-type" = "map",
        "x-kubernetes-list-map-keys" = ["name"],
    ))]
    pub pull_secrets: Vec<SecretName>,
}
