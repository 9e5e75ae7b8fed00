//! A random scenario in which values and the pages of an origin compete for a backing store with a limit.
//!
//! The store could hold all values. So each must get a backup and keep it, however many pages are read meanwhile.
//! Finally, a proxy may have to free space before it can open the store. That must not cost the list of pins.
//! Or the expiry of a value changes while the store is full, which must not cost a value that is never evicted.

use std::{slice, sync::Arc};

use infinicache_host::simulation::range;
use infinicache_wire::pins::Pin;
use redis_protocol::resp2::types::BytesFrame;

use super::{
    any_client as client,
    hosts::{Outcome, eventually, send, set_pins},
    stage::{instances, pause, start_after, until_open},
};
use crate::{
    draw::{chance, one_of},
    history::{BUCKET, KEPT_BUCKET},
    platform,
    swarm::{Size, StoreUse, Swarm},
    values::{bytes_of, stamped, value_id},
    world::{Run, World},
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
    let run = platform::start_proxy(&world);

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
    if chance(60) {
        restart_on_full_store(&world, &run).await?;
    } else {
        change_expiry_on_full_store(&world).await?;
    }
    send(&world, &[b"FLUSHALL"]).await?;
    Ok(())
}

/// Pins an object, kills all processes, and starts a proxy while other writers take the space that it frees.
async fn restart_on_full_store(world: &Arc<World>, run: &Run) -> Outcome {
    let store = world.bucket.as_ref().ok_or("no store")?;
    let pin = Pin {
        name: format!("{BUCKET}/{}", range(0, FILES)),
        ..Pin::default()
    };
    // At the limit, the list would get no backup unless a value were parked.
    send(world, &[b"DEL", b"value-0"]).await?;
    set_pins(world, slice::from_ref(&pin)).await?;
    pause(15_000, 15_001).await;

    store.state().fill(-(range(0, 40) as isize));
    for node in instances(world) {
        platform::kill_node(world, &node);
    }
    let next = start_after(world, run);
    pause(0, 30_000).await;
    store.state().enlarge();
    until_open(world, &next).await;

    let pins = eventually(|| async {
        let pins = platform::leader_client(&next).pins().await;
        pins.map_err(|error| format!("cannot list the pins: {error}"))
    });
    if pins.await?.is_empty() {
        return Err(format!("the pin of {} is gone", pin.name));
    }
    set_pins(world, &[]).await?;
    // A fetch for the pin would store its pages after the flush.
    pause(3_000, 3_001).await;
    Ok(())
}

/// Changes the expiry of a parked value that is never evicted, while other writers take all space that is freed.
async fn change_expiry_on_full_store(world: &World) -> Outcome {
    let store = world.bucket.as_ref().ok_or("no store")?;
    let (key, value) = (
        format!("{KEPT_BUCKET}/value"),
        bytes_of(value_id(99, Size::Small)),
    );
    send(world, &[b"DEL", b"value-0"]).await?;
    send(world, &[b"SET", key.as_bytes(), &value]).await?;
    pause(15_000, 15_001).await;

    store.state().fill(-100);
    let enlarge = async {
        pause(2_000, 20_000).await;
        store.state().enlarge();
    };
    let expire: [&[u8]; 3] = [b"EXPIRE", key.as_bytes(), b"3600"];
    tokio::join!(biased; send(world, &expire), enlarge).0?;
    if send(world, &[b"GET", key.as_bytes()]).await? != BytesFrame::BulkString(value.into()) {
        return Err(format!("{key} is gone, although it is never evicted"));
    }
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
