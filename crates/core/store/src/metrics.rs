//! Metrics for the backing store and origins.

use std::{ops::Range, sync::Arc};

use async_trait::async_trait;
use bytes::Bytes;
use futures_util::{StreamExt, TryStreamExt};
use infinicache_daemon::register_metrics;
use infinicache_origin::OriginMetrics;
use prometheus_client::{
    metrics::{counter::Counter, family::Family},
    registry::Registry,
};

use crate::{
    bucket::{BlobParts, Bucket, Pieces},
    error::StoreError,
    health::StoreHealth,
};

type CounterFamily<const N: usize> = Family<[(&'static str, &'static str); N], Counter>;

/// Request and byte counters. Clones share them.
#[derive(Clone, Debug, Default)]
pub struct StoreMetrics {
    requests: CounterFamily<2>,
    read: Counter,
    written: Counter,
    origins: OriginMetrics,
}

impl StoreMetrics {
    /// Registers the metrics in `registry`.
    pub fn register(&self, registry: &mut Registry) {
        register_metrics! { registry, self;
            requests: "store_requests", "Requests to the backing store";
            read: "store_read" in Bytes, "Bytes read from the backing store";
            written: "store_written" in Bytes, "Bytes sent to the backing store";
        }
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

    fn record_sent(&self, pieces: &[Bytes]) {
        self.written
            .inc_by(pieces.iter().map(|it| it.len() as u64).sum());
    }
}

fn label<T>(result: &Result<T, StoreError>) -> &'static str {
    match result {
        Ok(_) => "ok",
        Err(StoreError::Gone) => "absent",
        Err(_) => "error",
    }
}

/// A bucket whose requests are counted, and show its health.
#[derive(Clone, Debug)]
pub(crate) struct MeteredBucket {
    pub(crate) bucket: Arc<dyn Bucket>,
    pub(crate) metrics: StoreMetrics,
    pub(crate) health: Arc<StoreHealth>,
}

impl MeteredBucket {
    fn record<T>(
        &self,
        operation: &'static str,
        result: Result<T, StoreError>,
    ) -> Result<T, StoreError> {
        let labels = [("operation", operation), ("result", label(&result))];
        self.metrics.requests.get_or_create(&labels).inc();
        self.health.record(operation, &result);
        result
    }
}

#[async_trait]
impl Bucket for MeteredBucket {
    async fn get(&self, name: &str, range: Option<Range<u64>>) -> Result<Bytes, StoreError> {
        let bytes = self.record("get", self.bucket.get(name, range).await)?;
        self.metrics.read.inc_by(bytes.len() as u64);
        Ok(bytes)
    }

    async fn stream(&self, name: &str, range: Range<u64>) -> Result<Pieces, StoreError> {
        let pieces = self.record("get", self.bucket.stream(name, range).await)?;
        let metered = self.clone();
        let record = move |piece: Result<Bytes, StoreError>| match piece {
            Ok(piece) => {
                metered.metrics.read.inc_by(piece.len() as u64);
                Ok(piece)
            }
            failed => metered.record("get", failed),
        };
        Ok(pieces.map(record).boxed())
    }

    async fn create(&self, name: &str, pieces: Vec<Bytes>) -> Result<bool, StoreError> {
        self.metrics.record_sent(&pieces);
        self.record("put", self.bucket.create(name, pieces).await)
    }

    async fn put_parts(&self, name: &str, parts: BlobParts<'_>) -> Result<(), StoreError> {
        let parts = parts
            .inspect_ok(|part| self.metrics.record_sent(part))
            .boxed();
        self.record("put", self.bucket.put_parts(name, parts).await)
    }

    async fn list(&self, folder: &str) -> Result<Vec<(String, u64)>, StoreError> {
        self.record("list", self.bucket.list(folder).await)
    }

    async fn delete(&self, names: Vec<String>) -> Result<(), StoreError> {
        self.record("delete", self.bucket.delete(names).await)
    }

    async fn delete_unfinished_blobs(&self, term: u64) -> Result<(), StoreError> {
        self.bucket.delete_unfinished_blobs(term).await
    }
}
