//! Finds out where the bytes of one read of pages come from.

use std::sync::Arc;

use futures_util::{StreamExt, TryStreamExt};
use infinicache_pages::Chunks;
use infinicache_wire::{
    Version,
    read_sources::{ReadSource, SourceBytes},
};
use parking_lot::Mutex;

/// The bytes that a read has taken from the cache, and has not passed on. Clones share them.
#[derive(Clone, Debug, Default)]
pub struct SourceCounter(Arc<Mutex<Counted>>);

#[derive(Debug, Default)]
struct Counted {
    bytes: SourceBytes,
    first_page: Option<Version>,
}

impl SourceCounter {
    /// Returns the sources of the next `length` bytes that the read has returned. What did not come from the cache
    /// came from a fetch.
    pub fn attribute(&self, length: u64) -> SourceBytes {
        let mut bytes = self.0.lock().bytes.take(length);
        bytes[ReadSource::Origin] += length - bytes.total();
        bytes
    }

    /// Returns the version of the first page of an origin's object that was read from the nodes. It tells when that
    /// page was fetched.
    pub fn first_page(&self) -> Option<Version> {
        self.0.lock().first_page
    }

    /// Counts the bytes of `chunks` for `source`. `page` is their version, if they are a page of an origin's object.
    pub(crate) fn count(
        &self,
        chunks: Chunks,
        source: ReadSource,
        page: Option<Version>,
    ) -> Chunks {
        let counter = self.clone();
        let counted = chunks.inspect_ok(move |pieces| {
            let mut counted = counter.0.lock();
            counted.bytes[source] += pieces.iter().map(|piece| piece.len() as u64).sum::<u64>();
            counted.first_page = counted.first_page.or(page);
        });
        counted.boxed()
    }
}
