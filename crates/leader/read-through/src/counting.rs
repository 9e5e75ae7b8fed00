//! Counts reads, and their bytes by [where they came from](infinicache_wire::read_sources).

use std::{ops::Range, sync::atomic::Ordering::Relaxed};

use infinicache_objects::{Database, ObjectRef, OriginRecord};
use infinicache_wire::read_sources::{Delivered, ReadSource, SourceBytes};

use crate::read_through::ReadThrough;

/// When the bytes of a read are counted. The read itself always counts at its lookup.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Counting {
    /// Now, as if the client will take all of them.
    AtLookup,
    /// When the reader [reports](ReadThrough::count_delivered) them.
    OnDelivery,
}

impl ReadThrough {
    /// Returns whether `range` of an origin's object was cached before the lookup that found it.
    pub fn is_hit(&self, record: &OriginRecord, range: &Range<u64>) -> bool {
        record.uncounted.load(Relaxed) == 0 && self.shared.origins.missing_bytes(record, range) == 0
    }

    /// Counts a read of an origin's object, and returns whether it is a hit.
    pub fn count_read(
        &self,
        record: &OriginRecord,
        range: &Range<u64>,
        counting: Counting,
    ) -> bool {
        let length = range.end - range.start;
        // The lookup's download may be stored by now, but it was not when the client asked.
        let downloaded = record.uncounted.swap(0, Relaxed).min(length);
        let rest = range.start + downloaded..range.end;
        let missing = downloaded + self.shared.origins.missing_bytes(record, &rest);
        record.unread().end_preload();
        let bytes = match counting {
            Counting::AtLookup => self.expected_bytes(record, range, missing, 1),
            Counting::OnDelivery => SourceBytes::default(),
        };
        self.count(
            &record.key,
            Some(record),
            Delivered::of_one(missing == 0, bytes),
        );
        missing == 0
    }

    /// Counts a read of an origin's object that the hot cache has served.
    pub(crate) fn count_hot_read(&self, record: &OriginRecord, length: u64) {
        let bytes = SourceBytes::of(ReadSource::Memory, length);
        self.count(&record.key, Some(record), Delivered::of_one(true, bytes));
    }

    /// Counts `count` reads of `range` of a stored key that have missed nothing. The key may be gone by now.
    pub fn count_hits(
        &self,
        key: &[u8],
        found: Option<&ObjectRef>,
        range: &Range<u64>,
        count: u64,
        counting: Counting,
    ) {
        let record = found.and_then(|found| found.origin_record());
        let record = record.map(|record| &**record);
        let bytes = match (counting, record) {
            (Counting::OnDelivery, _) => SourceBytes::default(),
            (Counting::AtLookup, Some(record)) => self.expected_bytes(record, range, 0, count),
            (Counting::AtLookup, None) => {
                let source =
                    found.map_or(ReadSource::Memory, |found| found.residence.read_source());
                SourceBytes::of(source, (range.end - range.start).saturating_mul(count))
            }
        };
        let counts = Delivered {
            hits: count,
            misses: 0,
            bytes,
        };
        self.count(key, record, counts);
    }

    /// Counts a read of a stored key that does not exist toward its bucket.
    pub fn count_absent(&self, key: &[u8]) {
        self.count(key, None, Delivered::of_one(false, SourceBytes::default()));
    }

    /// Counts what a gateway or a mirror has delivered of a stored key.
    pub fn count_delivered(&self, key: &[u8], mut delivered: Delivered) {
        let record = self.shared.records.current(key);
        // Without a record, nothing of the object is cached any more, and the reader knows best.
        if let Some(record) = &record {
            let origin = record.unread().charge_delivered(delivered.bytes.total());
            delivered.bytes = delivered.bytes.with_origin(origin);
        }
        self.count(key, record.as_deref(), delivered);
    }

    /// Counts a read of a mirror before 0.6.0, which says only whether all of its file was cached.
    pub fn count_whole_response(&self, key: &[u8], length: u64, is_hit: bool) {
        let source = if is_hit {
            ReadSource::Memory
        } else {
            ReadSource::Origin
        };
        let bytes = SourceBytes::of(source, length);
        if let Some(record) = self.shared.records.current(key) {
            // Otherwise the reads of newer mirrors would count these bytes again.
            record
                .unread()
                .charge_lookup(&(0..length), bytes[ReadSource::Origin]);
        }
        self.count(key, None, Delivered::of_one(is_hit, bytes));
    }

    /// Counts bytes that were received from the source of a stored key.
    pub(crate) fn count_fetched(&self, key: &[u8], bytes: u64) {
        if let Some(record) = self.shared.records.current(key) {
            record.unread().add(bytes);
        }
        if Database::of(key) != Database::MIRRORS {
            self.shared.metrics.fetched_bytes.inc_by(bytes);
        }
        if let Some(counters) = self.shared.collections.of(key) {
            counters.fetched.inc_by(bytes);
        }
    }

    /// Counts what another process has fetched of a stored key, and whether that has `failed`.
    pub fn count_remote_fetch(&self, key: &[u8], bytes: u64, failed: bool) {
        self.count_fetched(key, bytes);
        self.shared.metrics.errors.inc_by(failed.into());
    }

    /// Returns the sources of `count` reads of `range`, of which `missing` bytes are not cached. The others are taken
    /// to be where the first is.
    fn expected_bytes(
        &self,
        record: &OriginRecord,
        range: &Range<u64>,
        missing: u64,
        count: u64,
    ) -> SourceBytes {
        let source = self.shared.origins.source_at(record, range.start);
        let length = (range.end - range.start).saturating_mul(count);
        let origin = record.unread().charge_lookup(range, missing);
        SourceBytes::of(source.unwrap_or(ReadSource::Memory), length).with_origin(origin)
    }

    fn count(&self, key: &[u8], record: Option<&OriginRecord>, counts: Delivered) {
        let metrics = &self.shared.metrics;
        let has_origin = record.is_some() || counts.bytes[ReadSource::Origin] > 0;
        if has_origin && Database::of(key) != Database::MIRRORS {
            metrics.reads.add(&counts);
        }
        let collection = self.shared.collections.of(key);
        if let Some(collection) = collection {
            collection.reads.add(&counts);
        }
        if has_origin || collection.is_some() {
            metrics.add_sources(&counts.bytes);
        }
    }
}

#[cfg(test)]
mod tests {
    use infinicache_engine::{Pool, WriteOptions};
    use infinicache_objects::fixture::OneNode;
    use infinicache_wire::pages::Record;

    use super::*;
    use crate::fixture::read_through;

    #[tokio::test]
    async fn first_page_counts_as_a_miss_even_if_the_lookup_has_stored_it() {
        let one = OneNode::new().await;
        let cache = read_through(&one);
        let record = Record {
            id: one.cache.next_version(),
            size: 4_096,
            page_bytes: 1_024,
            origin: Some(1),
            validator: None,
        };
        let record = OriginRecord::new("key".into(), record, true);
        let opened = Pool::open(&one.cache, &record.page_key(0), Some(1_024), false).await;
        let write = opened.unwrap().write;
        one.cache.reserve(write, 1_024).await.unwrap();
        one.cache
            .commit(write, 1_024, &WriteOptions::default())
            .await
            .unwrap();
        record.add_pages([0]);
        record.uncounted.store(1_024, Relaxed);
        for total in [4_096, 4_096 + 3_072] {
            let before = cache.shared.metrics.report().miss_bytes;
            assert!(!cache.count_read(&record, &(0..4_096), Counting::AtLookup));
            assert_eq!(cache.shared.metrics.report().miss_bytes, total);
            record.unread().add(total - before);
        }
    }
}
