use std::time::Duration;

use infinicache_objects::fixture::OneNode;
use infinicache_platform::{Observation, ObservedService};
use infinicache_wire::MemberId;

use super::*;
use crate::fixture::maintenance;

/// Returns a full cache with the value `bystander`, which may grow to `max_nodes`.
async fn full_cache(max_nodes: usize) -> OneNode {
    let node = OneNode::with_scale_up_wait(Duration::from_secs(20)).await;
    let address = node.pool.nodes.list().address(0);
    let service = ObservedService {
        url: address.url,
        class: address.class,
        ready: true,
        max_nodes: Some(max_nodes),
        capacity: None,
    };
    node.pool.nodes.observer().observe(Observation {
        services: [(address.name, service)].into(),
        ..Observation::default()
    });
    node.parts.growth.complete_startup();
    let member = node.pool.awake().await;
    member.memory.allocate(member.memory.free());
    node.insert(node.object_of(b"bystander", 2, 1 << 20));
    node
}

#[tokio::test]
async fn chunk_evicts_a_value_only_if_its_cause_forces_that() {
    for (cause, max_nodes, evicts) in [
        (Cause::Repair, 1, true),
        (Cause::Repair, 14, false),
        (Cause::Drain { was_used: true }, 1, true),
        (Cause::Drain { was_used: false }, 1, false),
        (Cause::Settling, 1, false),
        (Cause::Improvement, 1, false),
    ] {
        let node = full_cache(max_nodes).await;
        let object = node.object(100);
        object.lose(node.member);
        let targets = [(0, node.pool.awake().await)];
        let cache = maintenance(&node);
        let moving = cache.relocate(&object, Destination::Members(&targets), cause);
        // The fake node has no other chunk to rebuild it from.
        moving.await.unwrap_err();
        assert_eq!(node.cache.peek(b"bystander").is_none(), evicts, "{cause:?}");
    }
}

#[tokio::test]
async fn rewrite_evicts_no_value_unless_it_is_forced_and_the_pool_cannot_grow() {
    for (cause, max_nodes) in [(Cause::Repair, 14), (Cause::Settling, 1)] {
        let node = full_cache(max_nodes).await;
        let object = node.object(100);
        let lost = MemberId(99);
        object.move_to(1, lost);
        object.lose(lost);
        node.insert(object.clone());
        let destination = Destination::Class(NodeClass::Memory);
        let moved = maintenance(&node)
            .relocate(&object, destination, cause)
            .await;
        assert!(node.cache.peek(b"bystander").is_some(), "{cause:?}");
        assert!(matches!(moved, Err(Error::OutOfMemory(_))), "{moved:?}");
    }
}
