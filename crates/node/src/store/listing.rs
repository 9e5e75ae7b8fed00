//! The state of an inventory between pages.

use infinicache_wire::ChunkId;

/// The sorted chunk IDs of the inventory in progress.
#[derive(Debug, Default)]
pub(super) struct Listing(pub(super) Vec<ChunkId>);
