//! Scenarios in which a client exchanges units directly with the nodes.

use std::{net::SocketAddr, sync::Arc, time::Duration};

use bytes::Bytes;
use infinicache_client::Client;
use infinicache_engine::{NodeLink, Pool};
use infinicache_socket::simulation as network;
use infinicache_wire::{Request, WriteOptions, checksum, control::Opened};
use redis_protocol::resp2::types::BytesFrame;

use super::{
    hosts::{Outcome, eventually, send},
    stage::{begin, holders, instances, part, pause, rejoin, set},
};
use crate::{
    clients, pages,
    platform::leader_client,
    redis::Redis,
    world::{WAKES, World},
};

/// A unit reaches a node after its write has finished without it. The node must not keep it.
pub(super) async fn late_unit(world: &Arc<World>) {
    let (run, client, world) = (begin(world).await, clients::reader(), world.clone());
    let own = client.address();
    let script = client.spawn(async move {
        let mut library = clients::library(&world, &run).await;
        // The first write opens the links to the nodes.
        clients::ask(&world, 0, &mut library, set(0)).await;
        let node = holders(&world, 0).first()?.process.address();
        network::delay(own, node, Duration::from_secs(3));
        clients::ask(&world, 0, &mut library, set(0)).await;
        pause(5_000, 6_000).await;
        let figures = pages::metrics(SocketAddr::new(node, WAKES)).await.ok()?;
        if figures["infinicache_node_pending_bytes"] > 0 {
            world.violation("a node keeps units of a finished write".into());
        }
        Some(())
    });
    script.await.expect("the client is never killed");
}

/// A write is aborted while the leader's links to its nodes are broken. Its units must not keep their room.
pub(super) async fn lost_free(world: Arc<World>) -> Outcome {
    let run = begin(&world).await;
    let leader = leader_client(&run);
    let bytes = Bytes::from_static(b"new");
    let opened = eventually(|| async {
        let opened = leader.open(b"aborted", Some(3), false).await;
        opened.map_err(|error| error.to_string())
    });
    let Opened { write, members, .. } = opened.await?;
    for (index, member) in members.into_iter().enumerate() {
        let chunk = write.chunk(index);
        let put = Request::Put {
            chunk,
            unit: 0,
            checksum: checksum(chunk, 0, &bytes),
            bytes: bytes.clone(),
        };
        leader.link(member).ok_or("no link")?.call(put).await;
    }
    let nodes = instances(&world);
    for (id, ends) in network::connections() {
        let has_end = |address| ends.iter().any(|end| end.ip() == address);
        if has_end(run.process.address())
            && nodes.iter().any(|node| has_end(node.process.address()))
        {
            network::sever(id, [Duration::from_millis(10); 2]);
        }
    }
    nodes.iter().for_each(|node| part(&run, node));
    leader.abort(write);
    pause(500, 1_500).await;
    nodes.iter().for_each(|node| rejoin(&run, node));
    // Well within the minute after which a node drops such units by itself.
    pause(20_000, 20_001).await;
    for node in nodes {
        let figures = pages::metrics(SocketAddr::new(node.process.address(), WAKES)).await;
        if figures.is_ok_and(|figures| figures["infinicache_node_pending_bytes"] > 0) {
            return Err("a node keeps units of an aborted write".into());
        }
    }
    Ok(())
}

/// A client's buffer changes after its checksum was computed, and then after its units were stored. Neither may harm the
/// key's value.
pub(super) async fn wrong_units(world: Arc<World>) -> Outcome {
    const KEY: &[u8] = b"buffer";
    let leader = leader_client(&begin(&world).await);
    let [old, new, changed] = [b"old", b"new", b"bad"].map(|value| Bytes::from_static(value));
    send(&world, &[b"SET", KEY, &old]).await?;
    // Each unit is given by the bytes for its checksum, and those that arrive. Each chunk is a copy of the value.
    for (units, expected) in [
        (&[(&new, &changed)][..], &old),
        (&[(&new, &new), (&changed, &changed)], &new),
    ] {
        let opened = leader.open(KEY, Some(3), false).await;
        let Opened { write, members, .. } = opened.map_err(|error| error.to_string())?;
        for (index, member) in members.into_iter().enumerate() {
            let (chunk, link) = (write.chunk(index), leader.link(member).ok_or("no link")?);
            for &(hashed, sent) in units {
                let put = Request::Put {
                    chunk,
                    unit: 0,
                    checksum: checksum(chunk, 0, hashed),
                    bytes: sent.clone(),
                };
                link.call(put).await;
            }
        }
        let _ = leader.commit(write, 3, &WriteOptions::default()).await;
        leader.abort(write);
        let value = send(&world, &[b"GET", KEY]).await?;
        if value != BytesFrame::BulkString(expected.clone()) {
            return Err(format!("the key has {value:?} instead of {expected:?}"));
        }
    }
    send(&world, &[b"DEL", KEY]).await.map(drop)
}

/// A client dies before the leader learns of its write. Its units must not take the room of the next write.
pub(super) async fn abandoned_write(world: &Arc<World>) {
    let run = begin(world).await;
    let leader = run.redis();
    let writer = clients::process(0);
    let own = writer.address();
    let preparing = writer.spawn(async move {
        let client = Client::connect([leader.to_string()]).await.unwrap();
        // The first write opens the links to the nodes, and the second asks for a ticket.
        for _ in 0..2 {
            client.put("earlier", vec![1; 1 << 20]).await.unwrap();
            client.delete("earlier").await.unwrap();
            pause(500, 1_000).await;
        }
        client
    });
    let client = preparing.await.expect("the cache has no faults yet");
    network::partition(own, leader.ip());
    writer.spawn(async move { client.put("abandoned", vec![2; 1 << 20]).await });
    pause(500, 1_000).await;
    writer.kill();

    let saving = clients::reader().spawn(async move {
        let mut redis = Redis::connect(leader).await?;
        // Each node gets 3.7 of its 4 MiB.
        let reply = redis.ask(&[b"SET", b"large", &vec![3; 7_600 << 10]]).await;
        redis.ask(&[b"DEL", b"large"]).await?;
        reply
    });
    let reply = saving.await.expect("the client is never killed");
    if !matches!(reply, Ok(BytesFrame::SimpleString(_))) {
        world.violation(format!("a write that fits the nodes has failed: {reply:?}"));
    }
}
