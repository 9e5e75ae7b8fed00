//! What a registry has shown about its blobs, so that later requests cost less.

use std::sync::atomic::AtomicBool;

use quick_cache::sync::Cache;

/// The number of counted sizes that are remembered.
const MAX_COUNTED: usize = 4096;

/// What a registry has shown about its blobs.
pub(crate) struct BlobFacts {
    /// True if it has challenged a `HEAD` and served the `GET`. Each challenge costs a new token.
    pub(super) challenges_head: AtomicBool,
    /// The sizes that it does not state, by digest.
    pub(super) counted: Cache<String, u64>,
}

impl Default for BlobFacts {
    fn default() -> Self {
        Self {
            challenges_head: AtomicBool::new(false),
            counted: Cache::new(MAX_COUNTED),
        }
    }
}
