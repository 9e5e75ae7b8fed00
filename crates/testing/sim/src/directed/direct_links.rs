//! Scenarios in which a client exchanges units directly with the nodes.

use std::{net::SocketAddr, sync::Arc, time::Duration};

use infinicache_client::Client;
use infinicache_socket::simulation as network;
use redis_protocol::resp2::types::BytesFrame;

use super::stage::{begin, holders, pause, set};
use crate::{
    clients, pages,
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
