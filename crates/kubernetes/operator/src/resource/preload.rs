//! The `preload` sections of the spec and of the status.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// Content that is loaded before clients ask for it.
#[derive(JsonSchema, Serialize, Deserialize, Clone, Debug, PartialEq)]
pub struct Preload {
    /// BUCKET/PREFIX of a bucket with an origin, or hf://ORG/NAME@REVISION or oci://REGISTRY/NAME:TAG
    /// of a mirror. A model can end with a pattern, as in hf://ORG/NAME/*.safetensors
    #[schemars(length(max = 1024), regex(pattern = r"^\S([^\r\n]*\S)?$"))]
    pub source: String,

    /// Protects the content from eviction and follows its origin. The cache then never hibernates
    #[serde(default)]
    pub pin: bool,
}

/// The progress of one entry of spec.preload.
#[derive(JsonSchema, Serialize, Deserialize, Clone, Debug, Default, PartialEq)]
#[serde(default)]
pub struct PreloadStatus {
    /// The entry's source
    pub source: String,

    /// True if the entry is pinned
    pub pin: bool,

    /// Pending until the leader has the entry, then Loading, Loaded or Failed
    pub state: PreloadState,

    /// Size of the content
    #[serde(skip_serializing_if = "Option::is_none")]
    pub size: Option<String>,

    /// Size of the part that has been loaded
    #[serde(skip_serializing_if = "Option::is_none")]
    pub loaded: Option<String>,

    /// Error of the last attempt, which is retried
    #[serde(skip_serializing_if = "Option::is_none")]
    pub message: Option<String>,
}

/// The state of one entry of spec.preload.
#[derive(JsonSchema, Serialize, Deserialize, Clone, Copy, Debug, Default, PartialEq, Eq)]
#[allow(missing_docs, reason = "described by the field that has this type")]
pub enum PreloadState {
    #[default]
    Pending,
    Loading,
    Loaded,
    Failed,
}
