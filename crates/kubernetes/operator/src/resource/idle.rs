//! The `idle` section of the spec.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::schema::duration;

/// Hibernation settings.
#[derive(JsonSchema, Serialize, Deserialize, Clone, Debug, Default, PartialEq)]
#[serde(rename_all = "camelCase", default)]
pub struct Idle {
    /// Stop the proxies after this long without a command, if the nodes store nothing. The next
    /// command starts them again. By default, the cache never hibernates
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schemars(length(max = 20), extend(
        "x-kubernetes-validations" =
            duration("idle.hibernateAfter", "duration(self) >= duration('1m')", "at least 1m"),
    ))]
    pub hibernate_after: Option<String>,
}
