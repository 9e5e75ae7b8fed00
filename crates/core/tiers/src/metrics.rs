//! Metrics for the backing store and origins.

use std::{
    collections::BTreeMap,
    ops::Range,
    sync::Arc,
    time::{Duration, Instant},
};

use async_trait::async_trait;
use bytes::Bytes;
use futures_util::{StreamExt, TryStreamExt};
use infinicache_host::clock;
use infinicache_origin::OriginMetrics;
use parking_lot::{Mutex, MutexGuard};
use prometheus_client::{
    metrics::{counter::Counter, family::Family},
    registry::{Registry, Unit},
};

use crate::{
    bucket::{BlobParts, Bucket, Pieces},
    error::TierError,
};

/// How long a failure is reported if no later request of the same kind is made.
const FAILURE_TTL: Duration = Duration::from_secs(30);

type CounterFamily<const N: usize> = Family<[(&'static str, &'static str); N], Counter>;

/// The time and message of the failure, for each operation whose last request failed.
type LastFailures = BTreeMap<&'static str, (Instant, String)>;

/// Request and byte counters. Clones share them.
#[derive(Clone, Debug, Default)]
pub struct TierMetrics {
    requests: CounterFamily<2>,
    read: Counter,
    written: Counter,
    origins: OriginMetrics,
    failures: Arc<Mutex<LastFailures>>,
}

impl TierMetrics {
    /// Registers the metrics in `registry`.
    pub fn register(&self, registry: &mut Registry) {
        registry.register(
            "store_requests",
            "Requests to the backing store",
            self.requests.clone(),
        );
        registry.register_with_unit(
            "store_read",
            "Bytes read from the backing store",
            Unit::Bytes,
            self.read.clone(),
        );
        registry.register_with_unit(
            "store_written",
            "Bytes sent to the backing store",
            Unit::Bytes,
            self.written.clone(),
        );
        self.origins.register(registry);
        for result in ["ok", "absent", "error"] {
            for operation in ["get", "put", "list", "delete"] {
                drop(
                    self.requests
                        .get_or_create(&[("operation", operation), ("result", result)]),
                );
            }
        }
    }

    /// Returns the counters for origins, which [`register`](Self::register) includes.
    pub fn origins(&self) -> &OriginMetrics {
        &self.origins
    }

    /// Returns the latest error if the last store request of any kind failed recently.
    pub fn store_failure(&self) -> Option<String> {
        let failures = self.failures();
        let (at, why) = failures.values().max()?;
        (clock::now() < *at + FAILURE_TTL).then(|| why.clone())
    }

    pub(crate) fn metered(&self, bucket: Arc<dyn Bucket>) -> Arc<dyn Bucket> {
        Arc::new(MeteredBucket(bucket, self.clone()))
    }

    fn record_store<T>(
        &self,
        operation: &'static str,
        result: Result<T, TierError>,
    ) -> Result<T, TierError> {
        self.requests
            .get_or_create(&[("operation", operation), ("result", label(&result))])
            .inc();
        match &result {
            Ok(_) | Err(TierError::Gone) => self.failures().remove(operation),
            Err(error) => self
                .failures()
                .insert(operation, (clock::now(), error.to_string())),
        };
        result
    }

    fn record_sent(&self, pieces: &[Bytes]) {
        self.written
            .inc_by(pieces.iter().map(|it| it.len() as u64).sum());
    }

    fn failures(&self) -> MutexGuard<'_, LastFailures> {
        self.failures.lock()
    }
}

fn label<T>(result: &Result<T, TierError>) -> &'static str {
    match result {
        Ok(_) => "ok",
        Err(TierError::Gone) => "absent",
        Err(_) => "error",
    }
}

#[derive(Debug)]
struct MeteredBucket(Arc<dyn Bucket>, TierMetrics);

#[async_trait]
impl Bucket for MeteredBucket {
    async fn get(&self, name: &str, range: Option<Range<u64>>) -> Result<Bytes, TierError> {
        let bytes = self.1.record_store("get", self.0.get(name, range).await)?;
        self.1.read.inc_by(bytes.len() as u64);
        Ok(bytes)
    }

    async fn stream(&self, name: &str, range: Range<u64>) -> Result<Pieces, TierError> {
        let pieces = self
            .1
            .record_store("get", self.0.stream(name, range).await)?;
        let metrics = self.1.clone();
        let record = move |piece: Result<Bytes, TierError>| match piece {
            Ok(piece) => {
                metrics.read.inc_by(piece.len() as u64);
                Ok(piece)
            }
            failed => metrics.record_store("get", failed),
        };
        Ok(pieces.map(record).boxed())
    }

    async fn create(&self, name: &str, pieces: Vec<Bytes>) -> Result<bool, TierError> {
        self.1.record_sent(&pieces);
        self.1
            .record_store("put", self.0.create(name, pieces).await)
    }

    async fn put_parts(&self, name: &str, parts: BlobParts<'_>) -> Result<(), TierError> {
        let parts = parts.inspect_ok(|part| self.1.record_sent(part)).boxed();
        self.1
            .record_store("put", self.0.put_parts(name, parts).await)
    }

    async fn list(&self, folder: &str) -> Result<Vec<(String, u64)>, TierError> {
        self.1.record_store("list", self.0.list(folder).await)
    }

    async fn delete(&self, names: Vec<String>) -> Result<(), TierError> {
        self.1.record_store("delete", self.0.delete(names).await)
    }

    async fn delete_unfinished_blobs(&self, term: u64) -> Result<(), TierError> {
        self.0.delete_unfinished_blobs(term).await
    }
}
