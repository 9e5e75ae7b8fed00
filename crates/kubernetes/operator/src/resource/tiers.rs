//! What is behind the nodes: a backing store, and policies.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::{
    access::SecretName,
    schema::{date, delay, lifetime, size},
    units::{FieldKind, InvalidField},
};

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
    #[schemars(length(max = 40), extend("x-kubernetes-validations" = delay("store.backupAfter")))]
    pub backup_after: Option<String>,

    /// A value that was not read for so long leaves the nodes; never, if not given
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schemars(length(max = 40), extend("x-kubernetes-validations" = delay("store.parkAfter")))]
    pub park_after: Option<String>,

    /// Most bytes of values in the store, such as 500Gi; 1Ti, if not given
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schemars(length(max = 40), extend("x-kubernetes-validations" = size("store.capacity")))]
    pub capacity: Option<String>,
}

impl BackingStore {
    /// Returns the variables that configure a proxy for this store.
    ///
    /// # Errors
    ///
    /// If a field is invalid.
    pub fn variables(&self) -> Result<Vec<(String, String)>, InvalidField> {
        use FieldKind::{Delay, Size};
        let mut variables = vec![("INFINICACHE_STORE".to_owned(), self.url.clone())];
        for (variable, field, kind, value) in [
            (
                "INFINICACHE_BACKUP_AFTER",
                "store.backupAfter",
                Delay,
                &self.backup_after,
            ),
            (
                "INFINICACHE_PARK_AFTER",
                "store.parkAfter",
                Delay,
                &self.park_after,
            ),
            (
                "INFINICACHE_STORE_MAX_BYTES",
                "store.capacity",
                Size,
                &self.capacity,
            ),
        ] {
            if let Some(value) = value {
                variables.push((variable.to_owned(), kind.for_proxy(field, value)?));
            }
        }
        Ok(variables)
    }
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
    #[schemars(length(max = 40), extend("x-kubernetes-validations" = lifetime("ttl")))]
    pub ttl: Option<String>,

    /// In the place of store.backupAfter
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schemars(length(max = 40), extend("x-kubernetes-validations" = delay("backupAfter")))]
    pub backup_after: Option<String>,

    /// In the place of store.parkAfter
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schemars(length(max = 40), extend("x-kubernetes-validations" = delay("parkAfter")))]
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

    /// A value gets a data chunk for each so many bytes, from 16Ki to 256Ki: more takes less CPU and more memory
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schemars(length(max = 40), extend("x-kubernetes-validations" = size("unitMin")))]
    pub unit_min: Option<String>,

    /// Bytes of values that all keys with the prefix may have on nodes, such as 10Gi
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schemars(length(max = 40), extend("x-kubernetes-validations" = size("quota")))]
    pub quota: Option<String>,

    /// For so many bytes of values nodes are woken ahead, once
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schemars(length(max = 40), extend("x-kubernetes-validations" = size("warm")))]
    pub warm: Option<String>,

    /// When all values with the prefix are dropped, such as 2027-01-31T12:00:00Z
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schemars(length(max = 40), extend("x-kubernetes-validations" = date("until")))]
    pub until: Option<String>,
}

impl PrefixPolicy {
    /// Returns its line in a policy file, in a form that every proxy reads.
    ///
    /// # Errors
    ///
    /// If a setting is invalid.
    pub fn line(&self) -> Result<String, InvalidField> {
        let mut line = format!("{}*", self.prefix);
        for (name, kind, value) in self.clone().settings() {
            if let Some(value) = value {
                let field = format!("policies: {}*: {name}", self.prefix);
                line += &format!(" {name}={}", kind.for_proxy(&field, value)?);
            }
        }
        Ok(line + "\n")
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
        for (name, _, value) in policy.settings() {
            *value = words
                .clone()
                .find_map(|it| Some(it.strip_prefix(name)?.strip_prefix('=')?.into()));
        }
        policy
    }

    fn settings(&mut self) -> [(&'static str, FieldKind, &mut Option<String>); 10] {
        use FieldKind::{Date, Delay, Lifetime, Size, Text, UnitSize};
        [
            ("ttl", Lifetime, &mut self.ttl),
            ("backup-after", Delay, &mut self.backup_after),
            ("park-after", Delay, &mut self.park_after),
            ("origin", Text, &mut self.origin),
            ("class", Text, &mut self.class),
            ("code", Text, &mut self.code),
            ("unit-min", UnitSize, &mut self.unit_min),
            ("quota", Size, &mut self.quota),
            ("warm", Size, &mut self.warm),
            ("until", Date, &mut self.until),
        ]
    }
}
