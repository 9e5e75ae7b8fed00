//! Scenarios in which a client exchanges units directly with the nodes.

use std::{net::SocketAddr, sync::Arc, time::Duration};

use infinicache_socket::simulation as network;

use super::stage::{begin, holders, pause, set};
use crate::{
    clients, pages,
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
