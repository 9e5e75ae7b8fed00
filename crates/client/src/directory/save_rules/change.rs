//! The writes and deletes of a save.

use std::collections::BTreeMap;

/// A change to a bucket. It must be complete before the next one starts.
#[derive(Debug)]
pub enum Change {
    /// Stores an object.
    Put {
        /// The object's path.
        path: String,
        /// All its bytes.
        contents: Vec<u8>,
        /// Its user metadata.
        metadata: BTreeMap<String, String>,
    },
    /// Deletes objects concurrently.
    Delete {
        /// The objects' paths.
        paths: Vec<String>,
        /// Whether the deletes may reach the origin of a write-back bucket in any order.
        is_unordered: bool,
    },
}

impl Change {
    pub(super) fn delete(paths: impl IntoIterator<Item = String>) -> Self {
        Self::Delete {
            paths: Vec::from_iter(paths),
            is_unordered: false,
        }
    }

    pub(super) fn delete_unordered(paths: impl IntoIterator<Item = String>) -> Self {
        Self::Delete {
            paths: Vec::from_iter(paths),
            is_unordered: true,
        }
    }
}
