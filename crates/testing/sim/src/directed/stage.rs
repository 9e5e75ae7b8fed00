//! Helpers shared by the scripts of directed scenarios.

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

/// Timeout of each wait. The script continues when it expires.
// RENAME PATIENCE WAIT_TIMEOUT
const PATIENCE: Duration = Duration::from_secs(60);

/// Polling interval of each wait.
// RENAME LOOK POLL_INTERVAL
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

/// Waits until `holds` returns true, or until the timeout.
pub(super) async fn until(holds: impl Fn() -> bool) {
    let waiting = async {
        while !holds() {
            sleep(LOOK).await;
        }
    };
    let _ = timeout(PATIENCE, waiting).await;
}

/// Waits until a task reaches `barrier`. Returns `false` on timeout.
pub(super) async fn reached(barrier: &Barrier) -> bool {
    timeout(PATIENCE, barrier.reached()).await.is_ok()
}

/// Starts a proxy and waits until all nodes are members.
pub(super) async fn begin(world: &Arc<World>) -> Run {
    platform::start(world);
    let run = start_run(world);
    until_well(world).await;
    run
}

/// Waits until the pool has a leader and no pending repairs, deletes or view changes.
// RENAME until_well until_healthy
pub(super) async fn until_well(world: &Arc<World>) {
    let waiting = async {
        while faults::look(world).await.is_some() {
            sleep(LOOK).await;
        }
    };
    let _ = timeout(PATIENCE, waiting).await;
}

/// Waits until a proxy has finished recovery and serves requests.
pub(super) async fn until_open(world: &World, run: &Run) {
    until(|| world.history().is_open(run.id) && world.has_read_log(run)).await;
}

/// Kills `run` and starts a new proxy.
pub(super) fn start_after(world: &Arc<World>, run: &Run) -> Run {
    end_run(world, run);
    start_run(world)
}

/// Kills `run`, starts a new proxy and waits until it has finished recovery.
// RENAME succeed fail_over
pub(super) async fn succeed(world: &Arc<World>, run: &Run) -> Run {
    let next = start_after(world, run);
    until_open(world, &next).await;
    next
}

/// Sends a command to a proxy and waits for the outcome.
pub(super) async fn ask(world: &Arc<World>, run: &Run, command: Invocation) -> Completion {
    let asked = ask_of(world, run, command).await;
    asked.unwrap_or(Completion::Unknown)
}

/// Returns the instances that hold chunks of a key.
pub(super) fn holders(world: &World, key: u8) -> Vec<Instance> {
    successor::holders(world, key)
}

/// Partitions a proxy from a node.
pub(super) fn part(run: &Run, node: &Instance) {
    info!(run = run.id, instance = node.id, "node partitioned");
    network::part(run_address(run.id), instance_address(node.id));
}

pub(super) fn rejoin(run: &Run, node: &Instance) {
    info!(run = run.id, instance = node.id, "node partition healed");
    network::rejoin(run_address(run.id), instance_address(node.id));
}

pub(super) fn instances(world: &World) -> Vec<Instance> {
    world.state().instances.values().cloned().collect()
}
