//! What is behind the nodes: a backing store, and policies.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::access::SecretName;

/// What a proxy reads as a duration, or as none.
const DELAY: &str = r"^(never|[0-9]{1,5}(s|m|h))$";

/// What a proxy reads as bytes.
const SIZE: &str = r"^([0-9]{1,18}|[0-9]{1,7}[KMGT]iB?)$";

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
#[derive(JsonSchema, Serialize, Deserialize, Clone, Debug, Default, PartialEq)]
#[serde(rename_all = "camelCase")]
pub struct PrefixPolicy {
    /// What the keys begin with; the longest prefix counts
    #[schemars(length(max = 256), regex(pattern = r"^([!$-~][!-~]*)?$"))]
    pub prefix: String,

    /// The time to live of a value that is stored without one
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schemars(regex(pattern = r"^[1-9][0-9]{0,7}(s|m|h)$"))]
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

    /// The class of nodes that values go to first
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schemars(regex(pattern = r"^[a-z0-9]{1,10}$"))]
    pub class: Option<String>,

    /// Their code, such as 4+2, or copies: no less parity and no more chunks than spec.code
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schemars(regex(pattern = r"^(copies|[1-9][0-9]{0,2}\+[0-9]{1,3})$"))]
    pub code: Option<String>,

    /// A value gets a data chunk for each so many bytes, a power of two from 16Ki to 256Ki: more takes less CPU and more memory
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schemars(regex(pattern = r"^(16|32|64|128|256)KiB?$"))]
    pub unit_min: Option<String>,

    /// Bytes of values that all keys with the prefix may have on nodes, such as 10Gi
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schemars(regex(pattern = SIZE))]
    pub quota: Option<String>,

    /// For so many bytes of values nodes are woken ahead, once
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schemars(regex(pattern = SIZE))]
    pub warm: Option<String>,

    /// When all values with the prefix are dropped, such as 2027-01-31T12:00:00Z
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schemars(regex(pattern = r"^[0-9]{4}(-[0-9]{2}){2}T[0-9]{2}(:[0-9]{2}){2}Z$"))]
    pub until: Option<String>,
}

impl PrefixPolicy {
    /// Its line in a file of policies.
    pub fn into_line(mut self) -> String {
        let keys = format!("{}*", self.prefix);
        let set = self
            .settings()
            .into_iter()
            .filter_map(|(name, value)| Some(format!(" {name}={}", value.as_ref()?)));
        format!("{keys}{}\n", set.collect::<String>())
    }

    /// The policy of such a line.
    pub fn of_line(line: &str) -> Self {
        let mut words = line.split_whitespace();
        let prefix = words
            .next()
            .and_then(|it| it.strip_suffix('*'))
            .unwrap_or_default()
            .into();
        let mut policy = Self {
            prefix,
            ..Self::default()
        };
        for (name, value) in policy.settings() {
            *value = words
                .clone()
                .find_map(|it| Some(it.strip_prefix(name)?.strip_prefix('=')?.into()));
        }
        policy
    }

    fn settings(&mut self) -> [(&'static str, &mut Option<String>); 10] {
        [
            ("ttl", &mut self.ttl),
            ("backup-after", &mut self.backup_after),
            ("park-after", &mut self.park_after),
            ("origin", &mut self.origin),
            ("class", &mut self.class),
            ("code", &mut self.code),
            ("unit-min", &mut self.unit_min),
            ("quota", &mut self.quota),
            ("warm", &mut self.warm),
            ("until", &mut self.until),
        ]
    }
}
