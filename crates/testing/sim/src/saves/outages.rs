//! The faults of the origin, and those of the pool, which include the death of a host.

use std::sync::Arc;

use infinicache_host::simulation::set_stall_rates;
use tracing::info;

use super::job::Job;
use crate::{
    directed::{kill_host, pause},
    draw::{chance, one_of, pick},
    faults,
    history::Millis,
    platform,
    scenario::{Faults, Saves},
    writable_origin::OriginFault,
};

/// Alternates between faults and good times, until it is cancelled.
pub(super) async fn of_origin(job: Arc<Job>) {
    // Otherwise most writes are flushed before a fault of the pool can reach them.
    if job.plan.saves == Saves::FailingPool && chance(40) {
        pause(0, 3_000).await;
        return job.set_origin_fault(Some((OriginFault::Refuses(503, "SlowDown"), 100)));
    }
    // Some faults do harm only if each retry meets them again.
    if chance(30) {
        return job.set_origin_fault(Some((job.plan.origin_faults.pick(), 100)));
    }
    loop {
        pause(0, 4_000).await;
        job.set_origin_fault(Some((
            job.plan.origin_faults.pick(),
            one_of(&[20, 100, 100]),
        )));
        pause(200, one_of(&[2_000, 8_000, 30_000])).await;
        job.set_origin_fault(None);
    }
}

/// Injects faults until it is cancelled.
pub(super) async fn of_pool(job: Arc<Job>, duration: Millis) {
    let world = &job.world;
    set_stall_rates(world.swarm.stalls);
    let strikes = async {
        loop {
            pause(50, world.swarm.pause).await;
            until_repaired(&job).await;
            if world.faults == Faults::Beyond && chance(30) {
                kill_more_than_parity(&job);
            } else {
                faults::strike(world).await;
            }
        }
    };
    if !job.plan.survives_host || world.faults == Faults::Beyond || chance(40) {
        return strikes.await;
    }
    // The host dies late, so that the backlog has been re-encoded, repaired and moved by then.
    let has_strikes = chance(50);
    tokio::select! {
        biased;
        () = pause(duration / 3, duration * 4 / 5) => {}
        () = strikes, if has_strikes => {}
    }
    until_repaired(&job).await;
    let host = one_of(&['a', 'b', 'c']);
    info!(%host, "a host dies");
    world.count("dead host");
    job.state().has_lost_host = true;
    kill_host(world, host);
    if chance(30)
        && let Some(leader) = world.leader()
    {
        platform::switch_run_off(world, &leader);
        platform::start_proxy(world);
    }
}

fn kill_more_than_parity(job: &Job) {
    for _ in 0..=job.world.swarm.parity {
        let nodes = Vec::from_iter(job.world.state().instances.values().cloned());
        if let Some(node) = pick(&nodes) {
            platform::kill_node(&job.world, &node);
        }
    }
}

/// Waits until another fault is within the tolerance, if the scenario has to stay within it.
async fn until_repaired(job: &Job) {
    let world = &job.world;
    if world.faults != Faults::Within {
        return;
    }
    loop {
        let is_impaired = world.state().impaired > 0;
        if !is_impaired && faults::health_problem(world).await.is_none() {
            return;
        }
        pause(200, 600).await;
    }
}
