//! What is behind the nodes: a backing store, and policies.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::access::SecretName;

/// What a proxy reads as a duration, or as none.
const DELAY: &str = r"^(never|[0-9]{1,5}(s|m|h))$";

/// Where values outlive the nodes.
#[derive(JsonSchema, Serialize, Deserialize, Clone, Debug, PartialEq)]
#[serde(rename_all = "camelCase")]
pub struct BackingStore {
    /// A folder that no other cache uses: s3://BUCKET/FOLDER, gs:// or az://
    #[schemars(length(max = 1024), regex(pattern = r"^(s3|gs|az)://[^\s@]+$"))]
    pub url: String,

    /// A Secret whose keys become variables of the proxies, such as AWS_ACCESS_KEY_ID
    #[serde(skip_serializing_if = "Option::is_none")]
    pub secret_ref: Option<SecretName>,

    /// A value of this age is copied to the store; 60s, if not given
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schemars(regex(pattern = DELAY))]
    pub backup_after: Option<String>,

    /// A value that was not read for so long leaves the nodes; never, if not given
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schemars(regex(pattern = DELAY))]
    pub park_after: Option<String>,

    /// Most bytes of values in the store, such as 500Gi; 1Ti, if not given
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schemars(regex(pattern = r"^[0-9]{1,6}(Mi|Gi|Ti)$"))]
    pub capacity: Option<String>,
}

/// What becomes of the values of some keys.
#[derive(JsonSchema, Serialize, Deserialize, Clone, Debug, PartialEq)]
#[serde(rename_all = "camelCase")]
pub struct PrefixPolicy {
    /// What the keys begin with; the longest prefix counts
    #[schemars(length(max = 256), regex(pattern = r"^([!$-~][!-~]*)?$"))]
    pub prefix: String,

    /// The time to live of a value that is stored without one
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schemars(regex(pattern = r"^[1-9][0-9]{0,4}(s|m|h)$"))]
    pub ttl: Option<String>,

    /// In the place of store.backupAfter
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schemars(regex(pattern = DELAY))]
    pub backup_after: Option<String>,

    /// In the place of store.parkAfter
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schemars(regex(pattern = DELAY))]
    pub park_after: Option<String>,

    /// Where a key that misses is fetched, such as s3://BUCKET/{key}: {key} is what follows the prefix
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schemars(
        length(max = 1024),
        regex(pattern = r"^(s3|gs|az|https?)://[^\s/@{]+/[^\s?#]*\{key\}[^\s?#]*$")
    )]
    pub origin: Option<String>,
}
