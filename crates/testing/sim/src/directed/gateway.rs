//! Scenarios with S3 requests and the page requests of mirrors.

use std::sync::Arc;

use futures_util::future::join_all;
use infinicache_host::simulation::{Barrier, range};
use infinicache_remote::SuppliedObject;

use super::{
    replicas::begin_with_members,
    stage::{
        DELETE, GET, ask, begin, holders, instances, part, pause, set, until_healthy, until_open,
    },
};
use crate::{
    clients::{reader, spawn_s3_command},
    draw::{one_of, pick},
    history::{Completion, Invocation},
    mirror::{FILES, Mirror},
    platform::{kill_node, kill_proxy, leader_client, start_proxy},
    world::{Run, World},
};

const CREATE: Invocation = Invocation::Set {
    key: 0,
    value: 0,
    if_absent: true,
    after: 0,
};

/// How often a client repeats a request that has failed because of a failover.
pub(super) const ATTEMPTS: usize = 20;

async fn ask_s3(world: &Arc<World>, run: &Run, command: Invocation) -> Completion {
    let asked = spawn_s3_command(world, run, command).await;
    asked.unwrap_or(Completion::Unknown)
}

pub(super) fn runs(world: &World) -> Vec<Run> {
    world.state().runs.values().cloned().collect()
}

/// Replaces the leader.
pub(super) fn kill_leader(world: &Arc<World>) {
    kill_proxy(world, &world.leader().expect("a proxy runs"));
    start_proxy(world);
}

/// Clients race with `If-None-Match` and then with `If-Match`. The history allows one winner each.
pub(super) async fn conditional_writes(world: &Arc<World>) {
    begin_with_members(world).await;
    for _ in 0..3 {
        race(world, CREATE).await;
        let seen = world.state().etags.last_seen(0);
        if let Some(expected) = seen {
            let (key, value) = (0, 0);
            race(
                world,
                Invocation::Replace {
                    key,
                    value,
                    expected,
                },
            )
            .await;
        }
        ask_s3(world, &one_of(&runs(world)), DELETE).await;
    }
}

/// Sends `command` through several proxies at once, and sometimes kills the leader meanwhile.
async fn race(world: &Arc<World>, command: Invocation) {
    let racing = [(); 4].map(|()| spawn_s3_command(world, &one_of(&runs(world)), command));
    if range(0, 6) == 0 {
        pause(0, 100).await;
        kill_leader(world);
    }
    join_all(racing).await;
    until_healthy(world).await;
    ask_s3(world, &one_of(&runs(world)), GET).await;
}

/// A lock is released, but the gateway gets no reply. If it sent the delete again, it would release
/// the lock of the next holder.
pub(super) async fn interrupted_delete(world: &Arc<World>) {
    let [leader, follower] = begin_with_members(world).await;
    ask_s3(world, &follower, CREATE).await;
    // The leader cannot reply before these nodes have.
    let nodes = holders(world, 0);
    nodes.iter().for_each(|it| it.process.freeze());
    let deleting = spawn_s3_command(world, &follower, DELETE);
    pause(200, 400).await;
    follower.process.freeze();
    kill_proxy(world, &leader);
    nodes.iter().for_each(|it| it.process.thaw());

    let next = start_proxy(world);
    until_open(world, &next).await;
    ask_s3(world, &next, CREATE).await;
    follower.process.thaw();
    let _ = deleting.await;
    ask(world, &next, GET).await;
}

/// A client repeats a change, while a holder is partitioned and the view without it cannot be stored.
pub(super) async fn retried_change(world: &Arc<World>) {
    let run = begin(world).await;
    ask_s3(world, &run, CREATE).await;
    let _unstored = Barrier::new(&run.process, "store_view");
    if let Some(silent) = holders(world, 0).first() {
        part(&run, silent);
    }
    let kind = range(0, 3);
    for _ in 0..4 {
        match kind {
            0 => ask(world, &run, DELETE).await,
            1 => ask_s3(world, &run, DELETE).await,
            _ => ask_s3(world, &run, set(0)).await,
        };
    }
}

/// Sometimes kills the leader or a node, and waits until the pool has recovered.
pub(super) async fn fault(world: &Arc<World>) {
    match (range(0, 3), pick(&instances(world))) {
        (0, _) => kill_leader(world),
        (1, Some(node)) => kill_node(world, &node),
        _ => return,
    }
    until_healthy(world).await;
}

/// The file that the scenarios of mirrors read. It has several pages.
const FILE: u64 = FILES[2];

/// Reads all of the file until its pages are stored, and then reads them. Returns their declaration.
async fn fill(world: &Arc<World>) -> Option<(Mirror, SuppliedObject)> {
    for _ in 0..ATTEMPTS {
        let (world, run) = (world.clone(), one_of(&runs(world)));
        let filling = reader().spawn(async move {
            let mirror = Mirror::new(&world, &leader_client(&run));
            let object = mirror.declare(FILE).await.ok()?;
            let all = 0..object.state().record.size;
            if object.state().newest.is_none() {
                // The pages are stored in the background.
                mirror.read(FILE, &object, all).await.ok()?;
                pause(1_000, 2_000).await;
                return None;
            }
            mirror.read_stored(FILE, &object, all).await.ok()?;
            Some((mirror, object))
        });
        match filling.await {
            Ok(Some(filled)) => return Some(filled),
            _ => pause(500, 1_000).await,
        }
    }
    world.violation("the pages of a file are never stored".into());
    None
}

/// Stored pages are not fetched again after a failover or the loss of a node, but after a discard.
pub(super) async fn supplied_pages(world: &Arc<World>) {
    begin_with_members(world).await;
    let fetches = || world.state().fetches;
    fill(world).await;
    let before = fetches();
    for _ in 0..3 {
        fault(world).await;
    }
    let Some((_, object)) = fill(world).await else {
        return;
    };
    if fetches() > before {
        return world.violation("stored pages were fetched again".into());
    }
    let discarded = reader().spawn(async move { object.discard().await }).await;
    fill(world).await;
    if matches!(discarded, Ok(Ok(()))) && fetches() == before {
        world.violation("discarded pages were read".into());
    }
}

/// Some pages are lost and fetched again. A read under their earlier declaration must not get them.
pub(super) async fn refetched_pages(world: &Arc<World>) {
    let run = begin(world).await;
    ask(world, &run, set(0)).await;
    until_healthy(world).await;
    let Some((mirror, earlier)) = fill(world).await else {
        return;
    };
    let mut nodes = instances(world);
    for _ in 0..=world.swarm.parity {
        let node = nodes.swap_remove(range(0, nodes.len() as u64) as usize);
        kill_node(world, &node);
    }
    until_healthy(world).await;
    fill(world).await;
    let all = 0..earlier.state().record.size;
    let reading = reader().spawn(async move { mirror.read_stored(FILE, &earlier, all).await });
    drop(reading.await);
}
