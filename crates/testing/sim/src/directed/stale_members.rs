//! Scenarios in which a leader continues without half of its members or more, and a later one finds
//! those members.

use std::sync::Arc;

use infinicache_host::task;

use super::{
    hosts::eventually,
    replicas::begin_with_members,
    stage::{
        DELETE, GET, ask, elections, holders, instances, part, pause, set, start_after, until,
        until_healthy, until_open,
    },
};
use crate::{
    faults::{heal_partitions, partition_from_nodes},
    history::{Completion, Invocation},
    platform::{kill_node, kill_proxy},
    world::{Instance, Run, World},
};

/// A pool of two nodes, whose leader has deleted all values without one of them.
struct Halves {
    leader: Run,
    stale: Instance,
    current: Instance,
}

async fn delete_without_one_holder(world: &Arc<World>) -> Option<Halves> {
    world.witness.make_reliable(20);
    let [first, leader] = begin_with_members(world).await;
    ask(world, &first, set(0)).await;
    until_healthy(world).await;
    let [stale, current] = <[Instance; 2]>::try_from(holders(world, 0)).ok()?;
    part(&leader, &stale);
    kill_proxy(world, &first);
    until_open(world, &leader).await;
    ask(world, &leader, DELETE).await;
    ask(world, &leader, Invocation::Delete { key: 1 }).await;
    Some(Halves {
        leader,
        stale,
        current,
    })
}

/// Waits until `run` has begun more than `count` elections. Returns `false` on timeout.
async fn campaigns_again(run: &Run, count: u64) -> bool {
    let campaigned = eventually(|| async {
        if elections(run).await > Some(count) {
            Ok(())
        } else {
            Err("no new election".to_owned())
        }
    });
    campaigned.await.is_ok()
}

/// Heals the partition of a candidate that reaches only the stale node, and reads the deleted key.
async fn read_after_partition(world: &Arc<World>, candidate: &Run) {
    // Longer than recovery waits for one missing member, but not until it starts empty.
    pause(5_000, 6_000).await;
    heal_partitions(world);
    until_open(world, candidate).await;
    ask(world, candidate, GET).await;
}

/// The next leader at first reaches only the node that has missed a delete.
pub(super) async fn stale_half(world: &Arc<World>) {
    let Some(halves) = delete_without_one_holder(world).await else {
        return;
    };
    let next = start_after(world, &halves.leader);
    part(&next, &halves.current);
    campaigns_again(&next, 0).await;
    read_after_partition(world, &next).await;
}

/// Like [`stale_half`], but the next leader's first read of the witness fails.
pub(super) async fn late_witness(world: &Arc<World>) {
    let Some(halves) = delete_without_one_holder(world).await else {
        return;
    };
    let next = start_after(world, &halves.leader);
    part(&next, &halves.current);
    world.witness.cut_off(&next.process);
    campaigns_again(&next, 0).await;
    let witness = world.witness.clone();
    task::spawn(async move {
        // The witness returns before or after the candidate has chosen its view.
        pause(100, 8_000).await;
        witness.mend();
    });
    read_after_partition(world, &next).await;
}

/// The next leader's clock is behind, and it reaches only a new node, which knows no earlier epoch.
/// The stale node must remain ignored, and the views of the new pool must not be.
pub(super) async fn slow_clock(world: &Arc<World>) {
    let Some(halves) = delete_without_one_holder(world).await else {
        return;
    };
    let next = start_after(world, &halves.leader);
    kill_node(world, &halves.current);
    partition_from_nodes(world, [(next.id, halves.stale.name)]);
    until_open(world, &next).await;
    ask(world, &next, GET).await;
    kill_node(world, &halves.stale);
    heal_partitions(world);
    until_healthy(world).await;
    ask(world, &next, set(0)).await;
}

/// A leader reaches only a new node, and starts empty. The next one reaches only a node of the earlier pool.
pub(super) async fn empty_start(world: &Arc<World>) {
    world.witness.make_reliable(20);
    let [first, second] = begin_with_members(world).await;
    ask(world, &first, set(0)).await;
    until_healthy(world).await;
    let Ok([stale, replaced]) = <[Instance; 2]>::try_from(holders(world, 0)) else {
        return;
    };
    partition_from_nodes(world, [(second.id, stale.name)]);
    kill_proxy(world, &first);
    kill_node(world, &replaced);
    until_open(world, &second).await;
    ask(world, &second, DELETE).await;
    // So that the witness names members again.
    ask(world, &second, set(1)).await;
    let third = start_after(world, &second);
    partition_from_nodes(world, [(third.id, replaced.name)]);
    until_open(world, &third).await;
    heal_partitions(world);
    ask(world, &third, GET).await;
}

/// Returns the only proxy of a pool in which all nodes hold a chunk of key 1.
async fn begin_with_all_members(world: &Arc<World>) -> Run {
    world.witness.make_reliable(20);
    let [leader, other] = begin_with_members(world).await;
    // A node whose first wake has failed is no member yet.
    for _ in 0..20 {
        if holders(world, 1).len() == world.swarm.names {
            break;
        }
        ask(world, &leader, set(1)).await;
        until_healthy(world).await;
    }
    kill_proxy(world, &other);
    leader
}

/// A leader presumes all members dead, and deletes a key with a new one. The next leader at first reaches only a
/// majority of the earlier members.
pub(super) async fn all_stale(world: &Arc<World>) {
    let leader = begin_with_all_members(world).await;
    let stale = instances(world);
    stale.iter().for_each(|node| part(&leader, node));
    // Longer than `--node-dead-after`.
    pause(13_000, 15_000).await;
    kill_node(world, &stale[0]);
    // This wakes the node's replacement. The write itself may still be waiting for the other nodes when it times out.
    ask(world, &leader, set(0)).await;
    let deleted = ask(world, &leader, Invocation::Delete { key: 1 }).await;
    let is_deleted = matches!(deleted, Completion::Deleted | Completion::Absent);
    let mut current = instances(world);
    current.retain(|node| stale.iter().all(|it| it.id != node.id));
    let next = start_after(world, &leader);
    current.iter().for_each(|node| part(&next, node));
    campaigns_again(&next, 0).await;
    read_after_partition(world, &next).await;
    let read = ask(world, &next, Invocation::Get { key: 1 }).await;
    if is_deleted && matches!(read, Completion::Value(_)) {
        world.violation("a deleted value has returned with members that were presumed dead".into());
    }
}

/// A leader continues with one of three members. The next one reaches only the other two, and takes
/// over without the witness. It must step down when it finds the record.
pub(super) async fn stale_majority(world: &Arc<World>) {
    let leader = begin_with_all_members(world).await;
    let [current, stale @ ..] = &instances(world)[..] else {
        return;
    };
    let min_view = world.witness.min_view();
    stale.iter().for_each(|node| part(&leader, node));
    until(|| world.witness.min_view() > min_view).await;
    // The next leader steps down anyway until the record names members again.
    pause(500, 1_000).await;
    let next = start_after(world, &leader);
    part(&next, current);
    world.witness.cut_off(&next.process);
    until_open(world, &next).await;
    if !world.history().is_open(next.id) {
        return world.violation("a takeover with a majority waits for the witness".into());
    }
    let before = elections(&next).await.unwrap_or_default();
    world.witness.mend();
    if !campaigns_again(&next, before).await {
        world.violation("a leader with stale members has replaced the record".into());
    }
}
