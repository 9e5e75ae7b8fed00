//! Scenarios in which the pool changes under a backlog that must survive a host.
//!
//! The origin refuses everything until the end, so a write is acknowledged only from the pool.

use std::sync::Arc;

use bytes::Bytes;
use infinicache_wire::write_back::{BacklogReport, BacklogRequest};
use parking_lot::MutexGuard;

use super::{
    hosts::{Outcome, eventually, kill_host, metric, report, send},
    stage::{begin, fail_over, instances, pause, until_healthy},
};
use crate::{
    draw::{chance, one_of},
    history::{BUCKET, Millis, now},
    pages,
    platform::{kill_node, leader_client, preempt, start_node},
    s3::{self, Failure, Upload},
    scenario::Directed,
    swarm::{Size, Swarm},
    world::{Run, World},
    writable_origin::OriginState,
};

/// The size of an object that gets the widest code.
const WIDE: usize = 200_000;

/// A time in which a drain ends, unless it runs into its timeout.
const DRAIN_MILLIS: Millis = 15_000;

pub(super) fn swarm(directed: Directed) -> Swarm {
    let on = |hosts: &'static str| Swarm {
        hosts,
        dead_after: "10s",
        drain: "20s",
        ..Swarm::directed((hosts.len(), 10, 2), Size::Small)
    };
    match directed {
        Directed::BacklogGrowth => Swarm {
            is_elastic: true,
            node_memory: 1 << 20,
            ..on(one_of(&["abcabcabc", "abcabcaaa"]))
        },
        Directed::BacklogDemotion => Swarm {
            disks: 3,
            ..on("abcabcddd")
        },
        Directed::BacklogResize => Swarm {
            node_memory: 1 << 20,
            ..on("abcabcabc")
        },
        Directed::BacklogLoss => on("abcabc"),
        Directed::BacklogPreemption => Swarm {
            drain: "60s",
            ..on("abcabc")
        },
        // Without one host, the first has too few nodes for 4+2, and the second too few hosts.
        _ => on(one_of(&["abcabc", "abcabcab"])),
    }
}

/// Writes from before and after the pool's growth must survive a host, also once it has shrunk again.
pub(super) async fn growth(world: Arc<World>) -> Outcome {
    start(&world).await?;
    if chance(50) {
        fail_over(&world, &leader(&world)).await;
    }
    for filler in 0..20 {
        send(&world, &[b"SET", &[b'f', filler], &vec![0; WIDE]]).await?;
        pause(200, 600).await;
    }
    pause(12_000, 13_000).await;
    // A dropped wake narrows the code until the next one.
    eventually(|| async {
        match report(&world).await?.hosts.map(|hosts| hosts.code) {
            Some(code) if code == "7+2" => Ok(()),
            code => Err(format!("other values get the code {code:?}")),
        }
    })
    .await?;
    save(&world, "second").await?;
    if chance(50) {
        send(&world, &[b"FLUSHALL"]).await?;
        // Nodes are released once the backlog is ten minutes old.
        let wait = one_of(&[10_000, 10_000, 630_000]);
        pause(wait, wait + 1_000).await;
    }
    end_without(&world, one_of(&['a', 'b', 'c'])).await
}

/// The backlog must survive a host as soon as the nodes of another have drained.
pub(super) async fn drain(world: Arc<World>) -> Outcome {
    start(&world).await?;
    world.state().dead_hosts.insert('c');
    let mut leaving = instances(&world);
    leaving.retain(|node| world.swarm.host(node.name) == Some('c'));
    let began = now();
    for node in &leaving {
        node.term.cancel();
    }
    // The host dies in the millisecond in which the last of them exits.
    while leaving.iter().any(|node| node.process.is_alive()) && now() - began < DRAIN_MILLIS {
        pause(1, 2).await;
    }
    if now() - began >= DRAIN_MILLIS {
        return Err("nodes reached their drain timeout with unflushed chunks".into());
    }
    end_without(&world, 'a').await
}

/// Preempted nodes must keep a backlog that has nowhere to go, until their replacements take it. If two nodes
/// remain, it must go there with less parity before the notice ends.
pub(super) async fn preemption(world: Arc<World>) -> Outcome {
    start(&world).await?;
    let mut leaving = instances(&world);
    if chance(50) {
        leaving.iter().for_each(|node| preempt(&world, node));
        pause(5_000, 6_000).await;
        for node in &leaving {
            start_node(&world, node.name);
        }
    } else {
        world.state().dead_hosts.extend(['b', 'c']);
        leaving.retain(|node| world.swarm.host(node.name) != Some('a'));
        leaving.iter().for_each(|node| node.term.cancel());
        pause(61_000, 62_000).await;
        world.state().dead_hosts.clear();
    }
    pause(DRAIN_MILLIS, DRAIN_MILLIS + 1).await;
    until_backlog(&world, |backlog| backlog.endangered_objects == 0).await?;
    end_without(&world, 'a').await
}

/// The backlog must survive one host after another, and be reported as endangered on the last.
pub(super) async fn repair(world: Arc<World>) -> Outcome {
    start(&world).await?;
    kill_host(&world, 'c');
    until_backlog(&world, |backlog| backlog.endangered_objects > 0).await?;
    if chance(50) {
        fail_over(&world, &leader(&world)).await;
        pause(1_000, 2_000).await;
    }
    until_backlog(&world, |backlog| backlog.endangered_objects == 0).await?;

    kill_host(&world, 'a');
    let has_parity = world.swarm.hosts.matches('b').count() > world.swarm.parity;
    let reason = if has_parity { "hosts" } else { "parity" };
    until_backlog(&world, |backlog| {
        backlog.endangered_objects == backlog.objects
            && backlog.endangered_reason.as_deref() == Some(reason)
            && backlog.lacks_hosts == has_parity
    })
    .await?;
    let page = pages::get(leader(&world).admin(), "/").await;
    if !page.is_ok_and(|(_, text)| text.contains("Endangered writes")) {
        return Err("the status page hides the endangered writes".into());
    }
    world.state().dead_hosts.clear();
    until_backlog(&world, |backlog| backlog.endangered_objects == 0).await?;
    end_without(&world, 'b').await
}

/// Chunks of a backlog that do not fit on a node's successor must move to other nodes. Values that fit
/// nowhere must be evicted.
pub(super) async fn resize(world: Arc<World>) -> Outcome {
    start(&world).await?;
    // The operator decides by this size whether new nodes have room. The code is 4+2.
    let kept = report(&world).await?.kept_size.unwrap_or_default();
    let written = 2 * WIDE as u64;
    if !(written..written + 1_000).contains(&kept.bytes) || kept.chunk_bytes < written * 3 / 2 {
        return Err(format!(
            "a backlog of {written} bytes is reported as {kept:?}"
        ));
    }
    eventually(|| async {
        let kept = report(&world).await?.kept_size.unwrap_or_default();
        let is_surveyed = kept.largest_chunk_bytes >= WIDE as u64 / 4;
        is_surveyed
            .then_some(())
            .ok_or(format!("the largest chunk is missing from {kept:?}"))
    })
    .await?;
    for filler in 0..one_of(&[2, 40]) {
        send(&world, &[b"SET", &[b'f', filler], &vec![0; WIDE]]).await?;
    }
    world.state().new_node_memory = Some(WIDE as u64 / 8);
    let mut nodes = instances(&world);
    nodes.retain(|node| world.swarm.host(node.name) == Some('c'));
    for node in nodes {
        start_node(&world, node.name);
        // The next wake finds the successor.
        pause(3_000, 6_000).await;
        node.term.cancel();
        pause(DRAIN_MILLIS, DRAIN_MILLIS + 1).await;
        if node.process.is_alive() {
            return Err("a node waits for room on its successor".into());
        }
    }
    world.state().new_node_memory = None;
    end_without(&world, 'c').await
}

/// A new policy must not move the backlog to a class whose nodes share a host.
pub(super) async fn demotion(world: Arc<World>) -> Outcome {
    start(&world).await?;
    origin(&world).settings = ",class=disk";
    fail_over(&world, &leader(&world)).await;
    pause(20_000, 30_000).await;
    if metric(&world, "reencoded_objects_total").await? > 0 {
        return Err("the backlog had to be brought back to memory".into());
    }
    end_without(&world, 'd').await
}

/// Each leader must count each lost write as exactly one lost object.
pub(super) async fn loss(world: Arc<World>) -> Outcome {
    start(&world).await?;
    until_healthy(&world).await;
    for node in instances(&world).iter().take(3) {
        kill_node(&world, node);
    }
    for is_new_leader in [false, true] {
        if is_new_leader {
            until_healthy(&world).await;
            fail_over(&world, &leader(&world)).await;
        }
        until_backlog(&world, |backlog| backlog.lost_objects == 2).await?;
        let counted = report(&world).await?.lost_objects;
        if counted != 2 {
            return Err(format!("2 lost writes count as {counted} lost objects"));
        }
    }
    origin(&world).expected.clear();
    let bucket = Bytes::from(format!("{BUCKET}/"));
    let client = leader_client(&leader(&world));
    let skipped = client.backlog(&bucket, BacklogRequest::SkipLost).await;
    skipped.map_err(|error| error.to_string())?;
    until_backlog(&world, |backlog| backlog.objects == 0).await
}

fn origin(world: &World) -> MutexGuard<'_, OriginState> {
    let origin = world.writable_origin.as_ref();
    origin.expect("these scenarios have one").state()
}

fn leader(world: &World) -> Run {
    world.leader().expect("a proxy is running")
}

async fn start(world: &Arc<World>) -> Outcome {
    origin(world).refusal = Some(403);
    begin(world).await;
    // A wake may be dropped, and a write without its nodes would go through.
    let memory_nodes = world.swarm.names - world.swarm.disks;
    let needed = if world.swarm.is_elastic {
        3
    } else {
        memory_nodes
    };
    eventually(|| async {
        send(world, &[b"SET", b"wide", &vec![0; WIDE]]).await?;
        let mut nodes = report(world).await?.nodes;
        nodes.retain(|node| node.class.is_memory() && node.member.is_some());
        (nodes.len() >= needed)
            .then_some(())
            .ok_or("a node does not wake".into())
    })
    .await?;
    until_healthy(world).await;
    save(world, "first").await?;
    send(world, &[b"DEL", b"wide"]).await.map(drop)
}

/// Writes one object with a put, and one with a multipart upload.
async fn save(world: &World, prefix: &str) -> Outcome {
    let value = Bytes::from(vec![7; WIDE]);
    let [whole, parts] = ["whole", "parts"].map(|name| format!("{prefix}-{name}"));
    for name in [&whole, &parts] {
        origin(world)
            .expected
            .push_back((name.clone(), Some(value.clone())));
    }
    let gateway = leader(world).s3();
    let saving = async {
        s3::put(gateway, &whole, value.to_vec()).await?;
        let upload = Upload::create(gateway, &parts).await?;
        let part = upload.put_part(gateway, 1, value.clone()).await?;
        upload.complete(gateway, &[part]).await
    };
    saving.await.map(drop).map_err(|failure: Failure| {
        format!("a write was not acknowledged from the pool: {failure:?}")
    })
}

async fn until_backlog(world: &World, holds: impl Fn(&BacklogReport) -> bool) -> Outcome {
    eventually(|| async {
        let report = report(world).await?;
        match &report.write_back[..] {
            [backlog] if report.closed.is_none() && holds(backlog) => Ok(()),
            other => Err(format!(
                "unexpected backlog: {other:?}, {:?}",
                report.closed
            )),
        }
    })
    .await
}

/// Replaces the nodes of `host`, and maybe the leader. Every write must then reach the origin.
async fn end_without(world: &Arc<World>, host: char) -> Outcome {
    kill_host(world, host);
    world.state().dead_hosts.clear();
    if chance(50) {
        fail_over(world, &leader(world)).await;
    }
    origin(world).refusal = None;
    until_backlog(world, |backlog| backlog.objects == 0).await?;
    if let Some((name, _)) = origin(world).expected.front() {
        return Err(format!("{name} never reached the origin"));
    }
    send(world, &[b"FLUSHALL"]).await.map(drop)
}
