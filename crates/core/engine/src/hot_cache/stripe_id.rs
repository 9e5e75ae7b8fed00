//! The key of the hot cache.

use infinicache_host::fail_point;
use infinicache_wire::WriteId;

/// Identifies one stripe of one write.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(crate) struct StripeId {
    write: WriteId,
    stripe: u32,
}

impl StripeId {
    pub(crate) fn new(mut write: WriteId, stripe: u32) -> Self {
        if fail_point("hot_cache_by_write") {
            write.sequence = 0;
        }
        Self { write, stripe }
    }
}
