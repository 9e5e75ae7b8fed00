//! Scenarios in which an origin's objects change while they are read and proxies fail.

use std::sync::{
    Arc,
    atomic::{AtomicBool, AtomicU8, Ordering::Relaxed},
};

use futures_util::future::join_all;
use infinicache_host::{clock, simulation::range};
use redis_protocol::resp2::types::BytesFrame;

use super::{
    internal_objects::{is_acknowledged, send},
    stage::{instances, pause, until_healthy},
};
use crate::{
    draw::one_of,
    origin::{OBJECT_BYTES, REVALIDATE_AFTER},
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
    let (mut oldest, mut replies) = ([1; 2], 0);
    for _ in 0..12 {
        let number = one_of(&[0, 0, 1]);
        let key = KEYS[number].as_bytes();
        if range(0, 2) == 0 {
            let version = origin.version.load(Relaxed);
            if is_acknowledged(send(&any_proxy(world), &[b"DEL", key])).await {
                oldest[number] = version;
            }
        }
        let check = send(
            &any_proxy(world),
            &[b"IC.REVALIDATE", KEYS[range(0, 2) as usize].as_bytes()],
        );
        let reads = [(); 3].map(|()| match one_of(&[0, 0, 20_000, 150_000]) {
            0 => send(&any_proxy(world), &[b"GET", key]),
            start => send(
                &any_proxy(world),
                &[b"GETRANGE", key, start.to_string().as_bytes(), b"-1"],
            ),
        });
        pause(0, 250).await;
        match range(0, 8) {
            0..4 => _ = origin.version.fetch_add(1, Relaxed),
            4 => {
                kill_proxy(world, &any_proxy(world));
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
    flush(world).await;
}

/// Checks that a key can be read while it is written through the cache, and that those reads are
/// linearizable. Then checks that a change behind the cache's back shows after `revalidate-after`.
pub(super) async fn busy(world: &Arc<World>) {
    let origin = world.origin.as_ref().expect("this scenario has an origin");
    platform::start(world);
    drop([(); 2].map(|()| start_proxy(world)));
    until_healthy(world).await;
    let key = KEYS[0].as_bytes();
    let invalidate = || is_acknowledged(send(&any_proxy(world), &[b"DEL", key]));
    let read = async || {
        let words = [b"GETRANGE", key, b"0", b"9"];
        match send(&any_proxy(world), &words).await {
            Ok(Some(BytesFrame::BulkString(value))) => Ok(value[0]),
            reply => Err(reply.ok().flatten()),
        }
    };

    // The newest version that a write has acknowledged or a read has returned.
    let (newest, is_writing) = (AtomicU8::new(1), AtomicBool::new(true));
    let writes = join_all([(); 2].map(async |()| {
        for _ in 0..40 {
            invalidate().await;
            pause(0, 40).await;
            let version = origin.version.fetch_add(1, Relaxed) + 1;
            pause(0, one_of(&[10, 10, 400])).await;
            if invalidate().await {
                newest.fetch_max(version, Relaxed);
            }
        }
        is_writing.store(false, Relaxed);
    }));
    let reads = join_all([(); 4].map(async |()| {
        while is_writing.load(Relaxed) {
            let oldest = newest.load(Relaxed);
            match read().await {
                Ok(version) if version < oldest => {
                    return world.violation(format!("read version {version} after {oldest}"));
                }
                Ok(version) => _ = newest.fetch_max(version, Relaxed),
                Err(Some(BytesFrame::Error(error))) if error.contains("deleted or changed") => {
                    return world.violation("a busy key is unreadable".into());
                }
                // The leader may change at any time.
                Err(_) => {}
            }
            pause(0, 30).await;
        }
    }));
    tokio::join!(writes, reads);

    // Lets the key become quiet, so that it is fetched page by page again.
    pause(11_000, 12_000).await;
    for _ in 0..4 {
        drop(read().await);
        pause(0, 2_000).await;
        let version = origin.version.fetch_add(1, Relaxed) + 1;
        let visible_at = clock::now() + REVALIDATE_AFTER;
        if range(0, 4) == 0 {
            kill_proxy(world, &any_proxy(world));
            start_proxy(world);
        }
        for _ in 0..6 {
            let must_be_new = clock::now() > visible_at;
            if read().await.is_ok_and(|it| it < version && must_be_new) {
                return world.violation("a read is older than revalidate-after".into());
            }
            pause(0, 400).await;
        }
        until_healthy(world).await;
    }
    flush(world).await;
}

fn any_proxy(world: &World) -> Run {
    let runs: Vec<Run> = world.state().runs.values().cloned().collect();
    runs[range(0, runs.len() as u64) as usize].clone()
}

/// Deletes all keys, because the final audit requires that no page is left.
async fn flush(world: &World) {
    while !is_acknowledged(send(&any_proxy(world), &[b"FLUSHALL"])).await {
        pause(500, 1_000).await;
    }
}
