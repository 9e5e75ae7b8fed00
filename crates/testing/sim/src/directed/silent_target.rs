//! A scenario in which a node freezes while a full pool moves chunks to it.
//!
//! Each move that is under way may time out. No further one may start, because writes and repairs wait for them.

use std::sync::Arc;

use infinicache_host::simulation::{Barrier, range};

use super::{
    hosts::{Outcome, send},
    stage::{instances, pause, reached, until_open},
};
use crate::{
    faults,
    history::{Millis, now},
    platform,
    swarm::{Size, Swarm},
    values::stamped,
    world::World,
};

/// The host that starts late.
const LATE_HOST: char = 'd';

/// The number of values, which is more than the first three nodes hold.
const VALUES: u64 = 120;

/// The number of writes that are timed once the new node is lost.
const LATER_WRITES: u64 = 15;

/// The limit on their median time. It is below the time for which a write waits for room.
const MAX_MEDIAN_WRITE: Millis = 2_500;

pub(super) fn swarm() -> Swarm {
    Swarm {
        node_memory: 2 << 20,
        hosts: "abcd",
        ..Swarm::directed((4, 2, 1), Size::Small)
    }
}

pub(super) async fn run(world: Arc<World>) -> Outcome {
    world.state().dead_hosts.insert(LATE_HOST);
    platform::start(&world);
    let run = platform::start_proxy(&world);
    until_open(&world, &run).await;
    for number in 0..VALUES {
        write(&world, number).await?;
    }
    faults::until_healthy(&world).await;

    let before = Barrier::new(&run.process, "complete_rebuilt");
    world.state().dead_hosts.clear();
    let is_late = |name| world.swarm.host(name) == Some(LATE_HOST);
    // Only a write wakes the new node.
    for number in VALUES..2 * VALUES {
        if instances(&world).iter().any(|node| is_late(node.name)) {
            break;
        }
        pause(1_000, 2_000).await;
        write(&world, number).await?;
    }
    if !reached(&before).await {
        return Err("no chunk moved to the new node".into());
    }
    let mut late = instances(&world);
    late.retain(|node| is_late(node.name));
    late.iter().for_each(|node| node.process.freeze());
    drop(before);

    // Long enough for the node to be declared lost, and for the last move to time out.
    pause(15_000, 15_001).await;
    let mut times = Vec::new();
    for number in 2 * VALUES..2 * VALUES + LATER_WRITES {
        let began = now();
        write(&world, number).await?;
        times.push(now() - began);
    }
    // Single writes also meet the random delays of the simulation.
    times.sort_unstable();
    if times[times.len() / 2] > MAX_MEDIAN_WRITE {
        return Err(format!(
            "writes wait for room although a node is lost: {times:?} ms"
        ));
    }
    late.iter().for_each(|node| node.process.thaw());
    send(&world, &[b"FLUSHALL"]).await?;
    Ok(())
}

async fn write(world: &World, number: u64) -> Outcome {
    let value = stamped(number, range(36_000, 44_000) as usize);
    let key = format!("value-{number}");
    send(world, &[b"SET", key.as_bytes(), &value])
        .await
        .map(drop)
}
