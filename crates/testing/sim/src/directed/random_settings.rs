//! The random scenario in which the seed also chooses the [settings](crate::settings).
//!
//! A run has several rounds. In each, the clients work and then leave the cache alone. One round may have faults. In
//! the end, everything is read and then deleted. Only the promises that hold for all settings are checked.
//!
//! - `ledger` knows what was acknowledged, and when the content exceeded the room.
//! - `workload` sends the requests, and checks each reply.
//! - `outages` injects the faults, and stops idle nodes.
//! - `idle` checks what the cache does without clients.
//! - `ending` checks that the moves end, and that an emptied cache has nothing left.

mod ending;
mod idle;
mod ledger;
mod outages;
mod workload;

use std::sync::Arc;

use infinicache_host::{simulation::range, task};
use tracing::info;

use self::workload::Workload;
use super::{hosts::Outcome, stage::until_violation};
use crate::{platform, scenario::Feature, world::World};

const ROUNDS: u64 = 3;

/// Runs the scenario, and records its violations.
pub(super) async fn play(world: &Arc<World>) {
    until_violation(world, run(world.clone())).await;
    // The workload has checked each miss.
    world.history().losses = 0;
}

async fn run(world: Arc<World>) -> Outcome {
    let settings = world.settings.clone().expect("this scenario has them");
    info!(?settings, "the settings are drawn");
    // Otherwise there are elections without a fault.
    world.witness.make_reliable(20);
    platform::start(&world);
    (0..world.replicas).for_each(|_| drop(platform::start_proxy(&world)));
    if settings.has(Feature::Fronts) {
        let front = platform::start_front(&world);
        world.state().front = Some(front);
    }
    let workload = Workload::prepare(&world, settings).await?;
    task::spawn(outages::stop_idle_nodes(workload.clone()));

    let round_of_outage = range(0, ROUNDS);
    for round in 0..ROUNDS {
        info!(round, "the clients work");
        outages::during(&workload, round == round_of_outage, workload.run_round()).await?;
        info!(round, "the clients rest");
        idle::check(&workload).await?;
    }
    ending::check(&workload).await
}
