//! What goes wrong: processes that die, freeze and are replaced, links that break.
//!
//! Within the tolerance, no more than p instances are lost or frozen at once, and
//! the next only when every value is whole again; then nothing may be lost. Often
//! the next ones are before that. Beyond the tolerance any number is. Then values
//! may be lost, but nothing may be wrong.

use std::{
    ops::Range,
    sync::{Arc, atomic::Ordering::Relaxed},
    time::Duration,
};

use infinicache_host::{
    simulation::{Process, Stalls, range, stall_often},
    task,
};
use infinicache_socket::simulation as network;
use tokio::time::{sleep, timeout};
use tracing::info;

use crate::{
    audit::unsettled,
    clients,
    draw::{chance, pick},
    history::{Millis, now},
    platform::{self, MOST_RUNS, end_node, end_run, start_node, start_run},
    scenario::Faults,
    successor,
    swarm::{NodeFault, RunFault, Strike, Theme},
    world::{Instance, Run, World, instance_address, run_address, service},
};

/// After how long a run has usually found out what there is.
const RECOVERED: Millis = 6_000;

/// How long all may take to be well again.
const RECOVERY: Duration = Duration::from_secs(150);

async fn pause(from: Millis, to: Millis) {
    sleep(Duration::from_millis(range(from, to))).await;
}

/// Why the pool is not well; looked at by a process that has sockets.
pub(crate) async fn look(world: &Arc<World>) -> Option<String> {
    let looking = world.clone();
    let looked = clients::reader().spawn(async move { unsettled(&looking).await });
    looked.await.unwrap_or_else(|error| Some(error.to_string()))
}

/// Lets things go wrong for a while.
pub(crate) async fn strike(world: &Arc<World>) {
    platform::start(world);
    (0..world.replicas).for_each(|_| drop(start_run(world)));
    stall_often(world.swarm.stalls);
    while now() < world.trouble() {
        pause(50, world.swarm.pause).await;
        match world.swarm.strikes.pick() {
            Strike::Links => sever_links(world),
            Strike::Split => split(world),
            Strike::Run => strike_run(world),
            Strike::Nodes => strike_nodes(world).await,
            Strike::Idle => idle(world).await,
        }
    }
}

/// Lets all be well.
pub(crate) async fn settle(world: &Arc<World>) {
    heal(world);
    let mut why = None;
    let settling = async {
        loop {
            why = look(world).await;
            if why.is_none() {
                return;
            }
            sleep(Duration::from_millis(500)).await;
        }
    };
    if timeout(RECOVERY, settling).await.is_err() {
        world.violation(format!("no progress: {}", why.unwrap_or_default()));
    }
}

fn sever_links(world: &World) {
    for _ in 0..range(1, 3) {
        let Some((id, ends)) = pick(&network::connections()) else {
            return;
        };
        info!("connection {id} between {} and {} breaks", ends[0], ends[1]);
        // A connection that seems to be up for long is as good as a frozen peer.
        let notices = [0; 2].map(|_| {
            if world.faults != Faults::Within && chance(25) {
                Duration::from_millis(range(50, 6_000))
            } else {
                Duration::from_millis(range(0, 50))
            }
        });
        network::sever(id, notices);
    }
}

fn strike_run(world: &Arc<World>) {
    let victim = if world.has_replicas() && chance(30) {
        pick(&world.state().runs.values().cloned().collect::<Vec<_>>())
    } else {
        world.leader()
    };
    let Some(victim) = victim else { return };
    // Little happens where no run gets far.
    let patience = if world.swarm.theme == Theme::Takeovers {
        30
    } else {
        80
    };
    if now() < victim.started + RECOVERED && chance(patience) {
        return;
    }
    let fault = world.swarm.run_faults.pick();
    match fault {
        RunFault::Killed => end_run(world, &victim),
        RunFault::SwitchedOff => platform::switch_run_off(world, &victim),
        RunFault::Terminated => {
            info!(run = victim.id, "a proxy gets SIGTERM");
            // It is started again once it has ended.
            return victim.term.cancel();
        }
        RunFault::Frozen => {
            info!(run = victim.id, "a proxy freezes");
            victim.process.freeze();
            let millis = if chance(40) {
                range(300, 2_500)
            } else {
                range(100, 9_000)
            };
            thaw_after(victim.process.clone(), millis);
        }
        RunFault::CutOff => {
            let names = 0..world.swarm.names;
            separate(world, names.map(|name| (victim.id, name)), 8_000..20_000);
        }
        RunFault::Succeeded if world.has_replicas() => cut_off_from_peers(world, &victim),
        RunFault::Succeeded => {}
    }
    if world.has_replicas() {
        if !victim.process.is_alive() {
            task::spawn(platform::restart(world.clone(), victim));
        }
        return;
    }
    let successor = match fault {
        RunFault::Frozen if chance(30) => return,
        _ if chance(40) => range(0, 300),
        _ => range(0, 4_000),
    };
    let later = world.clone();
    task::spawn(async move {
        sleep(Duration::from_millis(successor)).await;
        let runs = later.state().runs.len();
        // As in `split`.
        let is_noticed = runs == 0 || successor::finds_members(&later);
        if !later.is_calm() && runs < MOST_RUNS && is_noticed {
            start_run(&later);
        }
    });
}

/// Other proxies do not hear one of them for a while, though nodes do.
fn cut_off_from_peers(world: &Arc<World>, run: &Run) {
    info!(run = run.id, "a proxy is cut off from the others");
    let others: Vec<u32> = world.state().runs.keys().copied().collect();
    let (from, to) = if chance(50) {
        (200, 3_000)
    } else {
        (200, 15_000)
    };
    for other in others.into_iter().filter(|it| *it != run.id) {
        let ends = [run_address(run.id), run_address(other)];
        network::part(ends[0], ends[1]);
        task::spawn(async move {
            pause(from, to).await;
            network::rejoin(ends[0], ends[1]);
        });
    }
}

/// A second run starts beside the one that leads, and the nodes are split between them for a while.
///
/// A pool without members has no witness that it is led: runs that are cut off from each other's
/// nodes from the start fill a pool each.
fn split(world: &Arc<World>) {
    let runs: Vec<Run> = world.state().runs.values().cloned().collect();
    let [first] = &runs[..] else { return };
    // One that goes, and finds no node for its chunks, is a loss beside those that are cut off.
    let is_losing = world
        .state()
        .instances
        .values()
        .any(|it| it.term.is_cancelled());
    if world.history().hits == 0 || world.faults == Faults::Within && is_losing {
        return;
    }
    let second = start_run(world).id;
    let cut = |name| match range(0, 5) {
        0 | 1 => Some((first.id, name)),
        2 | 3 => Some((second, name)),
        _ => None,
    };
    separate(world, (0..world.swarm.names).filter_map(cut), 200..9_000);
}

/// Runs do not reach these names for a while.
pub(crate) fn separate(
    world: &Arc<World>,
    cuts: impl Iterator<Item = (u32, usize)>,
    during: Range<Millis>,
) {
    for (cut, name) in cuts {
        info!("proxy {cut} is cut off from name {name}");
        let instances = {
            let mut state = world.state();
            state.cuts.push((cut, name));
            let of_name = state.instances.values().filter(|it| it.name == name);
            of_name.map(|it| it.id).collect::<Vec<_>>()
        };
        network::part(run_address(cut), service(name));
        for instance in instances {
            network::part(run_address(cut), instance_address(instance));
        }
    }
    let later = world.clone();
    task::spawn(async move {
        pause(during.start, during.end).await;
        reunite(&later);
    });
}

/// All reach each other again.
pub(crate) fn reunite(world: &World) {
    world.state().cuts.clear();
    network::reunite();
}

fn thaw_after(process: Process, millis: Millis) {
    task::spawn(async move {
        sleep(Duration::from_millis(millis)).await;
        info!(?process, "thaws");
        process.thaw();
    });
}

/// Something is wrong with a node for as long as that.
fn impair(world: &Arc<World>, end: impl Future<Output = ()> + Send + 'static) {
    world.state().impaired += 1;
    let world = world.clone();
    task::spawn(async move {
        end.await;
        world.state().impaired -= 1;
    });
}

async fn strike_nodes(world: &Arc<World>) {
    let is_impaired = world.state().impaired > 0;
    let count = match world.faults {
        Faults::Within if is_impaired || look(world).await.is_some() => return,
        // The others are the majority.
        Faults::Within if world.swarm.theme == Theme::SilentNodes => range(
            1,
            (world.swarm.names - world.swarm.disks).div_ceil(2) as u64,
        ),
        Faults::Often if is_impaired => return,
        Faults::Within | Faults::Often => range(1, world.swarm.parity as u64 + 1),
        Faults::Beyond if chance(8) => world.swarm.names as u64,
        Faults::Beyond => range(1, world.swarm.parity as u64 + 2),
    };
    let mut names: Vec<usize> = (0..world.swarm.names).collect();
    for _ in 0..count {
        let name = names.swap_remove(range(0, names.len() as u64) as usize);
        let Some(node) = world.state().current[name].clone() else {
            continue;
        };
        match world.swarm.node_faults.pick() {
            NodeFault::Killed => end_node(world, &node),
            NodeFault::SwitchedOff => platform::switch_node_off(world, &node),
            NodeFault::Frozen => freeze(world, node),
            NodeFault::CutOff => cut_off(world, &node),
            NodeFault::Terminated => terminate(world, node),
            // Two instances of a name could each be of another run's pool: see `split`.
            NodeFault::Replaced if !world.history().was_led() => {}
            NodeFault::Replaced => replace(world, name, node),
        }
    }
}

fn cut_off(world: &Arc<World>, node: &Instance) {
    let Some(run) = world.newest() else { return };
    info!(instance = node.id, run = run.id, "a node is cut off");
    let ends = [run_address(run.id), instance_address(node.id)];
    network::part(ends[0], ends[1]);
    impair(world, async move {
        pause(50, 12_000).await;
        network::rejoin(ends[0], ends[1]);
    });
}

fn freeze(world: &Arc<World>, node: Instance) {
    info!(instance = node.id, "a node freezes");
    node.process.freeze();
    impair(world, async move {
        pause(50, 12_000).await;
        info!(instance = node.id, "a node thaws");
        node.process.thaw();
    });
}

fn terminate(world: &Arc<World>, node: Instance) {
    info!(instance = node.id, "a node gets SIGTERM");
    node.term.cancel();
    let later = world.clone();
    impair(world, async move {
        while later.state().instances.contains_key(&node.id) {
            pause(200, 400).await;
        }
    });
}

/// The platform lets all nodes go. The proxy, which has no members now, freezes for longer than a
/// lease, and another takes its place.
async fn idle(world: &Arc<World>) {
    let runs: Vec<Run> = world.state().runs.values().cloned().collect();
    let [run] = &runs[..] else { return };
    let nodes: Vec<Instance> = world.state().instances.values().cloned().collect();
    nodes.into_iter().for_each(|node| terminate(world, node));
    pause(1_000, 2_000).await;
    if !world.state().instances.is_empty() {
        return;
    }
    info!(run = run.id, "a proxy without members freezes");
    run.process.freeze();
    thaw_after(run.process.clone(), range(4_000, 9_000));
    start_run(world);
    pause(9_000, 10_000).await;
}

fn replace(world: &Arc<World>, name: usize, old: Instance) {
    start_node(world, name);
    let later = world.clone();
    impair(world, async move {
        pause(100, 8_000).await;
        end_node(&later, &old);
    });
}

/// Thaws every process, and leaves one proxy.
fn heal(world: &Arc<World>) {
    info!("all is well from here on");
    world.is_calm.store(true, Relaxed);
    stall_often(Stalls::default());
    world.state().cuts.clear();
    network::mend();
    world.witness.mend();
    if let Some(bucket) = &world.bucket {
        bucket.state().faults = 0;
    }
    let runs: Vec<Run> = world.state().runs.values().cloned().collect();
    match runs.split_last() {
        Some(_) if world.has_replicas() => runs.iter().for_each(|it| it.process.thaw()),
        Some((last, others)) => {
            others.iter().for_each(|it| end_run(world, it));
            last.process.thaw();
        }
        None => {
            start_run(world);
        }
    }
    let instances: Vec<_> = world.state().instances.values().cloned().collect();
    instances.iter().for_each(|it| it.process.thaw());
    let later = world.clone();
    task::spawn(async move {
        loop {
            sleep(Duration::from_millis(500)).await;
            match later.newest() {
                None => {
                    start_run(&later);
                }
                // One that was fenced by one that is gone is started again, as an operator would.
                Some(run) if !later.has_replicas() && later.is_fenced(&run) => {
                    end_run(&later, &run);
                }
                Some(_) => {}
            }
        }
    });
}
