//! Wakes nodes ahead of demand, so that writes rarely wait for a cold start.

use std::time::Duration;

use infinicache_host::clock;
use infinicache_objects::AwakeHosts;
use infinicache_pool::{HostId, Usable};
use infinicache_wire::NodeClass;

use crate::maintenance::Maintenance;

const TICK: Duration = Duration::from_millis(200);

/// Wakes as many nodes as the pool's growth requires. Never returns.
pub(crate) async fn run(cache: Maintenance) {
    let growth = &cache.growth;
    let availability = cache.nodes.availability();
    loop {
        growth.until_nodes_wanted(clock::until_tick(TICK)).await;
        growth.observe_startup();
        if cache.objects.check_open().is_err() {
            continue;
        }
        let (to_wake, wanted) = growth.update(|it| (it.nodes_to_wake(), it.wanted_nodes()));
        cache.metrics.set_pool_size(growth.width(), wanted);
        if to_wake == 0 {
            continue;
        }
        let mut sleeping = availability.usable_in(NodeClass::Memory);
        sleeping.retain(|node| node.member.is_none());
        let hosts = AwakeHosts::of(&cache.nodes, NodeClass::Memory).all;
        let neighbors = |node: &Usable| hosts.on(HostId::of(&node.site.host));
        sleeping.sort_by_key(|node| (node.doubtful, !node.waking, neighbors(node)));
        for node in sleeping.iter().take(to_wake) {
            // This starts the wake without waiting for it.
            availability.ensure(node.node, clock::now()).await;
        }
    }
}
