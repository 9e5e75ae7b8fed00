//! Fault injection: kills, freezes and replaces processes, and breaks links.
//!
//! With [`Faults::Within`], at most p instances are lost or frozen at a time, and the next fault
//! waits until every value is fully redundant again. No value may be lost. With [`Faults::Often`],
//! the next fault does not wait for repair. With [`Faults::Beyond`], any number of instances can
//! fail. In the last two modes values may be lost, but no reply may be wrong.

use std::{
    ops::Range,
    sync::{Arc, atomic::Ordering::Relaxed},
    time::Duration,
};

use infinicache_host::{
    simulation::{Process, Stalls, range, set_stall_rates},
    task,
};
use infinicache_socket::simulation as network;
use tokio::time::{sleep, timeout};
use tracing::info;

use crate::{
    audit::{self, unsettled, unsettled_within_room},
    clients,
    draw::{chance, one_of, pick},
    history::{Millis, now},
    platform::{self, MAX_PROXIES, kill_node, kill_proxy, start_node, start_proxy},
    scenario::Faults,
    successor,
    swarm::{FaultKind, NodeFault, RunFault, Theme},
    witness::WitnessFault,
    world::{Instance, Run, World, instance_address, run_address, service},
};

/// Time after which a new proxy has usually finished recovery.
const RECOVERED: Millis = 6_000;

/// Time within which the pool must be healthy after the last fault.
const RECOVERY: Duration = Duration::from_secs(150);

async fn pause(from: Millis, to: Millis) {
    sleep(Duration::from_millis(range(from, to))).await;
}

/// Returns why the pool is unhealthy, if it is. Runs in a client process, because it needs sockets.
pub(crate) async fn health_problem(world: &Arc<World>) -> Option<String> {
    let looking = world.clone();
    let looked = clients::reader().spawn(async move { unsettled(&looking).await });
    looked.await.unwrap_or_else(|error| Some(error.to_string()))
}

/// Starts the proxies and injects random faults until the fault phase ends.
pub(crate) async fn inject(world: &Arc<World>) {
    platform::start(world);
    (0..world.replicas).for_each(|_| drop(start_proxy(world)));
    set_stall_rates(world.swarm.stalls);
    while now() < world.fault_phase() {
        pause(50, world.swarm.pause).await;
        strike(world).await;
    }
}

/// Injects one random fault.
pub(crate) async fn strike(world: &Arc<World>) {
    match world.swarm.strikes.pick() {
        FaultKind::Links => sever_links(world),
        FaultKind::Split => split(world),
        FaultKind::Run => inject_proxy_fault(world),
        FaultKind::Nodes => inject_node_faults(world).await,
        FaultKind::Disks => inject_disk_fault(world),
        FaultKind::Idle => idle(world).await,
        FaultKind::Halves => alternate_halves(world).await,
    }
}

/// Ends all faults and waits until the pool is healthy. A timeout is a violation.
pub(crate) async fn settle(world: &Arc<World>) {
    heal(world);
    until_healthy(world).await;
}

/// Waits until the pool is healthy. A timeout is a violation.
pub(crate) async fn until_healthy(world: &Arc<World>) {
    let mut why = None;
    let settling = async {
        loop {
            why = health_problem(world).await;
            if why.is_none() {
                return;
            }
            sleep(Duration::from_millis(500)).await;
        }
    };
    if timeout(RECOVERY, settling).await.is_ok() {
        return;
    }
    let looking = world.clone();
    let looked = clients::reader().spawn(async move { unsettled_within_room(&looking).await });
    if !matches!(looked.await, Ok(None)) {
        world.violation(format!("no progress: {}", why.unwrap_or_default()));
    }
}

/// Any number of disks may refuse or hang. Damage is beyond the tolerance, because nobody knows when it is repaired.
fn inject_disk_fault(world: &World) {
    if world.faults != Faults::Within && chance(40) {
        world.drives.damage(world.drives.count());
    } else {
        world.drives.obstruct();
    }
}

fn sever_links(world: &World) {
    for _ in 0..range(1, 3) {
        let Some((id, ends)) = pick(&network::connections()) else {
            return;
        };
        info!("connection {id} between {} and {} breaks", ends[0], ends[1]);
        // A broken connection that goes unnoticed for long is equivalent to a frozen peer.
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

fn inject_proxy_fault(world: &Arc<World>) {
    let victim = if world.has_replicas() && chance(30) {
        pick(&world.state().runs.values().cloned().collect::<Vec<_>>())
    } else {
        world.leader()
    };
    let Some(victim) = victim else { return };
    // Usually let a proxy finish recovery, or the simulation exercises little else.
    let spare_percent = if world.swarm.theme == Theme::Takeovers {
        30
    } else {
        80
    };
    if now() < victim.started + RECOVERED && chance(spare_percent) {
        return;
    }
    let fault = world.swarm.run_faults.pick();
    match fault {
        RunFault::Killed => kill_proxy(world, &victim),
        RunFault::SwitchedOff => platform::switch_run_off(world, &victim),
        RunFault::Terminated => {
            info!(run = victim.id, "a proxy gets SIGTERM");
            // It is restarted when it exits.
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
        // See `split`: a second proxy can detect the first only through members.
        let is_noticed = runs == 0 || successor::finds_members(&later);
        if !later.is_calm() && runs < MAX_PROXIES && is_noticed {
            start_proxy(&later);
        }
    });
}

/// Temporarily partitions a proxy from the other replicas, but not from the nodes.
fn cut_off_from_peers(world: &Arc<World>, run: &Run) {
    info!(run = run.id, "proxy partitioned from its peers");
    let others: Vec<u32> = world.state().runs.keys().copied().collect();
    let (from, to) = if chance(50) {
        (200, 3_000)
    } else {
        (200, 15_000)
    };
    for other in others.into_iter().filter(|it| *it != run.id) {
        let ends = [run_address(run.id), run_address(other)];
        network::partition(ends[0], ends[1]);
        task::spawn(async move {
            pause(from, to).await;
            network::heal_partition(ends[0], ends[1]);
        });
    }
}

/// Starts a second proxy and temporarily splits the nodes between it and the leader.
///
/// This needs a pool with members. Without them nothing records that there is a leader, and two
/// proxies that are partitioned from the start would each fill a separate pool.
fn split(world: &Arc<World>) {
    let runs: Vec<Run> = world.state().runs.values().cloned().collect();
    let [first] = &runs[..] else { return };
    // A departing node with nowhere to evacuate to would be a loss on top of the partition.
    let is_losing = world
        .state()
        .instances
        .values()
        .any(|it| it.term.is_cancelled());
    if world.history().hits == 0 || world.faults == Faults::Within && is_losing {
        return;
    }
    let second = start_proxy(world).id;
    let cut = |name| match range(0, 5) {
        0 | 1 => Some((first.id, name)),
        2 | 3 => Some((second, name)),
        _ => None,
    };
    separate(world, (0..world.swarm.names).filter_map(cut), 200..9_000);
}

/// Makes the replicas elect several leaders in a row, each of which reaches only the half of the nodes
/// that the one before did not. Half is no majority, so each depends on the witness.
async fn alternate_halves(world: &Arc<World>) {
    let names = world.swarm.names;
    if health_problem(world).await.is_some() {
        return;
    }
    let mut halves = [0..names / 2, names / 2..names];
    halves.rotate_left(range(0, 2) as usize);
    for round in 0..range(2, 5) {
        // The history does not know a leader that has opened the cache without members.
        let looking = world.clone();
        let leader = clients::reader().spawn(async move { audit::leader(&looking).await });
        let Some(leader) = leader.await.ok().flatten().or_else(|| world.newest()) else {
            break;
        };
        let runs: Vec<u32> = world.state().runs.keys().copied().collect();
        // Proxies that start during this round are partitioned too.
        let next_run = world.state().made_runs + 1;
        let runs = runs.into_iter().chain(next_run..next_run + 4);
        heal_partitions(world);
        // A leader that lives competes for the witness with a candidate that has the other half.
        let keeps_leader = round == 0 && chance(30);
        for run in runs {
            let half = &halves[usize::from(keeps_leader && run == leader.id)];
            partition_from_nodes(world, half.clone().map(|name| (run, name)));
        }
        if keeps_leader {
            cut_off_from_peers(world, &leader);
        } else {
            kill_proxy(world, &leader);
            task::spawn(platform::restart(world.clone(), leader));
        }
        // Within the fault tolerance, no candidate waits long enough to start empty.
        let millis = match world.faults {
            Faults::Within => range(5_000, 14_000),
            Faults::Often | Faults::Beyond => range(5_000, 30_000),
        };
        if chance(70) {
            let fault = one_of(&[WitnessFault::Slow, WitnessFault::Down]);
            world.witness.fail(fault, range(1_000, millis));
        }
        sleep(Duration::from_millis(millis)).await;
        halves.reverse();
    }
    heal_partitions(world);
}

/// Temporarily partitions each (proxy ID, node index) pair in `cuts`.
pub(crate) fn separate(
    world: &Arc<World>,
    cuts: impl Iterator<Item = (u32, usize)>,
    during: Range<Millis>,
) {
    partition_from_nodes(world, cuts);
    let later = world.clone();
    task::spawn(async move {
        pause(during.start, during.end).await;
        heal_partitions(&later);
    });
}

/// Partitions each (proxy ID, node index) pair in `cuts` until [`heal_partitions`] is called.
pub(crate) fn partition_from_nodes(world: &World, cuts: impl IntoIterator<Item = (u32, usize)>) {
    for (cut, name) in cuts {
        info!("proxy {cut} is partitioned from node {name}");
        let instances = {
            let mut state = world.state();
            state.cuts.push((cut, name));
            let of_name = state.instances.values().filter(|it| it.name == name);
            of_name.map(|it| it.id).collect::<Vec<_>>()
        };
        network::partition(run_address(cut), service(name));
        for instance in instances {
            network::partition(run_address(cut), instance_address(instance));
        }
    }
}

/// Heals all partitions.
pub(crate) fn heal_partitions(world: &World) {
    world.state().cuts.clear();
    network::heal_partitions();
}

fn thaw_after(process: Process, millis: Millis) {
    task::spawn(async move {
        sleep(Duration::from_millis(millis)).await;
        info!(?process, "thaws");
        process.thaw();
    });
}

/// Counts a node as impaired until `end` completes.
fn impair(world: &Arc<World>, end: impl Future<Output = ()> + Send + 'static) {
    world.state().impaired += 1;
    let world = world.clone();
    task::spawn(async move {
        end.await;
        world.state().impaired -= 1;
    });
}

async fn inject_node_faults(world: &Arc<World>) {
    let is_impaired = world.state().impaired > 0;
    let count = match world.faults {
        Faults::Within if is_impaired || health_problem(world).await.is_some() => return,
        // Leave a majority responsive.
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
            NodeFault::Killed => kill_node(world, &node),
            NodeFault::SwitchedOff => platform::switch_node_off(world, &node),
            NodeFault::Frozen => freeze(world, node),
            NodeFault::CutOff => cut_off(world, &node),
            NodeFault::Terminated => {
                if node.id.is_multiple_of(2) {
                    platform::preempt(world, &node);
                }
                terminate(world, node);
            }
            // Two instances of one node could join the pools of different proxies: see `split`.
            NodeFault::Replaced if !world.history().was_led() => {}
            NodeFault::Replaced => replace(world, name, node),
        }
    }
}

fn cut_off(world: &Arc<World>, node: &Instance) {
    let Some(run) = world.newest() else { return };
    info!(instance = node.id, run = run.id, "node partitioned");
    let ends = [run_address(run.id), instance_address(node.id)];
    network::partition(ends[0], ends[1]);
    // Its link stays dead after the partition, which the health check sees only once the node has been silent.
    let noticed = sleep(Duration::from_millis(audit::SILENCE_MS));
    impair(world, async move {
        pause(50, 12_000).await;
        network::heal_partition(ends[0], ends[1]);
        noticed.await;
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

/// Terminates all nodes. The proxy, which now has no members, then freezes for longer than a lease
/// while another one starts.
async fn idle(world: &Arc<World>) {
    let runs: Vec<Run> = world.state().runs.values().cloned().collect();
    let [run] = &runs[..] else { return };
    let nodes: Vec<Instance> = world.state().instances.values().cloned().collect();
    nodes.into_iter().for_each(|node| terminate(world, node));
    pause(1_000, 2_000).await;
    // A proxy that is frozen already would thaw before its lease has ended.
    if !world.state().instances.is_empty() || run.process.is_frozen() {
        return;
    }
    info!(run = run.id, "a proxy without members freezes");
    run.process.freeze();
    thaw_after(run.process.clone(), range(4_000, 9_000));
    start_proxy(world);
    pause(9_000, 10_000).await;
}

fn replace(world: &Arc<World>, name: usize, old: Instance) {
    start_node(world, name);
    let later = world.clone();
    impair(world, async move {
        pause(100, 8_000).await;
        kill_node(&later, &old);
    });
}

/// Stops all faults and thaws every process. Without replicas, keeps only the newest proxy.
pub(crate) fn heal(world: &Arc<World>) {
    info!("fault phase ended");
    world.is_calm.store(true, Relaxed);
    set_stall_rates(Stalls::default());
    world.state().cuts.clear();
    network::heal_network();
    world.witness.mend();
    world.drives.mend();
    if let Some(bucket) = &world.bucket {
        bucket.state().faults = 0;
    }
    let runs: Vec<Run> = world.state().runs.values().cloned().collect();
    match runs.split_last() {
        Some(_) if world.has_replicas() => runs.iter().for_each(|it| it.process.thaw()),
        Some((last, others)) => {
            others.iter().for_each(|it| kill_proxy(world, it));
            last.process.thaw();
        }
        None => {
            start_proxy(world);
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
                    start_proxy(&later);
                }
                // Restart a proxy that was fenced by a now dead one, as an operator would.
                Some(run) if !later.has_replicas() && later.is_fenced(&run) => {
                    kill_proxy(&later, &run);
                }
                Some(_) => {}
            }
        }
    });
}
