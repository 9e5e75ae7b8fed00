//! A random scenario in which values and the pages of an origin compete for a backing store with a limit.
//!
//! The store could hold all values. So each must get a backup and keep it, however many pages are read meanwhile.

use std::sync::Arc;

use infinicache_host::simulation::range;
use redis_protocol::resp2::types::BytesFrame;

use super::{
    any_client as client,
    hosts::{Outcome, eventually, send},
    stage::pause,
};
use crate::{
    draw::{chance, one_of},
    history::BUCKET,
    platform,
    swarm::{Size, StoreUse, Swarm},
    values::{bytes_of, stamped, value_id},
    world::World,
};

/// The number of the origin's objects, which have more pages together than any store holds.
const FILES: u64 = 12;

/// Returns a pool whose memory holds everything.
pub(super) fn swarm() -> Swarm {
    let store = Some(StoreUse {
        park_after: one_of(&["0s", "2s", "never"]),
        checkpoint_every: 256,
        objects: range(3, 12),
        faults: 0,
    });
    Swarm {
        store,
        ..Swarm::directed((3, 2, 1), Size::Small)
    }
}

pub(super) async fn run(world: Arc<World>) -> Outcome {
    let origin = world.writable_origin.as_ref().ok_or("no origin")?;
    let store = world.bucket.as_ref().ok_or("no store")?;
    for file in 0..FILES {
        let content = stamped(file, range(1_000, 150_000) as usize);
        let name = file.to_string();
        origin.state().objects.insert(&name, content.into());
    }
    platform::start(&world);
    platform::start_proxy(&world);

    let limit = world.swarm.store.map_or(0, |store| store.objects);
    let mut values = Vec::new();
    for number in 0..limit - one_of(&[0, 0, 2]) {
        let key = format!("value-{number}");
        let id = value_id(number, one_of(&[Size::Small, Size::Medium]));
        send(&world, &[b"SET", key.as_bytes(), &bytes_of(id)]).await?;
        values.push((key, id));
        read_files(&world).await?;
    }
    pause(15_000, 15_001).await;

    for (key, id) in values {
        if store.value(&key).map(|(stored, _)| stored) != Some(id) {
            return Err(format!(
                "{key} has no backup, although only pages take its room"
            ));
        }
        let read = send(&world, &[b"GET", key.as_bytes()]).await?;
        if read != BytesFrame::BulkString(bytes_of(id).into()) {
            return Err(format!("{key} is gone, although the store has room for it"));
        }
    }
    send(&world, &[b"FLUSHALL"]).await?;
    Ok(())
}

/// Reads some of the origin's objects, with pauses that may be long enough for parking.
async fn read_files(world: &World) -> Outcome {
    for _ in 0..range(0, 6) {
        if chance(30) {
            pause(0, 4_000).await;
        }
        let key = format!("{BUCKET}/{}", range(0, FILES));
        eventually(|| client::read(world, &key)).await?;
    }
    Ok(())
}
