//! Scenarios in which chunks move because nodes leave or are lost.

use std::{sync::Arc, time::Duration};

use infinicache_host::simulation::Barrier;
use infinicache_socket::simulation as network;
use infinicache_wire::{Reply, Request};

use super::stage::{
    DELETE, GET, ask, begin, fail_over, holders, instances, part, pause, reached, rejoin, set,
    start_after, until_healthy,
};
use crate::{
    clients::spawn_command,
    draw::{chance, one_of},
    history::Invocation,
    platform::{kill_node, start_node},
    successor::inventory_of,
    world::{Instance, Run, World},
};

/// A value is deleted while one of its chunks is rebuilt.
pub(super) async fn deleted_in_repair(world: &Arc<World>) {
    let run = begin(world).await;
    ask(world, &run, set(0)).await;
    let before = Barrier::new(&run.process, "complete_rebuilt");
    let after = Barrier::new(&run.process, "enter_rebuilt");
    if let Some(holder) = holders(world, 0).first() {
        kill_node(world, holder);
    }
    reached(&before).await;
    ask(world, &run, DELETE).await;
    drop(before);
    pause(10, 500).await;
    spawn_command(world, &run, GET);
    pause(500, 1_000).await;
    drop(after);
}

/// A value's expiry changes, and then one of its chunks is rebuilt. The value must still expire
/// under a new leader whose clock is behind.
pub(super) async fn expiry_in_repair(world: &Arc<World>) {
    let run = begin(world).await;
    ask(world, &run, set(0)).await;
    let after = 15_000;
    ask(world, &run, Invocation::Expire { key: 0, after }).await;
    if let Some(holder) = holders(world, 0).first() {
        kill_node(world, holder);
    }
    until_healthy(world).await;
    ask(world, &run, GET).await;
    let next = fail_over(world, &run).await;
    pause(after + 3_000, after + 6_000).await;
    ask(world, &next, GET).await;
}

/// A chunk is evacuated from a departing node, which still holds it when the value gets an expiry
/// and is then deleted.
pub(super) async fn moved(world: &Arc<World>) {
    let run = begin(world).await;
    ask(world, &run, set(0)).await;
    let before_free = Barrier::new(&run.process, "let_go");
    if let Some(holder) = holders(world, 0).first() {
        holder.term.cancel();
    }
    reached(&before_free).await;
    ask(
        world,
        &run,
        Invocation::Expire {
            key: 0,
            after: 15_000,
        },
    )
    .await;
    ask(world, &run, DELETE).await;
}

/// All holders of a value have said goodbye, and their links break before they have handed it over. Their successors
/// may join before or after that.
pub(super) async fn broken_drain(world: &Arc<World>) {
    let run = begin(world).await;
    ask(world, &run, set(0)).await;
    let before = Barrier::new(&run.process, "complete_rebuilt");
    interrupt_drain(world, &run).await;
    pause(100, 1_000).await;
    drop(before);
    until_healthy(world).await;
    ask(world, &run, GET).await;
}

/// Like [`broken_drain`], while a new leader fills its catalog.
pub(super) async fn broken_drain_in_recovery(world: &Arc<World>) {
    let run = begin(world).await;
    ask(world, &run, set(0)).await;
    let next = start_after(world, &run);
    let before = Barrier::new(&next.process, "adopt");
    reached(&before).await;
    interrupt_drain(world, &next).await;
    pause(0, 1_000).await;
    drop(before);
    until_healthy(world).await;
    ask(world, &next, GET).await;
}

/// Terminates the holders of the first key. Then resets their connections, and keeps them from `run` for a while.
async fn interrupt_drain(world: &Arc<World>, run: &Run) {
    let leaving = holders(world, 0);
    leaving.iter().for_each(|node| node.term.cancel());
    if chance(50) {
        for node in &leaving {
            start_node(world, node.name);
        }
    }
    pause(300, 1_000).await;
    for (id, ends) in network::connections() {
        let has_end = |node: &Instance| ends.iter().any(|end| end.ip() == node.process.address());
        if leaving.iter().any(has_end) {
            network::sever(id, [Duration::from_millis(10); 2]);
        }
    }
    // Wakes now reach the successors, which may join before the old instances have reconnected.
    leaving.iter().for_each(|node| part(run, node));
    pause(0, 2_000).await;
    leaving.iter().for_each(|node| rejoin(run, node));
}

/// A node has a stray copy of a value's other chunk, as after a substitute that was not freed yet. That chunk's holder then
/// dies together with the leader. The final audit requires that the chunks end up on two nodes again.
pub(super) async fn stray_chunk(world: &Arc<World>) {
    let run = begin(world).await;
    ask(world, &run, set(0)).await;
    let [keeper, dying] = &holders(world, 0)[..] else {
        return;
    };
    let (Some(source), Some(target)) = (dying.inside.get(), keeper.inside.get()) else {
        return;
    };
    for entry in inventory_of(source) {
        let (chunk, unit, want) = (entry.chunk, 0, u32::MAX);
        if let Reply::Done { bytes, checksum } = source.call(Request::Get { chunk, unit, want }) {
            target.call(Request::Put {
                chunk,
                unit,
                checksum,
                bytes,
            });
            target.call(Request::Finish {
                chunk,
                units: entry.units,
                label: entry.label,
            });
        }
    }
    kill_node(world, dying);
    let next = fail_over(world, &run).await;
    ask(world, &next, GET).await;
}

/// Two nodes of a write fail, and their substitutes are chosen concurrently.
pub(super) async fn substitutes(world: &Arc<World>) {
    let run = begin(world).await;
    let before = Barrier::new(&run.process, "substitute");
    let mut nodes = instances(world);
    for _ in 0..2 {
        let victim = one_of(&nodes);
        nodes.retain(|it| it.id != victim.id);
        victim.process.freeze();
    }
    let writing = spawn_command(world, &run, set(0));
    if reached(&before).await {
        pause(500, 3_000).await;
    }
    drop(before);
    let _ = writing.await;
}
