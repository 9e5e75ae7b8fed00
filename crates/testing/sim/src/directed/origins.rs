//! A scenario in which an origin's objects change while they are read and proxies fail.

use std::sync::{Arc, atomic::Ordering::Relaxed};

use infinicache_host::simulation::range;
use redis_protocol::resp2::types::BytesFrame;

use super::{
    internal_objects::{is_acknowledged, send},
    stage::{instances, pause, until_healthy},
};
use crate::{
    draw::one_of,
    origin::OBJECT_BYTES,
    platform::{self, kill_node, kill_proxy, start_proxy},
    world::{Run, World},
};

const KEYS: [&str; 2] = ["origin/ranged", "origin/sequential"];

/// Checks that no reply mixes two versions, and that none is older than an acknowledged `DEL`.
pub(super) async fn changing(world: &Arc<World>) {
    let origin = world.origin.as_ref().expect("this scenario has an origin");
    platform::start(world);
    drop([(); 2].map(|()| start_proxy(world)));
    until_healthy(world).await;
    let any_proxy = || {
        let runs: Vec<Run> = world.state().runs.values().cloned().collect();
        runs[range(0, runs.len() as u64) as usize].clone()
    };
    let (mut oldest, mut replies) = ([1; 2], 0);
    for _ in 0..12 {
        let number = one_of(&[0, 0, 1]);
        let key = KEYS[number].as_bytes();
        if range(0, 2) == 0 {
            let version = origin.version.load(Relaxed);
            if is_acknowledged(send(&any_proxy(), &[b"DEL", key])).await {
                oldest[number] = version;
            }
        }
        let check = send(
            &any_proxy(),
            &[b"IC.REVALIDATE", KEYS[range(0, 2) as usize].as_bytes()],
        );
        let reads = [(); 3].map(|()| match one_of(&[0, 0, 20_000, 150_000]) {
            0 => send(&any_proxy(), &[b"GET", key]),
            start => send(
                &any_proxy(),
                &[b"GETRANGE", key, start.to_string().as_bytes(), b"-1"],
            ),
        });
        pause(0, 250).await;
        match range(0, 8) {
            0..4 => _ = origin.version.fetch_add(1, Relaxed),
            4 => {
                kill_proxy(world, &any_proxy());
                start_proxy(world);
            }
            5 if let Some(node) = instances(world).first() => kill_node(world, node),
            _ => {}
        }
        drop(check.await);
        for read in reads {
            let Ok(Some(BytesFrame::BulkString(value))) = read.await else {
                continue;
            };
            replies += 1;
            let start = OBJECT_BYTES.wrapping_sub(value.len() as u64);
            if ![0, 20_000, 150_000].contains(&start) || value.iter().any(|it| *it != value[0]) {
                return world.violation(format!("a reply for {} mixes versions", KEYS[number]));
            } else if value[0] < oldest[number] {
                return world.violation(format!("{} is older than its last DEL", KEYS[number]));
            }
        }
        until_healthy(world).await;
        pause(0, one_of(&[10, 6_000])).await;
    }
    if replies == 0 {
        world.violation("no read of the origin succeeded".into());
    }
    // The final audit requires that no page is left.
    while !is_acknowledged(send(&any_proxy(), &[b"FLUSHALL"])).await {
        pause(500, 1_000).await;
    }
}
