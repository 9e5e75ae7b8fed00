//! Scenarios with two proxy replicas.

use std::{net::IpAddr, sync::Arc, time::Duration};

use infinicache_host::simulation::Barrier;
use infinicache_socket::simulation as network;

use super::stage::{
    DELETE, GET, ask, elections, holders, instances, is_ready, part, pause, reached, rejoin, set,
    until, until_healthy, until_open,
};
use crate::{
    audit,
    clients::{reader, spawn_command},
    history::{Completion, Invocation},
    platform::{self, kill_proxy, start_proxy},
    successor,
    world::{Run, World},
};

/// Starts two replicas and returns them as `[leader, follower]`.
pub(super) async fn begin(world: &Arc<World>) -> [Run; 2] {
    platform::start(world);
    let [one, other] = [(); 2].map(|()| start_proxy(world));
    let is_open = |run: &Run| world.history().is_open(run.id);
    until(|| is_open(&one) || is_open(&other)).await;
    if is_open(&one) {
        [one, other]
    } else {
        [other, one]
    }
}

/// Starts two replicas without members, then partitions the leader from the follower and from the
/// witness.
async fn begin_partitioned(world: &Arc<World>) -> [Run; 2] {
    let [leader, other] = begin(world).await;
    world.witness.cut_off(&leader.process);
    cut([&leader, &other].map(|run| run.process.address()));
    [leader, other]
}

/// Partitions two processes. Their open connections fail immediately.
fn cut(ends: [IpAddr; 2]) {
    for (id, of) in network::connections() {
        if of.iter().all(|end| ends.contains(&end.ip())) {
            network::sever(id, [Duration::ZERO; 2]);
        }
    }
    network::partition(ends[0], ends[1]);
}

/// The follower takes over a pool without members and stores a value.
pub(super) async fn unheard_successor(world: &Arc<World>) {
    let [leader, other] = begin_partitioned(world).await;
    until_open(world, &other).await;
    ask(world, &other, set(0)).await;
    ask(world, &leader, GET).await;
}

/// A value is stored while the leader cannot record in the witness that there are members.
pub(super) async fn unwitnessed_members(world: &Arc<World>) {
    let [leader, other] = begin_partitioned(world).await;
    let storing = spawn_command(world, &leader, set(0));
    until_open(world, &other).await;
    let _ = storing.await;
    ask(world, &other, GET).await;
}

/// One holder of a value was removed and is rejoining. The other responds late to the new leader.
pub(super) async fn needed_member(world: &Arc<World>) {
    let [leader, other] = begin(world).await;
    ask(world, &leader, set(0)).await;
    until_healthy(world).await;
    let [gone, late] = &holders(world, 0)[..] else {
        return;
    };
    gone.process.freeze();
    // The frozen holder must acknowledge this change or be removed from the view.
    let persist = Invocation::Expire { key: 0, after: 0 };
    ask(world, &leader, persist).await;
    part(&other, late);
    kill_proxy(world, &leader);
    gone.process.thaw();
    pause(3_600, 4_600).await;
    rejoin(&other, late);
    until_open(world, &other).await;
    ask(world, &other, GET).await;
}

/// Starts two replicas and stores a value through the follower, so that the pool has members.
pub(super) async fn begin_with_members(world: &Arc<World>) -> [Run; 2] {
    let mut runs = begin(world).await;
    // Until there are members, a slow witness makes leadership alternate.
    for _ in 0..20 {
        let answer = ask(world, &runs[1], set(1)).await;
        until_healthy(world).await;
        // Give the follower time to learn all members.
        pause(1_000, 2_000).await;
        let looking = world.clone();
        let leader = reader().spawn(async move { audit::leader(&looking).await });
        if leader.await.ok().flatten().map(|it| it.id) != Some(runs[0].id) {
            runs.reverse();
        } else if answer == Completion::Done {
            break;
        }
    }
    runs
}

/// Both replicas cache a value, which then changes through either of them. The follower takes over
/// with the hot cache that it filled before.
pub(super) async fn hot_reads(world: &Arc<World>) {
    let runs = begin_with_members(world).await;
    let read_often = async |run| {
        let concurrent = spawn_command(world, run, GET);
        for _ in 0..3 {
            ask(world, run, GET).await;
        }
        let _ = concurrent.await;
    };
    for (writer, change) in [(0, set(0)), (0, set(0)), (1, DELETE), (1, set(0))] {
        let changing = spawn_command(world, &runs[writer], change);
        read_often(&runs[1]).await;
        let _ = changing.await;
        read_often(&runs[0]).await;
        read_often(&runs[1]).await;
    }
    ask(world, &runs[0], set(0)).await;
    kill_proxy(world, &runs[0]);
    until_open(world, &runs[1]).await;
    read_often(&runs[1]).await;
}

/// The leader gets SIGTERM. Its successor must not have to wait for the lease.
pub(super) async fn handover(world: &Arc<World>) {
    let [leader, other] = begin_with_members(world).await;
    leader.term.cancel();
    let is_leased = || !leader.process.is_alive() && successor::all_report_leases(world);
    until(|| is_leased() || world.history().is_led_by(other.id)).await;
    if is_leased() {
        world.violation("a leader shut down gracefully but did not release its lease".into());
    }
    ask(world, &other, Invocation::Get { key: 1 }).await;
}

/// The leader is briefly partitioned from the follower and from one member. It must stay the
/// leader and regain that member.
pub(super) async fn unheard_leader(world: &Arc<World>) {
    let [leader, other] = begin_with_members(world).await;
    for process in [&other.process, &instances(world)[0].process] {
        cut([leader.process.address(), process.address()]);
    }
    pause(4_000, 5_000).await;
    network::heal_partitions();
    until_healthy(world).await;
    if world.is_fenced(&leader) || world.history().is_led_by(other.id) {
        world.violation("a follower disrupted a leader that still had a majority".into());
    }
}

/// The follower is partitioned from a healthy leader. It must be unready until it reconnects.
pub(super) async fn cut_off_follower(world: &Arc<World>) {
    let [leader, other] = begin_with_members(world).await;
    cut([&leader, &other].map(|run| run.process.address()));
    pause(14_000, 15_000).await;
    if is_ready(&other).await {
        world.violation("a follower is ready although it cannot reach the leader".into());
    }
    network::heal_partitions();
    pause(5_000, 6_000).await;
    if !is_ready(&other).await {
        world.violation("a follower is not ready after the partition healed".into());
    }
}

/// A write through the follower is held up at the leader. It must succeed if the follower still
/// waits for it, and must not undo a later delete if the follower has given up.
pub(super) async fn late_command(world: &Arc<World>) {
    let [leader, other] = begin_with_members(world).await;
    let barrier = Barrier::new(&leader.process, "commit");
    let slow = spawn_command(world, &other, set(0));
    reached(&barrier).await;
    pause(10_000, 11_000).await;
    drop(barrier);
    let answer = slow.await.unwrap_or(Completion::Unknown);
    if answer != Completion::Done {
        return world.violation(format!("a slow write ended with {answer:?}"));
    }

    let barrier = Barrier::new(&leader.process, "commit");
    let abandoned = spawn_command(world, &other, set(0));
    reached(&barrier).await;
    network::partition(leader.process.address(), other.process.address());
    let _ = abandoned.await;
    ask(world, &leader, DELETE).await;
    drop(barrier);
    pause(4_000, 5_000).await;
    ask(world, &leader, GET).await;
    network::heal_partitions();
}

/// The follower takes over while the witness is unreachable, and stays leader when it returns.
pub(super) async fn without_witness(world: &Arc<World>) {
    let [leader, other] = begin_with_members(world).await;
    world.witness.cut_off(&other.process);
    kill_proxy(world, &leader);
    until(|| world.history().is_led_by(other.id)).await;
    pause(1_000, 2_000).await;
    ask(world, &other, Invocation::Get { key: 1 }).await;
    if ask(world, &other, set(0)).await != Completion::Done {
        return world.violation("a takeover with members waits for the witness".into());
    }
    let before = elections(&other).await;
    world.witness.mend();
    pause(12_000, 13_000).await;
    if before.is_some() && elections(&other).await > before {
        world.violation("a leader with members steps down for its predecessor's record".into());
    }
    ask(world, &other, GET).await;
}

/// The leader loses its majority just before it commits the follower's writes. They must succeed
/// on the next leader.
pub(super) async fn in_minority(world: &Arc<World>) {
    let [leader, other] = begin_with_members(world).await;
    let before = Barrier::new(&leader.process, "commit");
    let writing: Vec<_> = (0..6)
        .map(|key| spawn_command(world, &other, set(key)))
        .collect();
    pause(1_000, 1_500).await;
    instances(world)
        .iter()
        .skip(1)
        .for_each(|node| part(&leader, node));
    drop(before);
    for write in writing {
        let answer = write.await.unwrap_or(Completion::Unknown);
        if answer != Completion::Done {
            world.violation(format!(
                "a write ended with {answer:?} while the leader was partitioned"
            ));
        }
    }
    network::heal_partitions();
}

/// Sends `command` through the follower, kills the leader before `step`, and returns the outcome.
async fn killed_before(world: &Arc<World>, step: &'static str, command: Invocation) -> Completion {
    let [leader, other] = begin_with_members(world).await;
    let barrier = Barrier::new(&leader.process, step);
    let asked = spawn_command(world, &other, command);
    reached(&barrier).await;
    kill_proxy(world, &leader);
    let answer = asked.await.unwrap_or(Completion::Unknown);
    ask(world, &other, GET).await;
    answer
}

/// A `SET NX` is committed but not answered. If replayed, it would find its own value.
pub(super) async fn unanswered(world: &Arc<World>) {
    let if_absent = Invocation::Set {
        key: 0,
        value: 0,
        if_absent: true,
        after: 0,
    };
    killed_before(world, "supersede", if_absent).await;
}

/// A large value is uploaded but not committed. The next leader must commit it.
pub(super) async fn uncommitted(world: &Arc<World>) {
    let answer = killed_before(world, "commit", set(0)).await;
    if answer != Completion::Done {
        world.violation(format!("an uploaded write ended with {answer:?}"));
    }
}
