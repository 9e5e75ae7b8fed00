//! Reports the unflushed writes that have lost their promised protection, and restores it.
//!
//! Repair restores parity, but on fewer hosts it has to crowd chunks. Unlike [`spread`], this task
//! then evicts for a narrower copy, and runs even if rebalancing is off.

use std::{
    sync::{Arc, Weak, atomic::Ordering::Relaxed},
    time::Duration,
};

use futures_util::{StreamExt, stream};
use infinicache_engine::Error;
use infinicache_host::{backoff::Backoff, clock, fail_point, task};
use infinicache_wire::{NodeClass, write_back::ThroughReason};
use parking_lot::Mutex;
use tokio::time;
use tracing::{debug, warn};

use super::{repair::reencode, spread};
use crate::{
    cache::Cache,
    hosts::protection::{Protection, working_holders},
    keys::backlog_key::EntryKey,
    metadata::{
        backlog::{Backlog, queue::State},
        catalog::Object,
    },
    metrics::write_back::Exposure,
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
pub(crate) async fn run(cache: Cache) {
    // The report must stay current while a large backlog is rewritten.
    let crowded = Mutex::default();
    tokio::join!(survey_all(&cache, &crowded), restore_all(&cache, &crowded));
}

async fn survey_all(cache: &Cache, crowded: &Mutex<Vec<Weak<Object>>>) {
    let mut elapsed = Duration::ZERO;
    loop {
        time::sleep(clock::until_tick(TICK).max(elapsed * PAUSE_FACTOR)).await;
        let backlogs = cache.metadata().backlogs.all();
        if backlogs.is_empty() || cache.check_open().is_err() {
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
fn survey(cache: &Cache, backlog: &Backlog) -> Vec<Weak<Object>> {
    let promise = Protection::promised_by(backlog, cache.settings().code);
    let attainable = cache.writes().placement.attainable(NodeClass::Memory);
    let lacks_quorum = promise.survives_host && cache.quorum_host_losses() == 0;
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
            let holders = working_holders(cache.nodes(), &object);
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
    let metrics = &cache.metrics().write_back;
    let before = metrics.replace_exposure(&backlog.bucket, exposure);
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
fn objects_of(cache: &Cache, key: &EntryKey) -> Vec<Arc<Object>> {
    let catalog = &cache.metadata().catalog;
    let head = catalog.peek(&key.encode());
    let list = head.as_ref().and_then(|head| head.extents());
    let slices = list.map(|list| list.slices(0..list.size(), usize::MAX));
    let slices = slices.into_iter().flatten();
    let extents = slices.filter_map(|slice| catalog.peek(slice.extent.key()));
    extents.chain(head).collect()
}

async fn restore_all(cache: &Cache, crowded: &Mutex<Vec<Weak<Object>>>) {
    let mut failures = 0;
    loop {
        time::sleep(clock::until_tick(RETRY.wait(failures))).await;
        let objects = std::mem::take(&mut *crowded.lock());
        let mut has_progressed = objects.is_empty();
        // The flush starts at the front, so the last writes are exposed for longest.
        let mut outcomes = stream::iter(objects.into_iter().rev())
            .map(|object| restore(cache, object))
            .buffer_unordered(
                cache
                    .max_pool_transfers()
                    .min(cache.pace().factor() as usize)
                    .max(PARALLEL),
            );
        while let Some(outcome) = outcomes.next().await {
            match outcome {
                Ok(is_improved) => has_progressed |= is_improved,
                Err(error) => debug!(%error, "cannot spread an unflushed write over hosts"),
            }
            tokio::task::consume_budget().await;
        }
        failures = if has_progressed {
            0
        } else {
            failures.saturating_add(1)
        };
    }
}

/// Moves a chunk of `object` off a crowded host, or rewrites it. Returns whether it did.
async fn restore(cache: &Cache, object: Weak<Object>) -> Result<bool, Error> {
    let placement = &cache.writes().placement;
    let is_due = |object: &Arc<Object>| {
        placement.promise(object).is_some()
            && cache.holders().host_losses(object) == Some(0)
            && spread::located_holders(cache, object).is_some()
            && !fail_point("protection_is_restored")
    };
    let Some(object) = object.upgrade().filter(is_due) else {
        return Ok(false);
    };
    let Some(_claim) = cache.repair_queue().claim(&object) else {
        return Ok(false);
    };
    let class = cache.holders().class_of(&object);
    let has_hosts = |class| placement.attainable(class).survives_host;
    if !has_hosts(class) && !has_hosts(NodeClass::Memory) {
        return Ok(false);
    }
    if spread::move_crowded_chunk(cache, class, &object).await? > 0 {
        return Ok(true);
    }
    reencode(cache, &object).await?;
    // The nodes that were woken for it may have started on the same host.
    let copy = cache.metadata().catalog.peek(object.key());
    Ok(copy.is_none_or(|copy| cache.holders().host_losses(&copy) != Some(0)))
}
