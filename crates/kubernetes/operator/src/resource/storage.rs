//! The `storage` section of the status.

use schemars::{JsonSchema, Schema, SchemaGenerator, json_schema};
use serde::{Deserialize, Serialize};

use super::buckets::Bucket;

/// The buckets and the store that may have data which exists nowhere else, as they were last applied.
#[derive(JsonSchema, Serialize, Deserialize, Clone, Debug, Default, PartialEq)]
#[serde(default)]
pub struct Storage {
    /// Entries of spec.buckets. One that the spec no longer has is served until it is flushed or empty
    #[serde(skip_serializing_if = "Vec::is_empty")]
    #[schemars(schema_with = "objects")]
    pub buckets: Vec<Bucket>,

    /// URL of the backing store
    #[serde(skip_serializing_if = "Option::is_none")]
    pub store: Option<String>,
}

impl Storage {
    /// Returns whether there are neither buckets nor a store.
    pub fn is_empty(&self) -> bool {
        *self == Self::default()
    }
}

/// Returns the schema of a list of any objects. They were validated as part of the spec.
fn objects(_: &mut SchemaGenerator) -> Schema {
    json_schema!({
        "type": "array",
        "items": { "type": "object", "x-kubernetes-preserve-unknown-fields": true },
    })
}
