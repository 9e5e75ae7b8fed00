//! Counts the bytes of incoming values.

use std::{io, sync::Arc};

use bytes::Bytes;
use infinicache_engine::Source;

use crate::metrics::Metrics;

/// A source that counts the bytes read from it.
pub(super) struct MeteredSource<S> {
    pub(super) source: S,
    pub(super) metrics: Arc<Metrics>,
}

impl<S: Source> Source for MeteredSource<S> {
    async fn read(&mut self, length: usize) -> io::Result<Bytes> {
        let piece = self.source.read(length).await?;
        self.metrics.traffic.add_bytes_in(piece.len() as u64);
        Ok(piece)
    }
}
