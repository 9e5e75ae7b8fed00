//! A random scenario in which nodes leave a cache whose memory is full of values that may be evicted.
//!
//! The disks could hold everything, and no client writes while nodes leave. So a value that disappears was evicted for
//! a write, a repair or a drain that had no need to.

use std::sync::Arc;

use infinicache_host::simulation::range;
use tracing::info;

use super::{
    any_client as client,
    hosts::{Outcome, eventually, send},
    stage::{instances, pause},
};
use crate::{
    draw::{chance, one_of},
    faults,
    history::BUCKET,
    platform,
    swarm::{Size, Swarm},
    world::World,
};

/// Returns a random pool with a host for each node, so that any one can stay away.
pub(super) fn swarm() -> Swarm {
    let (data, parity) = one_of(&[(2, 1), (2, 2)]);
    let disks = data + parity + one_of(&[0, 1]);
    let memory_nodes = data + parity + one_of(&[0, parity]);
    Swarm {
        disks,
        node_memory: 1 << 20,
        node_disk: 8 << 20,
        hosts: "abcdefghijkl",
        ..Swarm::directed((memory_nodes + disks, data, parity), Size::Small)
    }
}

pub(super) async fn run(world: Arc<World>) -> Outcome {
    platform::start(&world);
    platform::start_proxy(&world);
    let values = fill(&world).await?;
    pause(5_000, 5_001).await;

    let swarm = &world.swarm;
    let are_disks_short = chance(50);
    if are_disks_short {
        world.drives.leave_spare(one_of(&[0, 100 << 10, 500 << 10]));
        pause(3_000, 3_001).await;
    }
    let mut nodes = instances(&world);
    nodes.retain(|node| swarm.has_disk(node.name) == are_disks_short);
    // A node that is drained for good has no successor, so a rescue may evict for the values that it would lose.
    let (stay_away, are_drained) = one_of(&[(true, false), (false, false), (false, true)]);
    info!(are_disks_short, stay_away, are_drained, "nodes leave");
    for _ in 0..range(1, swarm.parity as u64 + 1).min(nodes.len() as u64) {
        let node = nodes.swap_remove(range(0, nodes.len() as u64) as usize);
        if stay_away {
            world.state().dead_hosts.extend(swarm.host(node.name));
        }
        if are_drained {
            platform::start_node(&world, node.name);
            node.term.cancel();
        } else {
            platform::kill_node(&world, &node);
        }
    }
    // Beyond the time after which values are re-encoded for the nodes that remain.
    pause(70_000, 70_001).await;
    world.state().dead_hosts.clear();
    // Beyond the wakes that are under way. Disks that merely lack nodes are too small, and may evict.
    pause(40_000, 40_001).await;
    world.drives.mend();
    faults::until_healthy(&world).await;

    for (key, value) in values {
        if eventually(|| client::read(&world, &key)).await?.as_deref() != Some(&value) {
            return Err(format!("{key} is gone, although the cache has room for it"));
        }
    }
    send(&world, &[b"FLUSHALL"]).await?;
    Ok(())
}

/// Writes about twice what the memory holds, and returns the keys with their values.
async fn fill(world: &Arc<World>) -> Outcome<Vec<(String, Vec<u8>)>> {
    let swarm = &world.swarm;
    let memory = (swarm.names - swarm.disks) as u64 * swarm.node_memory;
    let mut left = 2 * memory * swarm.data as u64 / (swarm.data + swarm.parity) as u64;
    let mut values = Vec::new();
    while left > 0 {
        let (number, size) = (values.len() as u64, range(70 << 10, 200 << 10));
        let key = format!("{BUCKET}/value-{number}");
        values.push(client::write_stamped(world, key, number, size).await?);
        left = left.saturating_sub(size);
    }
    Ok(values)
}
