//! Checks that the moves end and that all listed content is readable. Then it empties the cache, which must leave nothing.

use infinicache_wire::cache_report::{CacheReport, KeptSize};

use super::workload::Workload;
use crate::{
    directed::{
        any_client as client,
        hosts::{Outcome, eventually, metrics, report, send},
        stage::{instances, pause},
    },
    history::{Millis, now},
    scenario::Feature,
    settings::Content,
    world::World,
};

/// The time without any move after which the moves count as ended. It is longer than the pauses of the tasks that
/// have just had work.
const STILLNESS: Millis = 12_000;

/// The time within which they must end.
const MOVES_TIMEOUT: Millis = 150_000;

/// The counters of all moves.
const MOVES: [&str; 6] = [
    "demoted_objects_total",
    "promoted_objects_total",
    "reencoded_objects_total",
    "rebalanced_chunks_total",
    "repaired_chunks_total",
    "evacuated_bytes_total",
];

/// The gauges that must be 0 in an empty cache.
const ACCOUNTS: [&str; 7] = [
    "objects",
    "objects_bytes",
    "objects_degraded",
    "objects_parked",
    "open_writes",
    "tombstones",
    "pinned_bytes",
];

pub(super) async fn check(workload: &Workload) -> Outcome {
    let world = &workload.world;
    until_moves_end(world).await?;
    check_idle_cache(workload).await?;
    check_listings(workload).await?;
    // A fetch that has begun stores its pages after a flush, and both a read and a pin can leave one running.
    if workload.pin().await?.is_some() {
        let leader = workload.leader().await?;
        let removed = leader.change_pins(Vec::clear).await;
        removed.map_err(|error| error.to_string())?;
    }
    pause(3_000, 3_001).await;
    send(world, &[b"FLUSHALL"]).await?;
    eventually(|| async {
        let (report, metrics) = (report(world).await?, metrics(world).await?);
        if let Some(name) = ACCOUNTS.iter().find(|name| metrics[**name] > 0) {
            return Err(format!("an emptied cache has {name} {}", metrics[*name]));
        }
        if !is_empty(&report) || world.drives.are_used() {
            return Err(format!("an emptied cache takes space: {report:?}"));
        }
        if !instances(world).is_empty() {
            return Err("the nodes of an emptied cache keep running".into());
        }
        Ok(())
    })
    .await
}

async fn until_moves_end(world: &World) -> Outcome {
    let count = async || {
        let metrics = eventually(|| metrics(world)).await?;
        Outcome::Ok(MOVES.map(|name| metrics[name]))
    };
    let deadline = now() + MOVES_TIMEOUT;
    loop {
        let before = count().await?;
        pause(STILLNESS, STILLNESS + 1).await;
        let after = count().await?;
        if after == before {
            return Ok(());
        }
        if now() > deadline {
            return Err(format!(
                "the moves do not end: {MOVES:?} went from {before:?} to {after:?}"
            ));
        }
    }
}

/// Checks that a cache with room for everything has evicted nothing, and has left its memory if it has disks.
async fn check_idle_cache(workload: &Workload) -> Outcome {
    let settings = &workload.settings;
    let has_had_room = {
        let ledger = workload.ledger();
        !ledger.was_full && !ledger.were_disks_full && !ledger.has_failed
    };
    if !has_had_room {
        return Ok(());
    }
    workload.world.count("run with room for everything");
    let should_leave_memory = settings.has(Feature::Disks)
        && settings.demote_after.is_some()
        && settings.buckets.iter().all(|it| it.class != Some("memory"));
    eventually(|| async {
        let report = report(&workload.world).await?;
        if report.last_eviction_seconds.is_some() {
            return Err("a cache with room for everything has evicted something".into());
        }
        let mut disks = report.nodes.iter().filter(|it| !it.class.is_memory());
        if should_leave_memory && report.used_bytes > 0 && disks.any(|it| !it.is_empty()) {
            return Err("unread content keeps memory nodes running".into());
        }
        Ok(())
    })
    .await
}

/// Reads every key, which must have a value if it is listed. Each write must also have reached its origin.
async fn check_listings(workload: &Workload) -> Outcome {
    let world = &workload.world;
    for bucket in &workload.settings.buckets {
        for key in workload.keys(&format!("{}/", bucket.name)) {
            let exists = eventually(|| workload.read(&key)).await?;
            if !exists && client::list(world, bucket.name).await?.contains(&key) {
                return Err(format!("{key} is listed, but is a miss"));
            }
            let at_origin = workload.origin().objects.bytes(client::split(&key).1);
            let ledger = workload.ledger();
            let entry = &ledger.keys[&key];
            if bucket.content == Content::WriteBack
                && at_origin != entry.value
                && !entry.doubtful.contains(&at_origin)
                && ledger.lost_nodes_until < Some(entry.written.start)
            {
                return Err(format!("{key} has not reached its origin"));
            }
        }
    }
    Ok(())
}

fn is_empty(report: &CacheReport) -> bool {
    report.nodes.iter().all(|node| node.is_empty())
        && report.kept_size == Some(KeptSize::default())
        && report.collections.iter().all(|it| it.stored_bytes == 0)
        && report.store.iter().all(|store| store.bytes == 0)
        && !report.has_backlog()
}
