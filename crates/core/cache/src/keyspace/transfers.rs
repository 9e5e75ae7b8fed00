//! The commands of [bulk transfers](infinicache_wire::transfers).

use std::ops::Range;

use infinicache_engine::Error;
use infinicache_host::clock;
use infinicache_wire::{
    pages::Offsets,
    transfers::{Assignment, Warming, WorkerRequest},
};

use super::Keyspace;
use crate::tiers::prefetch;

impl Keyspace {
    /// Answers `IC.TRANSFER`. The caller must have checked that its sender has the pool secret.
    ///
    /// # Errors
    ///
    /// Fails if the task or the worker is no longer wanted.
    pub async fn serve_worker(&self, request: WorkerRequest) -> Result<Vec<Assignment>, Error> {
        self.cache.transfers().serve(request).await
    }

    /// Answers `IC.WARM`.
    ///
    /// # Errors
    ///
    /// Fails if the origin does.
    pub async fn warm_ranges(
        &self,
        key: &[u8],
        ranges: &[Range<u64>],
    ) -> Result<Option<Warming>, Error> {
        let cache = &self.cache;
        let key = &*self.keys.encode(key);
        let found = self
            .tiers
            .resolve(cache, key, cache.metadata().find(key), Offsets::NONE)
            .await?;
        let Some(record) = found.as_ref().and_then(|found| found.0.origin_record()) else {
            return Ok(None);
        };
        prefetch::announce(cache, record, ranges);
        // First, because a page is stored before its lease ends.
        let is_running = {
            let state = record.state();
            state.announced.is_some()
                || state
                    .leases
                    .values()
                    .any(|lease| lease.until.is_none_or(|until| clock::now() < until))
        };
        let gaps = cache
            .metadata()
            .catalog
            .gaps(record, &(0..record.record.size), |page| {
                !page.residence.is_parked()
            });
        Ok(Some(Warming {
            missing: gaps.iter().map(|gap| gap.end - gap.start).sum(),
            is_running,
        }))
    }
}
