//! What becomes of an idle cache.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::schema::duration;

/// What becomes of an idle cache.
#[derive(JsonSchema, Serialize, Deserialize, Clone, Debug, Default, PartialEq)]
#[serde(rename_all = "camelCase", default)]
pub struct Idle {
    /// Ends the proxies of a cache that has nothing on nodes and got no command for so long: the first
    /// command starts them again. Never, if not given
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schemars(length(max = 20), extend(
        "x-kubernetes-validations" =
            duration("idle.hibernateAfter", "duration(self) >= duration('1m')", "at least 1m"),
    ))]
    pub hibernate_after: Option<String>,
}
