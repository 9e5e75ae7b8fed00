//! Scenarios in which values are parked in the backing store and restored.

use std::sync::Arc;

use infinicache_host::simulation::Barrier;

use super::stage::{
    DELETE, GET, ask, begin, fail_over, holders, instances, part, pause, reached, set, start_after,
    until, until_open,
};
use crate::{
    clients::spawn_command,
    draw::one_of,
    history::{Completion, Invocation},
    platform::{kill_node, start_proxy},
    swarm::{Size, StoreUse, Swarm},
    world::{Run, World},
};

const EXPIRE: Invocation = Invocation::Expire {
    key: 0,
    after: 900_000,
};

pub(super) fn swarm(park_after: &'static str) -> Swarm {
    let store = Some(StoreUse {
        park_after,
        checkpoint_every: 1,
        objects: 100,
        faults: 0,
    });
    Swarm {
        store,
        ..Swarm::directed((3, 2, 1), one_of(&[Size::Small, Size::Medium]))
    }
}

/// Starts a proxy, writes a value and waits until it is parked.
async fn begin_parked(world: &Arc<World>) -> Run {
    let run = begin(world).await;
    ask(world, &run, set(0)).await;
    until(|| holders(world, 0).is_empty()).await;
    run
}

/// Kills all nodes and the proxy, and checks that a new proxy finds the stored value.
async fn lose_everything(world: &Arc<World>, run: &Run) {
    instances(world).iter().for_each(|it| kill_node(world, it));
    let next = fail_over(world, run).await;
    let stored = world.stored(0);
    if ask(world, &next, GET).await == Completion::Absent && stored.is_some() {
        world.violation("a backed-up value was not found".into());
    }
}

/// Partitions a proxy from all nodes, but not from the store, and starts another proxy.
fn depose(world: &Arc<World>, run: &Run) -> Run {
    instances(world).iter().for_each(|it| part(run, it));
    start_proxy(world)
}

/// Sends `change` and blocks the log batch that withdraws the old value.
async fn withdrawing(world: &Arc<World>, run: &Run, change: Invocation) -> Barrier {
    let before_append = Barrier::new(&run.process, "append");
    spawn_command(world, run, change);
    reached(&before_append).await;
    before_append
}

/// A backed-up value changes while log appends are blocked, and then everything is killed.
pub(super) async fn unlogged_change(world: &Arc<World>) {
    let run = begin_parked(world).await;
    let _before_append = withdrawing(world, &run, one_of(&[DELETE, set(0)])).await;
    ask(world, &run, GET).await;
    pause(7_000, 8_000).await;
    lose_everything(world, &run).await;
}

/// Log appends are blocked while a value is due to be parked.
pub(super) async fn unlogged_backup(world: &Arc<World>) {
    let run = begin(world).await;
    let _before_append = Barrier::new(&run.process, "append");
    let is_set = ask(world, &run, set(0)).await == Completion::Done;
    pause(4_000, 8_000).await;
    if is_set && holders(world, 0).is_empty() {
        world.violation("a value is neither on nodes nor in the log".into());
    }
}

/// A value is deleted after its blob is uploaded but before the backup is recorded.
pub(super) async fn changed_in_backup(world: &Arc<World>) {
    let run = begin(world).await;
    let before_record = Barrier::new(&run.process, "record_backup");
    ask(world, &run, set(0)).await;
    reached(&before_record).await;
    ask(world, &run, DELETE).await;
    drop(before_record);
    pause(500, 1_000).await;
    lose_everything(world, &run).await;
}

/// A parked value is deleted while it is being restored to the nodes.
pub(super) async fn changed_in_restore(world: &Arc<World>) {
    let run = begin_parked(world).await;
    let before_commit = Barrier::new(&run.process, "commit_restored");
    ask(world, &run, GET).await;
    reached(&before_commit).await;
    ask(world, &run, DELETE).await;
    drop(before_commit);
    pause(500, 1_000).await;
    ask(world, &run, GET).await;
}

/// A proxy appends to the log long after another has taken over.
pub(super) async fn fenced_writer(world: &Arc<World>) {
    let run = begin_parked(world).await;
    let before_append = withdrawing(world, &run, DELETE).await;
    let next = depose(world, &run);
    until_open(world, &next).await;
    pause(1_000, 2_000).await;
    drop(before_append);
    pause(4_000, 5_000).await;
    ask(world, &next, GET).await;
}

/// The log is compacted between its replay and the opening batch.
pub(super) async fn swept_in_replay(world: &Arc<World>) {
    let run = begin_parked(world).await;
    let before_append = withdrawing(world, &run, DELETE).await;
    let next = depose(world, &run);
    let before_opening = Barrier::new(&next.process, "open_log");
    reached(&before_opening).await;
    drop(before_append);
    pause(4_000, 5_000).await;
    drop(before_opening);
    until_open(world, &next).await;
    ask(world, &next, GET).await;
}

/// A proxy opens the log after its successor has.
pub(super) async fn late_opening(world: &Arc<World>) {
    let first = begin(world).await;
    ask(world, &first, set(0)).await;
    until(|| world.stored(0).is_some()).await;
    let late = start_after(world, &first);
    let before_replay = Barrier::new(&late.process, "read_log");
    reached(&before_replay).await;
    let next = depose(world, &late);
    until_open(world, &next).await;
    ask(world, &next, EXPIRE).await;
    drop(before_replay);
    pause(1_000, 2_000).await;
    ask(world, &next, GET).await;
}

/// The expiry of a parked value changes, and everything is killed.
pub(super) async fn parked_expiry(world: &Arc<World>) {
    let run = begin_parked(world).await;
    ask(world, &run, EXPIRE).await;
    lose_everything(world, &run).await;
}

/// A parked value is deleted while the store is full, and everything is killed.
pub(super) async fn full_store(world: &Arc<World>) {
    let run = begin_parked(world).await;
    let store = || world.bucket.as_ref().expect("a store").state();
    // Either releasing the reserve frees enough space, or other writers take all of it.
    store().fill(one_of(&[0, -100, -100]));
    if ask(world, &run, DELETE).await == Completion::Unknown {
        world.violation("a full store blocked a delete".into());
    }
    instances(world).iter().for_each(|it| kill_node(world, it));
    let next = start_after(world, &run);
    pause(0, 20_000).await;
    store().enlarge();
    until_open(world, &next).await;
    ask(world, &next, DELETE).await;
    ask(world, &next, set(0)).await;
    until(|| world.stored(0).is_some()).await;
    if world.stored(0).is_none() {
        world.violation("backups do not resume".into());
    }
}
