//! What shares the pool with the saves, and must not suffer from them.

use std::{sync::Arc, time::Duration};

use infinicache_wire::{
    contents::Scope,
    pins::{Pin, PinState},
};
use tokio::time::timeout;

use super::{
    client::{cache_key, request},
    job::Job,
    ledger::{Effect, bucket_of},
    plan::{KEPT, MODELS, Pressure, SCRATCH},
};
use crate::{
    directed::{Outcome, eventually, pause, set_pins},
    draw::chance,
    history::BUCKET,
    scenario::{Faults, Saves},
    swarm::Size,
    values::bytes_of,
    writable_origin::OriginFault,
};

/// How soon a write under a pin must be cached. It must not wait for `--pin-interval`.
const PINNED_WRITE_TIMEOUT: Duration = Duration::from_secs(20);

/// The values that were stored before the saves began, by key.
pub(super) struct Neighbours(Vec<(String, u64)>);

impl Neighbours {
    /// Stores values in the cache buckets, and pins a model and a prefix of the write-back bucket.
    pub(super) async fn store(job: &Job) -> Outcome<Self> {
        let mut values = Vec::new();
        for bucket in [KEPT, SCRATCH] {
            for size in [Size::Small, Size::Medium] {
                let id = job.new_value(size);
                let key = format!("{bucket}/value-{id}");
                eventually(|| async {
                    let put = job.send(request("PUT", &key).body(bytes_of(id))).await;
                    put.map_err(|failure| format!("cannot store {key}: {failure:?}"))
                })
                .await?;
                values.push((key, id));
            }
        }
        let pins = [MODELS, BUCKET].map(|bucket| Pin {
            name: cache_key(&format!("{bucket}/pinned/")),
            ..Pin::default()
        });
        let model = format!("{MODELS}/pinned/weights");
        values.push((model.clone(), job.store_at_origin(&model, Size::Medium)));
        job.store_at_origin(&format!("{BUCKET}/pinned/config"), Size::Small);
        set_pins(&job.world, &pins).await?;
        until_pinned(job).await?;
        Ok(Self(values))
    }

    /// Checks that the values, and a checkpoint under a pin, are readable while the origin is down.
    pub(super) async fn check(mut self, job: &Job) -> Outcome {
        let world = &job.world;
        // Only the write-back buckets are promised to survive a host.
        if world.faults != Faults::Within || job.state().has_lost_host {
            return Ok(());
        }
        // A value may be evicted for other values, for a backlog that may take the whole pool, or
        // because the pool has lost nodes. It may not for what the origin has.
        let plan = &job.plan;
        if plan.pressure == Pressure::Fill
            || plan.backlog == Some("1GiB")
            || plan.saves == Saves::FailingPool
        {
            self.0.retain(|(key, _)| bucket_of(key) != SCRATCH);
        }
        // Not even a pin displaces recent values that exist nowhere else.
        let fillers = job.state().fillers;
        for index in 0..fillers {
            let deleted = job.send(request("DELETE", &filler_key(index))).await;
            deleted.map_err(|failure| format!("cannot delete a filler: {failure:?}"))?;
        }
        let best = format!("{BUCKET}/pinned/best");
        let id = job.new_value(Size::Medium);
        let written = job.write(&best, Effect::Put(id), false).await;
        let etag = written.map_err(|failure| format!("cannot write {best}: {failure:?}"))?;
        self.0.push((best.clone(), id));
        job.until_flushed().await?;
        until_pinned(job).await?;
        until_cached(job, &best).await?;

        job.set_origin_fault(Some((OriginFault::Down, 100)));
        if chance(50) {
            job.fail_over().await?;
        }
        // Beyond the `ttl`.
        pause(5_500, 6_000).await;
        for (key, id) in &self.0 {
            let read = job.send(request("GET", key)).await;
            let response =
                read.map_err(|failure| format!("{key} is not readable in an outage: {failure:?}"))?;
            if response.body != bytes_of(*id) || *key == best && response.etag() != etag {
                return Err(format!("{key} has other bytes or another ETag"));
            }
        }
        world.count("read in an outage");
        job.set_origin_fault(None);
        Ok(())
    }
}

/// Waits until all bytes of `key` are cached. A full pool sends a write through without keeping them.
async fn until_cached(job: &Job, key: &str) -> Outcome {
    let cached = eventually(|| async {
        let leader = job.leader().await?;
        let contents = leader.contents(cache_key(key).into(), Scope::Key.into());
        let usage = contents.await.map_err(|error| error.to_string())?.total();
        let is_cached = usage.bytes > 0 && usage.cached_bytes == usage.bytes;
        is_cached.then_some(()).ok_or_else(String::new)
    });
    let in_time = timeout(PINNED_WRITE_TIMEOUT, cached).await;
    in_time.unwrap_or_else(|_| Err(format!("{key} is pinned, but not cached")))
}

async fn until_pinned(job: &Job) -> Outcome {
    eventually(|| async {
        let pins = job
            .leader()
            .await?
            .pins()
            .await
            .map_err(|error| error.to_string())?;
        if pins.len() == 2 && pins.iter().all(|pin| pin.state == PinState::Cached) {
            return Ok(());
        }
        Err(format!("the pins are incomplete: {pins:?}"))
    })
    .await
}

fn filler_key(index: u64) -> String {
    format!("{SCRATCH}/fill-{index}")
}

/// Fills the pool until the faults end, which also makes it grow.
pub(super) async fn press(job: Arc<Job>) {
    for index in 0.. {
        match job.plan.pressure {
            _ if !job.is_running() => return,
            Pressure::None => return,
            Pressure::Scan => {
                let key = format!("{MODELS}/data-{index}");
                job.store_at_origin(&key, Size::Shard);
                job.read(&key).await;
            }
            Pressure::Fill => {
                job.state().fillers += 1;
                let bytes = bytes_of(job.new_value(Size::Shard));
                let _ = job
                    .send(request("PUT", &filler_key(index)).body(bytes))
                    .await;
            }
        }
        pause(1, 800).await;
    }
}
