//! Nodes are not heard, and come back.

use std::sync::Arc;

use infinicache_host::simulation::Barrier;

use super::stage::{
    DELETE, GET, ask, begin, holders, instances, part, pause, reached, rejoin, set, succeed,
    until_well,
};
use crate::{clients::ask_of, draw::chance, history::Completion, world::World};

/// A node is not heard when its value is deleted. Then it comes back, or a new run hears it.
pub(super) async fn missed_delete(world: &Arc<World>) {
    let run = begin(world).await;
    ask(world, &run, set(0)).await;
    let held = holders(world, 0);
    let Some(silent) = held.first() else { return };
    part(&run, silent);
    ask(world, &run, DELETE).await;
    if chance(50) {
        let next = succeed(world, &run).await;
        ask(world, &next, GET).await;
    } else {
        rejoin(&run, silent);
        until_well(world).await;
        ask(world, &run, GET).await;
    }
}

/// A node is not heard, and the view without it is not stored when its value is deleted.
pub(super) async fn unstored_removal(world: &Arc<World>) {
    let run = begin(world).await;
    ask(world, &run, set(0)).await;
    let _unstored = Barrier::new(&run.process, "store_view");
    if let Some(silent) = holders(world, 0).first() {
        part(&run, silent);
    }
    if chance(50) {
        // It is taken for lost.
        pause(8_000, 10_000).await;
    }
    ask(world, &run, DELETE).await;
}

/// A node that was taken for lost comes back with a value that was deleted since.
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

/// More nodes are silent for a while than values can do without.
pub(super) async fn many_silent(world: &Arc<World>) {
    let run = begin(world).await;
    // Together, so that they go to the same nodes.
    let other = ask_of(world, &run, set(1));
    ask(world, &run, set(0)).await;
    let _ = other.await;
    let silent = holders(world, 0);
    silent.iter().for_each(|it| it.process.freeze());
    ask_of(world, &run, set(1));
    pause(3_000, 5_000).await;
    ask_of(world, &run, GET);
    pause(5_000, 7_000).await;
    silent.iter().for_each(|it| it.process.thaw());
    until_well(world).await;
    ask(world, &run, GET).await;
}

/// A far class is silent as a whole. What is in memory is served on, by the next run too.
pub(super) async fn silent_class(world: &Arc<World>) {
    let run = begin(world).await;
    ask(world, &run, set(0)).await;
    let mut far = instances(world);
    far.retain(|it| world.swarm.has_disk(it.name));
    far.iter().for_each(|it| it.process.freeze());
    pause(4_000, 5_000).await;
    let written = ask(world, &run, set(0)).await;
    let next = succeed(world, &run).await;
    let read = ask(world, &next, GET).await;
    if !matches!((&written, &read), (Completion::Done, Completion::Value(_))) {
        world.violation(format!(
            "{written:?} and {read:?}, though all nodes in memory are well"
        ));
    }
    far.iter().for_each(|it| it.process.thaw());
}

/// The proxy freezes for longer than nodes may be silent.
pub(super) async fn frozen_proxy(world: &Arc<World>) {
    let run = begin(world).await;
    ask(world, &run, set(0)).await;
    run.process.freeze();
    pause(11_000, 14_000).await;
    run.process.thaw();
    pause(1_000, 3_000).await;
    ask(world, &run, GET).await;
}

/// A node answers again before the view without it is stored, for which a delete waits.
pub(super) async fn back_too_soon(world: &Arc<World>) {
    let run = begin(world).await;
    ask(world, &run, set(0)).await;
    let held = holders(world, 0);
    let Some(silent) = held.first() else { return };
    silent.process.freeze();
    let unstored = Barrier::new(&run.process, "store_view");
    let deleting = ask_of(world, &run, DELETE);
    reached(&unstored).await;
    silent.process.thaw();
    pause(1_500, 3_000).await;
    drop(unstored);
    let answer = deleting.await;
    if !matches!(answer, Ok(Completion::Done)) {
        world.violation(format!(
            "a delete is answered {answer:?} though all nodes are well"
        ));
    }
}
