//! Scenarios in which a value moves between classes.

use std::sync::Arc;

use infinicache_wire::control::Located;
use redis_protocol::resp2::types::BytesFrame;

use super::{
    hosts::{Outcome, eventually, kill_host, send},
    stage::{begin, pause},
};
use crate::{
    swarm::{Size, Swarm},
    world::World,
};

const KEY: &[u8] = b"popular";

/// Returns a pool of three memory nodes, of which host `a` has two, and four disk nodes.
pub(super) fn swarm() -> Swarm {
    Swarm {
        disks: 4,
        hosts: "aabcdef",
        ..Swarm::directed((7, 1, 2), Size::Small)
    }
}

/// Reads make a value on disk popular while too few memory nodes are left for its parity. It must stay on disk.
pub(super) async fn weak_promotion(world: Arc<World>) -> Outcome {
    begin(&world).await;
    send(&world, &[b"SET", KEY, b"value"]).await?;
    eventually(|| async {
        let is_on_disk = locate(&world).await?.level > 0;
        is_on_disk
            .then_some(())
            .ok_or_else(|| "the value stays in memory".into())
    })
    .await?;
    kill_host(&world, 'a');
    for _ in 0..100 {
        send(&world, &[b"GET", KEY]).await?;
        let parity = locate(&world).await?.parity;
        if usize::from(parity) < world.swarm.parity {
            return Err(format!(
                "a move has left a complete value with parity {parity}"
            ));
        }
        pause(200, 600).await;
    }
    world.state().dead_hosts.clear();
    send(&world, &[b"DEL", KEY]).await.map(drop)
}

async fn locate(world: &World) -> Outcome<Located> {
    match send(world, &[b"IC.LOCATE", KEY, b"PEEK"]).await? {
        BytesFrame::BulkString(json) => {
            serde_json::from_slice(&json).map_err(|error| error.to_string())
        }
        reply => Err(format!("the value is gone: {reply:?}")),
    }
}
