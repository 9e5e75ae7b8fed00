//! Random scenarios in which disks fill up, fail and hang while no process does, and then disk nodes are replaced.
//!
//! A loss then has no excuse but damage, so the checks can be exact. Clients write values that are never evicted, save
//! to a write-back bucket and read an origin, by all protocols and through both proxies.
//!
//! - `workload` sends the requests, and checks each reply.
//! - `verdict` checks the cache once the faults have ended.

mod verdict;
mod workload;

use std::sync::Arc;

use futures_util::future::join_all;
use infinicache_host::{simulation::Barrier, task};
use tracing::info;

use self::workload::Workload;
use super::{
    hosts::Outcome,
    stage::{pause, until_violation},
};
use crate::{
    draw::{chance, one_of},
    faults,
    history::now,
    mirror, platform,
    world::World,
};

/// Runs the scenario, and records its violations.
pub(super) async fn play(world: &Arc<World>) {
    until_violation(world, run(world.clone())).await;
    // The workload has checked each loss.
    world.history().losses = 0;
}

async fn run(world: Arc<World>) -> Outcome {
    let plan = world.disk_plan.clone().expect("this scenario has one");
    info!(?plan, "faults of disks are planned");
    platform::start(&world);
    (0..world.replicas).for_each(|_| drop(platform::start_proxy(&world)));
    let workload = Workload::prepare(&world, plan.clone()).await?;

    // Nodes of release 0.5.0 report no damage, and a leader with a large catalog is slow to act on reports.
    let mut ignoring_reports = Vec::new();
    if chance(40) {
        let runs = Vec::from_iter(world.state().runs.values().cloned());
        ignoring_reports.extend(
            runs.iter()
                .map(|run| Barrier::new(&run.process, "search_reported")),
        );
    }
    let clients = workload.start_clients();
    let mirror = task::spawn(mirror::run(world.clone()));
    // Some faults meet a new cache, and others one whose disks have content.
    pause(0, one_of(&[1, 15_000])).await;
    while now() < world.fault_phase() {
        if plan.damaged_drives > 0 && chance(50) {
            world.drives.damage(plan.damaged_drives);
        } else {
            world.drives.obstruct();
        }
        pause(500, world.swarm.pause).await;
    }
    faults::heal(&world);
    drop(ignoring_reports);
    join_all(clients).await;
    mirror.abort();
    if plan.damaged_drives == 0 && chance(50) {
        replace_nodes_on_full_disks(&world).await;
    }
    verdict::check(&workload).await
}

/// Replaces more disk nodes than the parity, one at a time, while some or all file systems stay full.
async fn replace_nodes_on_full_disks(world: &Arc<World>) {
    faults::until_healthy(world).await;
    let swarm = &world.swarm;
    world.drives.fill(one_of(&[swarm.parity + 1, swarm.disks]));
    for name in (swarm.names - swarm.disks..).take(swarm.parity + 1) {
        let Some(old) = world.state().current[name].clone() else {
            continue;
        };
        platform::start_node(world, name);
        if chance(50) {
            old.term.cancel();
        } else {
            platform::kill_node(world, &old);
        }
        pause(90_000, 90_001).await;
    }
    world.count("replacement on a full disk");
    world.drives.mend();
}
