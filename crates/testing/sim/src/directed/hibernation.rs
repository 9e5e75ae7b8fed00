//! Scenarios in which two replicas scale their nodes to zero, or start without any.

use std::sync::Arc;

use futures_util::future::join_all;
use infinicache_socket::simulation::register_name;

use super::{
    replicas::begin,
    stage::{DELETE, GET, ask, elections, instances, pause, set, until, until_healthy, until_open},
};
use crate::{
    draw::one_of,
    history::{Millis, now},
    platform::{self, PROXIES, kill_proxy, name_proxies, start_proxy},
    world::World,
};

/// The time within which a cache without members must open. It is less than `--failover-after`.
const START_TIME: Millis = 1_000;

/// Nodes that stop because they are empty must cause no election, and must stay stopped.
pub(super) async fn scale_to_zero(world: &Arc<World>) {
    // A busy API server responds later than a follower would campaign.
    world.witness.make_reliable(250);
    let runs = begin(world).await;
    pause(2_000, 3_000).await;
    let before = join_all(runs.iter().map(elections)).await;
    for cycle in 0..20 {
        ask(world, &one_of(&runs), set(0)).await;
        until(|| instances(world).len() == world.swarm.names).await;
        until_healthy(world).await;
        ask(world, &one_of(&runs), DELETE).await;
        pause(1_000, 1_500).await;
        let started = world.state().made_instances;
        for node in instances(world) {
            node.term.cancel();
            if cycle % 2 == 1 {
                pause(0, 500).await;
            }
        }
        pause(3_000, 7_000).await;
        if join_all(runs.iter().map(elections)).await != before {
            return world.violation(format!(
                "scaling to zero caused an election in cycle {cycle}"
            ));
        }
        if world.state().made_instances != started {
            return world.violation(format!("scaling to zero started a node in cycle {cycle}"));
        }
    }
}

/// A takeover must leave the nodes asleep, however long the witness takes to reply.
pub(super) async fn sleeping_takeover(world: &Arc<World>) {
    world.witness.make_reliable(20);
    let [leader, other] = begin(world).await;
    pause(2_000, 3_000).await;
    let started = world.state().made_instances;
    world.witness.cut_off(&other.process);
    kill_proxy(world, &leader);
    pause(5_000, 30_000).await;
    world.witness.mend();
    until_open(world, &other).await;
    if world.state().made_instances != started {
        return world.violation("a takeover woke the nodes of a sleeping cache".into());
    }
    ask(world, &other, set(0)).await;
    ask(world, &other, GET).await;
}

/// One replica must lead immediately, and the other must leave its nodes alone.
pub(super) async fn cold_start(world: &Arc<World>) {
    world.witness.make_reliable(20);
    platform::start(world);
    let mut runs = Vec::new();
    for _ in 0..2 {
        runs.push(start_proxy(world));
        register_name(PROXIES, Vec::new());
        pause(0, 100).await;
    }
    until(|| runs.iter().any(|it| world.history().is_open(it.id))).await;
    if now() > runs[0].started + START_TIME {
        return world.violation(format!("a cache without members opened after {} ms", now()));
    }
    runs.sort_by_key(|it| !world.history().is_open(it.id));
    ask(world, &runs[0], set(0)).await;
    pause(8_000, 10_000).await;
    if world.is_fenced(&runs[0]) || elections(&runs[1]).await > Some(1) {
        world.violation("a replica without peers competed with a working leader".into());
    }
    // A drain replaces a proxy while the leader has members.
    for _ in 0..3 {
        let late = start_proxy(world);
        register_name(PROXIES, Vec::new());
        pause(4_000, 6_000).await;
        if elections(&late).await > Some(0) {
            return world
                .violation("a new replica campaigned against a leader with members".into());
        }
    }
    name_proxies(world);
    ask(world, &runs[1], GET).await;
}
