//! What the tellers of directed worlds have in common.

use std::{sync::Arc, time::Duration};

use infinicache_host::simulation::{Barrier, range};
use infinicache_socket::simulation as network;
use tokio::time::{sleep, timeout};
use tracing::info;

use crate::{
    clients::ask_of,
    faults,
    history::{Completion, Invocation, Millis},
    platform::{self, end_run, start_run},
    successor,
    world::{Instance, Run, World, instance_address, run_address},
};

/// How long something may take that is waited for; the history goes on without it.
const PATIENCE: Duration = Duration::from_secs(60);

/// How often it is looked for.
const LOOK: Duration = Duration::from_millis(20);

pub(super) const GET: Invocation = Invocation::Get { key: 0 };
pub(super) const DELETE: Invocation = Invocation::Delete { key: 0 };

pub(super) fn set(key: u8) -> Invocation {
    Invocation::Set {
        key,
        value: 0,
        if_absent: false,
        after: 0,
    }
}

pub(super) async fn pause(from: Millis, to: Millis) {
    sleep(Duration::from_millis(range(from, to))).await;
}

/// Waits for something, but not for ever.
pub(super) async fn until(holds: impl Fn() -> bool) {
    let waiting = async {
        while !holds() {
            sleep(LOOK).await;
        }
    };
    let _ = timeout(PATIENCE, waiting).await;
}

/// Waits until a task has come to a barrier, but not for ever.
pub(super) async fn reached(barrier: &Barrier) -> bool {
    timeout(PATIENCE, barrier.reached()).await.is_ok()
}

/// A proxy whose nodes are all members.
pub(super) async fn begin(world: &Arc<World>) -> Run {
    platform::start(world);
    let run = start_run(world);
    until_well(world).await;
    run
}

/// Waits until the newest proxy leads and nothing is left to be done.
pub(super) async fn until_well(world: &Arc<World>) {
    let waiting = async {
        while faults::look(world).await.is_some() {
            sleep(LOOK).await;
        }
    };
    let _ = timeout(PATIENCE, waiting).await;
}

/// Waits until a proxy answers.
pub(super) async fn until_open(world: &World, run: &Run) {
    until(|| world.history().is_open(run.id) && world.has_read_log(run)).await;
}

/// Another run takes the place of one that is killed.
pub(super) fn start_after(world: &Arc<World>, run: &Run) -> Run {
    end_run(world, run);
    start_run(world)
}

/// The same, and has found out what there is.
pub(super) async fn succeed(world: &Arc<World>, run: &Run) -> Run {
    let next = start_after(world, run);
    until_open(world, &next).await;
    next
}

/// Asks a proxy, and waits for its answer.
pub(super) async fn ask(world: &Arc<World>, run: &Run, command: Invocation) -> Completion {
    let asked = ask_of(world, run, command).await;
    asked.unwrap_or(Completion::Unknown)
}

/// The instances that hold the value of a key.
pub(super) fn holders(world: &World, key: u8) -> Vec<Instance> {
    successor::holders(world, key)
}

/// A proxy and a node do not reach each other.
pub(super) fn part(run: &Run, node: &Instance) {
    info!(run = run.id, instance = node.id, "a node is cut off");
    network::part(run_address(run.id), instance_address(node.id));
}

pub(super) fn rejoin(run: &Run, node: &Instance) {
    info!(
        run = run.id,
        instance = node.id,
        "a node can be reached again"
    );
    network::rejoin(run_address(run.id), instance_address(node.id));
}

pub(super) fn instances(world: &World) -> Vec<Instance> {
    world.state().instances.values().cloned().collect()
}
