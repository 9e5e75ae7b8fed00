//! An entry of a listing or a manifest.

use http::HeaderMap;
use serde_json::Value;

/// A file or a blob to download.
#[derive(Debug)]
pub struct Item {
    /// The file's path or the blob's digest.
    pub name: String,
    /// The size in bytes.
    pub size: u64,
    pub(super) target: String,
    pub(super) headers: HeaderMap,
}

/// Returns the entries of a JSON array, or none for another value.
pub(super) fn array(value: &Value) -> &[Value] {
    value.as_array().map_or(&[], Vec::as_slice)
}
