//! Scenarios in which a new leader must learn what only its predecessor knew of a backlog.

use std::sync::Arc;

use bytes::Bytes;
use futures_util::future::join;
use infinicache_host::simulation::Barrier;
use infinicache_wire::write_back::{BacklogReply, BacklogRequest};

use super::{
    hosts::{Outcome, eventually, send},
    replicas,
    stage::{instances, pause, reached, until, until_healthy},
    write_back::{SMALL, Writer},
};
use crate::{
    audit,
    draw::{chance, one_of},
    history::BUCKET,
    platform::{kill_node, kill_proxy, leader_client, start_proxy},
    s3::{self, Request},
    world::{Run, World},
};

/// The size of a write that takes four seconds to reach a slow origin.
const SLOW: usize = 4_000;

/// A leader without its predecessor's nodes must report a loss if a write was acknowledged, and only then.
pub(super) async fn mark(world: Arc<World>) -> Outcome {
    world.witness.make_reliable(20);
    let origin = world.writable_origin.as_ref().ok_or("there is no origin")?;
    origin.state().settings = ",survive=nodes,flush-wait=3s";
    origin.state().refusal = Some(403);

    let [leader, _] = replicas::begin(&world).await;
    let first_view = Barrier::new(&leader.process, "store_view");
    tokio::select! {
        biased;
        () = first_view.reached() => {}
        reply = send(&world, &[b"SET", b"value", b"1"]) => {
            return Err(format!("a write has ended without a view: {reply:?}"));
        }
    }
    replace(&world, &leader);
    drop(first_view);
    expect_flush(
        &world,
        BacklogReply::Ready,
        "while the first members joined",
    )
    .await?;

    eventually(|| async {
        send(&world, &[b"SET", b"value", b"1"]).await?;
        until_healthy(&world).await;
        let is_awake = instances(&world).len() == world.swarm.names;
        is_awake.then_some(()).ok_or("a node does not wake".into())
    })
    .await?;
    send(&world, &[b"FLUSHALL"]).await?;
    pause(3_000, 4_000).await;
    let [leader, _] = roles(&world).await?;
    world.witness.cut_off(&leader.process);
    terminate_nodes(&world);
    pause(500, 1_000).await;
    replace(&world, &leader);
    expect_flush(&world, BacklogReply::Ready, "while the last members left").await?;

    terminate_nodes(&world);
    until(|| instances(&world).is_empty()).await;
    pause(2_000, 3_000).await;
    let [leader, _] = roles(&world).await?;
    let first_view = Barrier::new(&leader.process, "store_view");
    let put = || s3::put(leader.s3(), "a", vec![0; SMALL]);
    let cutting = async {
        reached(&first_view).await;
        world.witness.cut_off(&leader.process);
        drop(first_view);
    };
    let (first, ()) = join(put(), cutting).await;
    // The first write may have lacked its parity, and then waits for its flush in any case.
    if first.is_err() && put().await.is_err() {
        world.witness.mend();
        eventually(|| async { put().await.map_err(|failure| format!("{failure:?}")) }).await?;
    }
    for node in instances(&world) {
        kill_node(&world, &node);
    }
    replace(&world, &leader);
    expect_flush(&world, BacklogReply::UnnamedLoss, "with a write").await
}

/// Of two writes that create a key, one at the origin and one in the backlog, at most one may succeed. A
/// write without such a rival must succeed although the leader changes.
pub(super) async fn claim(world: Arc<World>) -> Outcome {
    world.witness.make_reliable(20);
    let mut writer = Writer::begin(&world, ",survive=nodes").await?;
    writer.origin().bytes_per_ms = 1;
    let create = |name| Request::new("PUT", name).header("if-none-match", "*");
    for (name, has_rival) in [("alone", false), ("lock", true)] {
        let [leader, follower] = roles(&world).await?;
        let through = create(name)
            .header("x-infinicache-write", "through")
            .body(writer.expect(name, Some(SLOW)));
        let failing_over = async {
            pause(300, 500).await;
            if has_rival && chance(30) {
                replace(&world, &leader);
            } else {
                leader.term.cancel();
            }
            until(|| world.history().is_open(follower.id)).await;
            let rival = create(name).body(vec![writer.next_byte(); SLOW]);
            let is_created = has_rival && rival.send(follower.s3()).await.is_ok();
            if is_created {
                writer.expect(name, Some(SLOW));
            }
            is_created
        };
        match join(through.send(follower.s3()), failing_over).await {
            (Ok(_), true) => return Err(format!("{name} was created twice")),
            (Err(failure), false) if !has_rival => {
                return Err(format!("a write without a rival has failed: {failure:?}"));
            }
            _ => writer.until_flushed().await?,
        }
        // The next round needs a follower that has never led.
        until(|| !leader.process.is_alive()).await;
        pause(8_000, 9_000).await;
    }
    writer.end().await
}

/// A write that has failed on its way to the origin must not undo the next one, even if its gateway dies.
pub(super) async fn late_write(world: Arc<World>) -> Outcome {
    world.witness.make_reliable(20);
    let settings = one_of(&[",survive=nodes", ",write=through"]);
    let mut writer = Writer::begin(&world, settings).await?;
    for name in ["a", "b"] {
        let gateway = one_of(&roles(&world).await?);
        let late = writer.expect(name, Some(SMALL));
        let next = writer.expect(name, Some(SMALL));
        writer.origin().delays_next = true;
        let dying = async {
            until(|| writer.origin().delayed.is_some()).await;
            if chance(60) {
                replace(&world, &gateway);
            }
        };
        let _ = join(s3::put_through(gateway.s3(), name, late), dying).await;
        if writer.origin().delayed.is_none() {
            return Err("the first write has not left its gateway".into());
        }

        let mode = one_of(&["back", "through"]);
        let put = |at| {
            let request = Request::new("PUT", name).header("x-infinicache-write", mode);
            request.body(next.clone()).send(at)
        };
        let arriving = async {
            // Later than a claim lapses, but within three timeouts of the origin.
            pause(20_000, 25_000).await;
            writer.origin().deliver();
        };
        join(writer.repeat(put), arriving).await.0?;
        writer.until_flushed().await?;
        writer.wake().await?;
    }
    writer.end().await
}

/// Returns the leader and a follower.
async fn roles(world: &World) -> Outcome<[Run; 2]> {
    eventually(|| async {
        let leader = audit::leader(world).await.ok_or("there is no leader")?;
        let mut runs = Vec::from_iter(world.state().runs.values().cloned());
        runs.retain(|run| run.id != leader.id);
        Ok([leader, runs.pop().ok_or("there is no follower")?])
    })
    .await
}

/// Deletes the pods of all nodes, so that wakes start new ones.
fn terminate_nodes(world: &World) {
    for node in instances(world) {
        world.state().current[node.name] = None;
        node.term.cancel();
    }
}

fn replace(world: &Arc<World>, leader: &Run) {
    kill_proxy(world, leader);
    start_proxy(world);
}

/// Checks how the next leader answers a flush, after the last one has `died` in some situation.
async fn expect_flush(world: &World, expected: BacklogReply, died: &str) -> Outcome {
    let bucket = Bytes::from(format!("{BUCKET}/"));
    let reply = eventually(|| async {
        let [leader, _] = roles(world).await?;
        let client = leader_client(&leader);
        let reply = client.backlog(&bucket, BacklogRequest::Flush(None)).await;
        reply.map_err(|error| error.to_string())
    })
    .await?;
    if reply == expected {
        Ok(())
    } else {
        Err(format!("a leader died {died}, and a flush gets {reply:?}"))
    }
}
