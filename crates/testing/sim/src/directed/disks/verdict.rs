//! Checks the cache once its disks work again, and then empties it for the final audit.

use infinicache_engine::Error;
use infinicache_wire::{
    contents::Scope,
    write_back::{BacklogReply, BacklogRequest},
};

use super::workload::{PINNED, Workload};
use crate::{
    directed::{
        any_client as client,
        hosts::{Outcome, eventually, metric, send},
        stage::pause,
    },
    disk_plan::{DIRECT, MODELS, MOVED},
    faults,
    history::BUCKET,
    mirror, s3,
    writable_origin::OriginFault,
};

pub(super) async fn check(workload: &Workload) -> Outcome {
    let world = &workload.world;
    // Before any read, which could hide that a lost value waits for its repair forever.
    pause(15_000, 15_001).await;
    faults::until_healthy(world).await;
    check_values(workload).await?;
    check_saves(workload).await?;
    check_origin(workload).await?;
    for bucket in [MOVED, DIRECT] {
        let key = format!("{bucket}/last");
        eventually(|| workload.write(&key)).await?;
        eventually(|| workload.read(&key)).await?;
    }
    send(world, &[b"FLUSHALL"]).await?;
    eventually(|| async {
        let (leader, text) = (workload.leader().await?, |error: Error| error.to_string());
        s3::delete_uploads(&leader).await.map_err(text)?;
        mirror::discard_all(&leader).await.map_err(text)?;
        if world.drives.are_used() {
            return Err("an empty cache takes space on its disks".into());
        }
        Ok(())
    })
    .await
}

/// Checks that each value is readable, or else is counted as lost and no longer listed.
async fn check_values(workload: &Workload) -> Outcome {
    let world = &workload.world;
    let mut lost = 0;
    for bucket in [MOVED, DIRECT] {
        for key in workload.keys(bucket) {
            let exists = read_eventually(workload, &key).await?;
            if !exists && client::list(world, bucket).await?.contains(&key) {
                return Err(format!("{key} is listed, but is a miss"));
            }
            if !exists && workload.expected(&key).acknowledged.is_some() {
                world.count("lost value");
                lost += 1;
            }
        }
    }
    let counted = metric(world, "objects_lost_total").await?;
    if counted < lost {
        return Err(format!("{lost} values are lost, but {counted} are counted"));
    }
    Ok(())
}

/// Lets the backlog flush, and checks that a lost write holds the later ones until it is given up.
async fn check_saves(workload: &Workload) -> Outcome {
    let world = &workload.world;
    workload.origin().refusal = None;
    // Longer than the flush's backoff.
    pause(70_000, 70_001).await;
    let is_flushed = |key: &str| {
        let acknowledged = workload.expected(key).acknowledged.map(|(value, _)| value);
        workload.origin().objects.bytes(client::split(key).1) == acknowledged
    };
    let keys = workload.keys(BUCKET);
    let mut has_loss = false;
    for key in &keys {
        let is_acknowledged = !workload.expected(key).is_at_origin;
        if has_loss && is_acknowledged && is_flushed(key) {
            return Err(format!(
                "{key} was flushed, although an earlier write is lost"
            ));
        }
        has_loss |= world.was_lost(key, 0);
        if !has_loss && is_acknowledged && !is_flushed(key) {
            return Err(format!("{key} is neither flushed nor reported as lost"));
        }
        read_eventually(workload, key).await?;
    }
    if has_loss {
        world.count("lost save");
    }
    eventually(|| async {
        let (leader, prefix) = (workload.leader().await?, format!("{BUCKET}/").into());
        let _ = leader.backlog(&prefix, BacklogRequest::SkipLost).await;
        match leader.backlog(&prefix, BacklogRequest::Flush(None)).await {
            Ok(BacklogReply::Ready) => Ok(()),
            reply => Err(format!("the backlog stays: {reply:?}")),
        }
    })
    .await
}

/// Checks that the origin's objects are readable, and that the pinned ones return to the cache.
async fn check_origin(workload: &Workload) -> Outcome {
    for key in workload.keys(MODELS) {
        read_eventually(workload, &key).await?;
    }
    // The hot cache can hide damage from these reads.
    if workload.world.swarm.has_hot_cache {
        return Ok(());
    }
    pause(5_000, 5_001).await;
    eventually(|| async {
        let leader = workload.leader().await?;
        let contents = leader
            .contents(PINNED.into(), Scope::Directory.into())
            .await;
        let usage = contents.map_err(|error| error.to_string())?.total();
        if usage.bytes == 0 || usage.cached_bytes < usage.bytes {
            return Err(format!("the pin is not cached: {usage:?}"));
        }
        Ok(())
    })
    .await?;
    // Beyond the next check of the pin, for a file whose description was lost too.
    pause(10_000, 10_001).await;
    workload.origin().fault = Some((OriginFault::Down, 100));
    for key in workload.keys(PINNED) {
        read_eventually(workload, &key).await?;
    }
    workload.origin().fault = None;
    workload.world.count("read in an outage");
    Ok(())
}

/// Reads `key`, and returns whether it has a value. The first attempts may find damage that nobody knew of.
async fn read_eventually(workload: &Workload, key: &str) -> Outcome<bool> {
    let read = eventually(|| workload.read(key)).await;
    read.map_err(|error| format!("a healthy cache cannot read {key}: {error}"))
}
