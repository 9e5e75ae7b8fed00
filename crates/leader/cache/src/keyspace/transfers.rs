//! The commands of [bulk transfers](infinicache_wire::transfers).

use std::ops::Range;

use infinicache_engine::Error;
use infinicache_wire::{
    pages::Offsets,
    transfers::{Assignment, Warming, WorkerRequest},
};

use super::Keyspace;

impl Keyspace {
    /// Answers `IC.TRANSFER`. The caller must have checked that its sender has the pool secret.
    ///
    /// # Errors
    ///
    /// Fails if the task or the worker is no longer wanted.
    pub async fn serve_worker(&self, request: WorkerRequest) -> Result<Vec<Assignment>, Error> {
        self.features.transfers.serve(request).await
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
        let key = &*self.keys.encode(key);
        let found = self
            .resolve(key, self.objects.find(key), Offsets::NONE)
            .await?;
        let Some(record) = found.as_ref().and_then(|found| found.origin_record()) else {
            return Ok(None);
        };
        Ok(Some(self.features.read_through.warm_ranges(record, ranges)))
    }
}
