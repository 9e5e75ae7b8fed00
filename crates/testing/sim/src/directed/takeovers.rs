//! Scenarios in which two proxies run concurrently without being replicas.

use std::{net::IpAddr, sync::Arc, time::Duration};

use infinicache_host::simulation::{Barrier, range};
use infinicache_socket::simulation as network;

use super::stage::{
    DELETE, GET, ask, begin, fail_over, holders, instances, part, pause, reached, set, start_after,
    until, until_healthy, until_open,
};
use crate::{
    audit,
    clients::spawn_command,
    faults::{heal_partitions, separate},
    history::{Completion, Invocation, Millis, now},
    platform::{kill_node, kill_proxy, start_proxy},
    successor::witnesses,
    world::{Instance, Run, World},
};

/// Time within which a proxy must finish recovery once it is the only one.
const RECOVERY_LIMIT: Millis = 20_000;

/// A proxy that has no members freezes, and another takes its place.
pub(super) async fn without_members(world: &Arc<World>) {
    let run = begin(world).await;
    instances(world).iter().for_each(|it| it.term.cancel());
    until(|| world.state().instances.is_empty()).await;
    pause(300, 1_000).await;
    run.process.freeze();
    pause(4_000, 6_000).await;
    let next = start_proxy(world);
    until_open(world, &next).await;
    ask(world, &next, set(0)).await;
    let asking: Vec<_> = (0..4).map(|_| spawn_command(world, &run, GET)).collect();
    pause(200, 500).await;
    run.process.thaw();
    for answer in asking {
        let _ = answer.await;
    }
}

/// A proxy is partitioned while deleting a value of which one node still has a chunk. The nodes
/// notice immediately, and a new proxy takes over.
pub(super) async fn isolated(world: &Arc<World>) {
    let run = begin(world).await;
    ask(world, &run, set(0)).await;
    if let Some(missed) = holders(world, 0).first() {
        part(&run, missed);
    }
    spawn_command(world, &run, DELETE);
    until(|| holders(world, 0).len() == 1).await;
    sever_node_links(world, &run, || Duration::from_secs(30));
    let names = 0..world.swarm.names;
    separate(world, names.map(|name| (run.id, name)), 60_000..61_000);
    let next = start_proxy(world);
    for _ in 0..50 {
        pause(200, 400).await;
        spawn_command(world, &run, Invocation::Get { key: 1 });
    }
    ask(world, &next, GET).await;
}

/// Breaks all links of `run`. The nodes notice immediately, and the proxy after `notices()`.
fn sever_node_links(world: &World, run: &Run, notices: impl Fn() -> Duration) {
    let nodes = instances(world).into_iter().map(|it| it.process.address());
    let nodes: Vec<IpAddr> = nodes.collect();
    for (id, ends) in network::connections() {
        let ends = ends.map(|it| it.ip());
        if ends.contains(&run.process.address()) && ends.iter().any(|it| nodes.contains(it)) {
            let notice = |end: IpAddr| {
                let is_run = end == run.process.address();
                if is_run { notices() } else { Duration::ZERO }
            };
            network::sever(id, ends.map(notice));
        }
    }
}

/// A recovering proxy is overtaken by a newer one, which is then killed.
pub(super) async fn overtaken(world: &Arc<World>) {
    let first = begin(world).await;
    ask(world, &first, set(0)).await;
    let second = start_after(world, &first);
    let before = Barrier::new(&second.process, "succeed");
    reached(&before).await;
    sever_node_links(world, &second, || Duration::from_secs(6));
    let names = 0..world.swarm.names;
    separate(world, names.map(|name| (second.id, name)), 60_000..61_000);
    let third = start_proxy(world);
    until_open(world, &third).await;
    ask(world, &third, set(0)).await;
    kill_proxy(world, &third);
    heal_partitions(world);
    drop(before);
    let ended = now();
    // The second proxy may have stepped down for the third and been restarted.
    until(|| {
        let newest = world.newest();
        newest.is_some_and(|run| world.history().is_open(run.id))
    })
    .await;
    if now() > ended + RECOVERY_LIMIT {
        world.violation("an overtaken proxy did not restart its recovery".into());
    }
    let last = world.newest().unwrap_or(second);
    ask(world, &last, GET).await;
}

/// A proxy freezes and another takes its place, which freezes as the first one thaws.
pub(super) async fn seesaw(world: &Arc<World>) {
    let first = begin(world).await;
    ask(world, &first, set(0)).await;
    first.process.freeze();
    let second = start_proxy(world);
    until_open(world, &second).await;
    ask(world, &second, set(0)).await;
    second.process.freeze();
    pause(2_000, 4_000).await;
    first.process.thaw();
    for _ in 0..20 {
        pause(200, 400).await;
        spawn_command(world, &first, GET);
    }
}

/// A second proxy is started by mistake.
pub(super) async fn one_too_many(world: &Arc<World>) {
    let run = begin(world).await;
    ask(world, &run, set(0)).await;
    audit::check_surplus_proxy(world).await;
}

/// The nodes are split between two proxies. The first learns that it is fenced just before it
/// would declare the other nodes dead.
pub(super) async fn split(world: &Arc<World>) {
    let first = begin(world).await;
    let (own, others): (Vec<_>, Vec<_>) = instances(world).into_iter().partition(|it| it.name == 0);
    sever_node_links(world, &first, || Duration::from_millis(range(7_500, 8_500)));
    others.iter().for_each(|it| part(&first, it));
    let second = start_proxy(world);
    let names = own.iter().map(|it| (second.id, it.name));
    separate(world, names, 60_000..61_000);
    pause(9_000, 10_000).await;
    for _ in 0..20 {
        pause(200, 400).await;
        spawn_command(world, &first, GET);
    }
}

/// A removal is stored by two nodes that the second leader cannot reach. Its writes must survive
/// under a third leader, which can reach them.
pub(super) async fn unheard_view(world: &Arc<World>) {
    let first = begin(world).await;
    ask(world, &first, set(0)).await;
    let held = holders(world, 0);
    let Some(removed) = held.first() else { return };
    part(&first, removed);
    let unstored = Barrier::new(&first.process, "store_view");
    spawn_command(world, &first, DELETE);
    let is_all = || witnesses(world).len() == world.swarm.names;
    reached(&unstored).await;
    for _ in 0..world.swarm.names {
        if is_all() || witnesses(world).len() < 2 {
            unstored.pass_one();
            pause(20, 50).await;
        }
    }
    let unheard = witnesses(world);
    kill_proxy(world, &first);
    unheard.iter().for_each(|it| it.process.freeze());

    let second = start_proxy(world);
    let _unstored = Barrier::new(&second.process, "store_view");
    pause(15_000, 16_000).await;
    let writing = spawn_command(world, &second, set(1));
    pause(500, 1_000).await;
    writing.abort();
    let mut held = holders(world, 1).into_iter();
    if let Some(lost) = held.find(|it| it.id != removed.id) {
        kill_node(world, &lost);
    }
    unheard.iter().for_each(|it| it.process.thaw());
    let third = fail_over(world, &second).await;
    ask(world, &third, Invocation::Get { key: 1 }).await;
}

/// A new proxy is partitioned from all members for longer than its recovery deadline, and reaches
/// only the successor of an unused one. It must not start empty.
pub(super) async fn only_new_nodes(world: &Arc<World>) {
    let run = begin(world).await;
    let stored = ask(world, &run, set(0)).await;
    until_healthy(world).await;
    let holders = holders(world, 0);
    let is_unused = |node: &Instance| holders.iter().all(|it| it.id != node.id);
    let Some(dead) = instances(world).into_iter().find(is_unused) else {
        return;
    };
    let next = start_after(world, &run);
    kill_node(world, &dead);
    let others = (0..world.swarm.names).filter(|name| *name != dead.name);
    separate(world, others.map(|name| (next.id, name)), 15_000..20_000);
    until_open(world, &next).await;
    let found = ask(world, &next, GET).await;
    if stored == Completion::Done && found == Completion::Absent {
        world.violation("a proxy started empty although the members were alive".into());
    }
}
