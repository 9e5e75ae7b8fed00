//! Maintenance of a cache with one fake node, for tests.

use std::sync::Arc;

use infinicache_objects::fixture::OneNode;
use infinicache_transfers::Transfers;

use crate::maintenance::Maintenance;

pub(crate) fn maintenance(node: &OneNode) -> Maintenance {
    let nodes = &node.pool.nodes;
    let transfers = Transfers::new(1 << 20, nodes.clone());
    Maintenance::new(
        node.cache.clone(),
        nodes.clone(),
        transfers,
        &node.parts,
        Arc::default(),
    )
}
