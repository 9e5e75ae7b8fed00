//! Reports the unflushed writes that have lost their promised protection, and restores it.
//!
//! Repair restores parity, but on fewer hosts it has to crowd chunks. Unlike the maintenance of other values, this task
//! then evicts for a narrower copy, and runs even if rebalancing is off.

use std::{
    sync::{Arc, Weak, atomic::Ordering::Relaxed},
    time::Duration,
};

use futures_util::{StreamExt, stream};
use infinicache_host::{backoff::Backoff, clock, task};
use infinicache_maintenance::Maintenance;
use infinicache_objects::{Object, Protection, working_holders};
use infinicache_wire::{NodeClass, write_back::ThroughReason};
use parking_lot::Mutex;
use tokio::time;
use tracing::{debug, warn};

use crate::{
    backlog::{Backlog, queue::State},
    keys::EntryKey,
    metrics::Exposure,
    write_back::WriteBack,
};

/// The minimum pause between surveys.
const TICK: Duration = Duration::from_millis(500);

/// The pause after a survey as a multiple of its duration, so that the 130,000 extents of a backlog
/// of 1 TB take a twentieth of a core.
const PAUSE_FACTOR: u32 = 20;

/// The pause after rounds in which every object failed.
const RETRY: Backoff = Backoff::new(TICK, Duration::from_secs(10));

/// The number of objects that are restored concurrently in a small pool.
const PARALLEL: usize = 4;

/// Surveys the backlogs, and spreads their objects over the hosts. Never returns.
pub(crate) async fn run(cache: WriteBack, maintenance: Maintenance) {
    // The report must stay current while a large backlog is rewritten.
    let crowded = Mutex::default();
    tokio::join!(
        survey_all(&cache, &crowded),
        restore_all(&maintenance, &crowded)
    );
}

async fn survey_all(cache: &WriteBack, crowded: &Mutex<Vec<Weak<Object>>>) {
    let mut elapsed = Duration::ZERO;
    loop {
        time::sleep(clock::until_tick(TICK).max(elapsed * PAUSE_FACTOR)).await;
        let backlogs = cache.shared.backlogs.all();
        if backlogs.is_empty() || cache.objects.check_open().is_err() {
            continue;
        }
        let began = clock::now();
        let cache = cache.clone();
        // This visits every extent, so it must not run on a thread that serves clients.
        let surveying = task::spawn_blocking(move || {
            Vec::from_iter(backlogs.iter().flat_map(|backlog| survey(&cache, backlog)))
        });
        let found = surveying.await.unwrap_or_default();
        *crowded.lock() = found;
        elapsed = clock::now() - began;
    }
}

/// Records the exposure and the largest chunk of `backlog`, and returns its objects that have too many
/// chunks on one host.
fn survey(cache: &WriteBack, backlog: &Backlog) -> Vec<Weak<Object>> {
    let promise = backlog.promise;
    let attainable = cache.shared.placement.attainable(NodeClass::Memory);
    let lacks_quorum = promise.survives_host && cache.shared.placement.quorum_host_losses() == 0;
    let mut exposure = Exposure {
        lacks_hosts: attainable.shortfall(promise) == Some(ThroughReason::Hosts),
        ..Exposure::default()
    };
    let acknowledged: Vec<EntryKey> = backlog
        .queue()
        .entries()
        .filter(|entry| entry.state == State::Unflushed && !entry.is_through)
        .map(|entry| entry.key.clone())
        .collect();
    let mut crowded = Vec::new();
    let mut largest_chunk = 0;
    for key in acknowledged {
        let mut is_endangered = lacks_quorum;
        for object in objects_of(cache, &key) {
            largest_chunk = largest_chunk.max(object.footprint(0));
            let holders = working_holders(&cache.shared.nodes, &object);
            match Protection::on(&holders, object.code()).shortfall(promise) {
                Some(ThroughReason::Hosts) => crowded.push(Arc::downgrade(&object)),
                Some(_) => exposure.lacks_parity = true,
                None => continue,
            }
            is_endangered = true;
        }
        exposure.endangered += u64::from(is_endangered);
    }
    backlog.largest_chunk.store(largest_chunk, Relaxed);
    let before = cache
        .shared
        .metrics
        .replace_exposure(&backlog.bucket, exposure);
    if let (None, Some(reason)) = (before.reason(), exposure.reason()) {
        warn!(
            event = "write_back_endangered",
            bucket = backlog.bucket,
            writes = exposure.endangered,
            reason = reason.as_str(),
            "unflushed writes have less protection than when they were acknowledged"
        );
    }
    crowded
}

/// Returns the head of an entry and its extents.
fn objects_of(cache: &WriteBack, key: &EntryKey) -> Vec<Arc<Object>> {
    let head = cache.objects.stored(&key.encode());
    let keys = head
        .as_ref()
        .map_or_else(Vec::new, |head| head.extent_keys());
    let extents = keys.iter().filter_map(|key| cache.objects.stored(key));
    extents.chain(head).collect()
}

async fn restore_all(maintenance: &Maintenance, crowded: &Mutex<Vec<Weak<Object>>>) {
    let mut backoff = RETRY;
    loop {
        time::sleep(clock::until_tick(backoff.delay())).await;
        let objects = std::mem::take(&mut *crowded.lock());
        let mut has_progressed = objects.is_empty();
        // The flush starts at the front, so the last writes are exposed for longest.
        let mut outcomes = stream::iter(objects.into_iter().rev())
            .map(|object| maintenance.restore_promise(object))
            .buffer_unordered(maintenance.concurrency().max(PARALLEL));
        while let Some(outcome) = outcomes.next().await {
            match outcome {
                Ok(is_improved) => has_progressed |= is_improved,
                Err(error) => debug!(%error, "cannot spread an unflushed write over hosts"),
            }
            tokio::task::consume_budget().await;
        }
        if has_progressed {
            backoff.reset();
        } else {
            backoff.record_failure();
        }
    }
}
