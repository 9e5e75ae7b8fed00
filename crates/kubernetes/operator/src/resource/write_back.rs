//! The `writeBack` section of a bucket.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::{
    nodes::Survive,
    schema::{lifetime, size},
    units::{FieldKind, InvalidField},
};

/// Settings of a bucket that acknowledges writes before its origin has them.
#[derive(JsonSchema, Serialize, Deserialize, Clone, Debug, Default, PartialEq)]
#[serde(rename_all = "camelCase")]
pub struct WriteBack {
    /// Failure that an unflushed write must survive, or it goes through to the origin. Defaults to Host
    #[serde(skip_serializing_if = "Option::is_none")]
    pub survive: Option<Survive>,

    /// Unflushed bytes beyond which writers wait for the origin, such as 200Gi
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schemars(length(max = 40), extend("x-kubernetes-validations" = size("backlog")))]
    pub backlog: Option<String>,

    /// Time that a writer waits for a flush without progress before it gets SlowDown. Defaults to 30s
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schemars(length(max = 40), extend("x-kubernetes-validations" = lifetime("flushWait")))]
    pub flush_wait: Option<String>,
}

impl WriteBack {
    /// Returns the settings to append to the value of `--bucket`. Errors start with `section`.
    pub(super) fn settings(&self, section: &str) -> Result<String, InvalidField> {
        let mut settings = ",write=back".to_owned();
        if self.survive == Some(Survive::Nodes) {
            settings += ",survive=nodes";
        }
        for (field, setting, kind, value) in [
            ("backlog", "backlog", FieldKind::Size, &self.backlog),
            (
                "flushWait",
                "flush-wait",
                FieldKind::Lifetime,
                &self.flush_wait,
            ),
        ] {
            if let Some(value) = value {
                let value = kind.for_proxy(&format!("{section}: writeBack.{field}"), value)?;
                settings += &format!(",{setting}={value}");
            }
        }
        Ok(settings)
    }
}
