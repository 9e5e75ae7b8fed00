//! The [records](infinicache_objects::OriginRecord) of origins' objects.
//!
//! A key has at most one *current* record, which its head refers to or which a revalidation can
//! renew. All others are *retired*: their pages are deleted once nothing refers to them.

use std::{collections::BTreeMap, sync::Arc};

use bytes::Bytes;
use infinicache_host::hash::DashMap;
use infinicache_objects::{OriginRecord, UNKNOWN_SIZE, page_key};
use infinicache_wire::{Version, pages::Record};
use parking_lot::Mutex;

/// All records whose pages have not been deleted.
#[derive(Debug, Default)]
pub(crate) struct OriginRecords {
    current: DashMap<Bytes, Arc<OriginRecord>>,
    retired: Mutex<BTreeMap<Version, Arc<OriginRecord>>>,
}

impl OriginRecords {
    /// Returns the current record of a stored key.
    pub(crate) fn current(&self, key: &[u8]) -> Option<Arc<OriginRecord>> {
        Some(self.current.get(key)?.clone())
    }

    /// Returns whether `record` is the current one of its key.
    pub(crate) fn is_current(&self, record: &Arc<OriginRecord>) -> bool {
        self.current
            .get(&record.key)
            .is_some_and(|current| Arc::ptr_eq(&current, record))
    }

    /// Returns the record of a stored key that has this ID, even if it is retired.
    pub(crate) fn find(&self, key: &[u8], id: Version) -> Option<Arc<OriginRecord>> {
        let current = || self.current(key).filter(|it| it.record.id == id);
        let retired = || self.retired.lock().get(&id).cloned();
        let found = current().or_else(retired).or_else(current);
        found.filter(|it| it.key == key)
    }

    /// Adds a new record as a retired one, so that its pages are deleted unless it is installed.
    pub(crate) fn add(&self, record: OriginRecord) -> Arc<OriginRecord> {
        let record = Arc::new(record);
        self.retired.lock().insert(record.record.id, record.clone());
        record
    }

    /// Makes `record` the current record of its key.
    pub(crate) fn install(&self, record: &Arc<OriginRecord>) {
        let mut retired = self.retired.lock();
        if let Some(previous) = self.current.insert(record.key.clone(), record.clone()) {
            retired.insert(previous.record.id, previous);
        }
        retired.remove(&record.record.id);
    }

    /// Returns the current record of a stored key, after creating one if there is none.
    pub(crate) fn current_or(
        &self,
        key: &[u8],
        create: impl FnOnce(Bytes) -> OriginRecord,
    ) -> Arc<OriginRecord> {
        self.current(key).unwrap_or_else(|| {
            let key = Bytes::copy_from_slice(key);
            let entry = self.current.entry(key.clone());
            entry.or_insert_with(|| Arc::new(create(key))).clone()
        })
    }

    /// Retires the current record of a stored key if `should_retire` returns `true` for it.
    pub(crate) fn retire_if(&self, key: &[u8], should_retire: impl Fn(&Arc<OriginRecord>) -> bool) {
        // Deletes of keys without an origin must not contend for the lock.
        if !self.current.contains_key(key) {
            return;
        }
        let mut retired = self.retired.lock();
        if let Some((_, record)) = self.current.remove_if(key, |_, it| should_retire(it)) {
            retired.insert(record.record.id, record);
        }
    }

    /// Retires the current record of a stored key.
    pub(crate) fn retire(&self, key: &[u8]) {
        self.retire_if(key, |_| true);
    }

    /// Returns the keys that have a current record and match `wanted`.
    pub(crate) fn keys(&self, wanted: impl Fn(&[u8]) -> bool) -> Vec<Bytes> {
        let matching = self.current.iter().filter(|it| wanted(it.key()));
        matching.map(|it| it.key().clone()).collect()
    }

    /// Removes and returns the retired records that no head, reader or fetch refers to.
    pub(crate) fn take_unused(&self) -> Vec<Arc<OriginRecord>> {
        let mut retired = self.retired.lock();
        let unused = retired.extract_if(.., |_, it| Arc::strong_count(it) == 1);
        unused.map(|(_, record)| record).collect()
    }

    /// Rebuilds records from the keys and lengths of pages that an earlier leader left. The newest
    /// record of a key becomes current unless it has one. `expires_at` gives a key's default expiry.
    pub(crate) fn recover<'a>(
        &self,
        pages: impl Iterator<Item = (&'a [u8], u64)>,
        expires_at: impl Fn(&[u8]) -> Option<u64>,
    ) {
        let mut found = BTreeMap::<Version, (Bytes, Record, BTreeMap<u64, u64>)>::new();
        for (key, length) in pages {
            if let Some((owner, record, index)) = page_key::decode(key) {
                let entry = found.entry(record.id);
                let (.., lengths) = entry.or_insert((owner, record, BTreeMap::new()));
                lengths.insert(index, length);
            }
        }
        for (id, (key, mut record, lengths)) in found.into_iter().rev() {
            let recovered = self.find(&key, id).unwrap_or_else(|| {
                let is_sized = record.size != UNKNOWN_SIZE;
                // Without an announced size, only a short last page shows where the object ends.
                if let Some((last, &length)) = lengths.last_key_value()
                    && !is_sized
                    && length < record.page_bytes
                {
                    record.size = last
                        .saturating_mul(record.page_bytes)
                        .saturating_add(length);
                }
                let is_usable = record.is_valid() && self.current(&key).is_none();
                let recovered = self.add(OriginRecord::new(key, record, is_sized));
                if is_usable {
                    recovered.set_expiry(expires_at(&recovered.key));
                    self.install(&recovered);
                }
                recovered
            });
            recovered.add_pages(lengths.into_keys());
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn page(counter: u64, size: u64, index: u64) -> Bytes {
        let record = Record {
            id: Version { epoch: 1, counter },
            size,
            page_bytes: 1 << 10,
            origin: Some(7),
            validator: Some("v".into()),
        };
        page_key::encode(b"key", &record, size, index)
    }

    fn recover(pages: &[(Bytes, u64)]) -> OriginRecords {
        let records = OriginRecords::default();
        records.recover(pages.iter().map(|(key, size)| (&key[..], *size)), |_| None);
        records
    }

    #[test]
    fn newest_recovered_record_is_current_until_it_is_retired() {
        let records = recover(&[(page(2, 5_000, 3), 1 << 10), (page(1, 9, 0), 9)]);
        let current = records.current(b"key").unwrap();
        assert_eq!(Vec::from_iter(current.page_keys()), [page(2, 5_000, 3)]);
        assert_eq!(records.take_unused()[0].record.id.counter, 1);
        records.retire(b"key");
        assert!(records.take_unused().is_empty(), "it has a reader");
        assert!(records.find(b"key", current.record.id).is_some());
        assert!(records.find(b"other", current.record.id).is_none());
        drop(current);
        assert_eq!(records.take_unused().len(), 1);
    }

    #[test]
    fn unannounced_size_is_recovered_only_from_a_short_last_page() {
        let first = (page(1, UNKNOWN_SIZE, 0), 1 << 10);
        let records = recover(&[first.clone(), (page(1, UNKNOWN_SIZE, 1), 5)]);
        let current = records.current(b"key").unwrap();
        assert_eq!(
            (current.record.size, current.page_key(0)),
            (1_029, first.0.clone())
        );
        assert!(recover(&[first]).current(b"key").is_none());
    }
}
