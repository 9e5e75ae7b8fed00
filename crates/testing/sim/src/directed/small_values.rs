//! A random scenario in which small values crowd the memory, while the disks are full of an origin's pages.
//!
//! Small values may then be evicted. The large ones must move to disk whole, whatever the sizes of their parts.

use std::{ops::Range, sync::Arc};

use infinicache_host::simulation::range;

use super::{
    any_client as client,
    hosts::{Outcome, eventually, send},
};
use crate::{
    draw::one_of,
    history::{BUCKET, PLAIN_BUCKET},
    platform,
    swarm::{Size, Swarm},
    values::stamped,
    world::World,
};

/// The size of an origin's object, and enough of them to fill the pool of [`swarm`].
const FILE_BYTES: usize = 250 << 10;
const FILES: u64 = 40;

/// Returns a pool whose disks hold all large values twice.
pub(super) fn swarm() -> Swarm {
    let (data, parity) = one_of(&[(2, 1), (2, 2)]);
    Swarm {
        disks: data + parity,
        node_memory: 1 << 20,
        node_disk: 3 << 20,
        ..Swarm::directed((2 * (data + parity), data, parity), Size::Small)
    }
}

pub(super) async fn run(world: Arc<World>) -> Outcome {
    platform::start(&world);
    platform::start_proxy(&world);
    let origin = world.writable_origin.as_ref().ok_or("no origin")?;
    for file in 0..FILES {
        let content = stamped(file, FILE_BYTES).into();
        origin.state().objects.insert(&file.to_string(), content);
        let key = format!("{BUCKET}/{file}");
        eventually(|| client::read(&world, &key)).await?;
    }
    let large = write(&world, "large", range(8, 16), 70 << 10..200 << 10).await?;
    // Twice what the memory holds, so that all older objects have to move or are evicted.
    write(&world, "small", 80, 40 << 10..64 << 10).await?;

    for (key, value) in large {
        if eventually(|| client::read(&world, &key)).await?.as_deref() != Some(&value) {
            return Err(format!(
                "{key} is gone, although the disks have room for it"
            ));
        }
    }
    send(&world, &[b"FLUSHALL"]).await?;
    Ok(())
}

/// Writes `count` values with random `sizes`, and returns the keys with their values.
async fn write(
    world: &Arc<World>,
    name: &str,
    count: u64,
    sizes: Range<u64>,
) -> Outcome<Vec<(String, Vec<u8>)>> {
    let mut values = Vec::new();
    for number in 0..count {
        let key = format!("{PLAIN_BUCKET}/{name}-{number}");
        let size = range(sizes.start, sizes.end);
        values.push(client::write_stamped(world, key, number, size).await?);
    }
    Ok(values)
}
