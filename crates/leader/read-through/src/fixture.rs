//! Read-through for a cache with one fake node, for tests.

use std::sync::Arc;

use infinicache_engine::Pool;
use infinicache_objects::fixture::OneNode;
use infinicache_pages::Pages;
use infinicache_parking::Parking;
use infinicache_transfers::Transfers;

use crate::{
    read_through::{ReadThrough, ReadThroughParts},
    recovery::OriginOwner,
};

pub(crate) fn read_through(node: &OneNode) -> ReadThrough {
    let nodes = &node.pool.nodes;
    let transfers = Transfers::new(1 << 20, nodes.clone());
    let pages = Pages::new(node.cache.budget().clone());
    let parking = Parking::new(
        node.cache.clone(),
        nodes.clone(),
        &node.parts,
        Arc::default(),
        pages.clone(),
        Default::default(),
    );
    let parts = ReadThroughParts {
        owner: &OriginOwner::new(Arc::default(), Arc::default()),
        nodes: nodes.clone(),
        transfers,
        parking,
        pages,
        objects: &node.parts,
        collections: &[],
        written_back: Vec::new(),
    };
    ReadThrough::new(node.cache.clone(), parts)
}
