//! Scenarios in which nodes become unresponsive and return.

use std::sync::Arc;

use infinicache_host::simulation::Barrier;

use super::stage::{
    DELETE, GET, ask, begin, fail_over, holders, instances, part, pause, reached, rejoin, set,
    start_after, until_healthy,
};
use crate::{
    clients::spawn_command,
    draw::chance,
    history::{Completion, Invocation},
    world::World,
};

/// A node is partitioned when its value is deleted. It then rejoins, or a new leader reaches it.
pub(super) async fn missed_delete(world: &Arc<World>) {
    let run = begin(world).await;
    ask(world, &run, set(0)).await;
    let held = holders(world, 0);
    let Some(silent) = held.first() else { return };
    part(&run, silent);
    ask(world, &run, DELETE).await;
    if chance(50) {
        let next = fail_over(world, &run).await;
        ask(world, &next, GET).await;
    } else {
        rejoin(&run, silent);
        until_healthy(world).await;
        ask(world, &run, GET).await;
    }
}

/// A node is partitioned, and its value is deleted before the view without it is stored. It may have expired by then,
/// through a change that the node has missed too.
pub(super) async fn unstored_removal(world: &Arc<World>) {
    let run = begin(world).await;
    ask(world, &run, set(0)).await;
    let _unstored = Barrier::new(&run.process, "store_view");
    if let Some(silent) = holders(world, 0).first() {
        part(&run, silent);
    }
    if chance(50) {
        // Long enough for the node to be declared lost.
        pause(8_000, 10_000).await;
    } else if chance(50) {
        spawn_command(world, &run, Invocation::Expire { key: 0, after: 300 });
        pause(50, 200).await;
    }
    ask(world, &run, DELETE).await;
}

/// A node that was declared lost returns with a value that has since been deleted.
pub(super) async fn back_from_loss(world: &Arc<World>) {
    let run = begin(world).await;
    ask(world, &run, set(0)).await;
    let held = holders(world, 0);
    let Some(lost) = held.first() else { return };
    part(&run, lost);
    pause(8_000, 10_000).await;
    ask(world, &run, DELETE).await;
    let welcome = Barrier::new(&run.process, "welcome");
    rejoin(&run, lost);
    reached(&welcome).await;
    lost.process.freeze();
    drop(welcome);
    pause(100, 1_000).await;
    ask(world, &run, GET).await;
}

/// More nodes are temporarily unresponsive than the parity tolerates.
pub(super) async fn many_silent(world: &Arc<World>) {
    let run = begin(world).await;
    // Write concurrently, so that both values are placed on the same nodes.
    let other = spawn_command(world, &run, set(1));
    ask(world, &run, set(0)).await;
    let _ = other.await;
    let silent = holders(world, 0);
    silent.iter().for_each(|it| it.process.freeze());
    spawn_command(world, &run, set(1));
    pause(3_000, 5_000).await;
    spawn_command(world, &run, GET);
    pause(5_000, 7_000).await;
    silent.iter().for_each(|it| it.process.thaw());
    until_healthy(world).await;
    ask(world, &run, GET).await;
}

/// All holders of a value are unresponsive while a new leader fills its catalog.
pub(super) async fn silent_in_recovery(world: &Arc<World>) {
    let run = begin(world).await;
    ask(world, &run, set(0)).await;
    let next = start_after(world, &run);
    let before = Barrier::new(&next.process, "adopt");
    reached(&before).await;
    let silent = holders(world, 0);
    silent.iter().for_each(|node| node.process.freeze());
    // Long enough for them to be suspected.
    pause(8_000, 10_000).await;
    silent.iter().for_each(|node| node.process.thaw());
    drop(before);
    until_healthy(world).await;
    ask(world, &next, GET).await;
}

/// A whole far class is unresponsive. Values in memory must still be served, also by a new leader.
pub(super) async fn silent_class(world: &Arc<World>) {
    let run = begin(world).await;
    ask(world, &run, set(0)).await;
    let mut far = instances(world);
    far.retain(|it| world.swarm.has_disk(it.name));
    far.iter().for_each(|it| it.process.freeze());
    pause(4_000, 5_000).await;
    let written = ask(world, &run, set(0)).await;
    let next = fail_over(world, &run).await;
    let read = ask(world, &next, GET).await;
    if !matches!((&written, &read), (Completion::Done, Completion::Value(_))) {
        world.violation(format!(
            "SET gave {written:?} and GET {read:?}, although all memory nodes are healthy"
        ));
    }
    far.iter().for_each(|it| it.process.thaw());
}

/// The proxy freezes for longer than the timeout for unresponsive nodes.
pub(super) async fn frozen_proxy(world: &Arc<World>) {
    let run = begin(world).await;
    ask(world, &run, set(0)).await;
    run.process.freeze();
    pause(11_000, 14_000).await;
    run.process.thaw();
    pause(1_000, 3_000).await;
    ask(world, &run, GET).await;
}

/// A node responds again while a delete is waiting for the view without it to be stored.
pub(super) async fn back_too_soon(world: &Arc<World>) {
    let run = begin(world).await;
    ask(world, &run, set(0)).await;
    let held = holders(world, 0);
    let Some(silent) = held.first() else { return };
    silent.process.freeze();
    let unstored = Barrier::new(&run.process, "store_view");
    let deleting = spawn_command(world, &run, DELETE);
    reached(&unstored).await;
    silent.process.thaw();
    pause(1_500, 3_000).await;
    drop(unstored);
    let answer = deleting.await;
    if !matches!(answer, Ok(Completion::Done)) {
        world.violation(format!(
            "a delete ended with {answer:?} although all nodes are healthy"
        ));
    }
}
