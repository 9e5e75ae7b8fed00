//! Objects whose readers supply their pages, such as the files of a mirror.
//!
//! Such an object never changes, so it needs neither a head nor revalidation: its record lives for
//! as long as it has pages. The leader hands out leases, but never learns where the bytes come from
//! or which credentials fetch them.

use std::{collections::BTreeSet, time::Duration};

use infinicache_engine::Error;
use infinicache_objects::{Database, OriginRecord, page_key};
use infinicache_wire::{
    Attributes, Version,
    contents::FileLabel,
    pages::{Declared, KEEP_RESPONSES_WITHOUT_PAGES, MAX_OBJECT_BYTES, PageSource, Record},
};

use crate::{models, read_through::ReadThrough};

/// How long a record without pages is kept after it was last declared, in milliseconds.
const KEEP_EMPTY_MS: u64 = 60_000;

impl ReadThrough {
    /// Returns the state of the object with the stored key `key`, after creating it if necessary.
    pub fn declare(
        &self,
        key: &[u8],
        origin: u64,
        size: u64,
        group: Option<u64>,
    ) -> Result<Declared, Error> {
        if size > MAX_OBJECT_BYTES || self.shared.sources.of(key).is_some() {
            return Err(Error::Refused("this object cannot be declared".into()));
        }
        let found = self.shared.records.current_or(key, |key| {
            let page_bytes = self.shared.policies.page_bytes();
            let record = Record::supplied(self.objects.next_version(), size, page_bytes, origin);
            OriginRecord::new(key, record, true)
        });
        let record = found.record.clone();
        if record.source() != PageSource::Readers || record.size != size {
            return Err(Error::Refused("the key has another object".into()));
        }
        found.set_expiry(Some(self.objects.now_ms() + KEEP_EMPTY_MS));
        if let Some(group) = group {
            found.set_group(group);
        }
        // A fetch ends its lease after it has stored its page, so look at the leases first.
        let leased = Vec::from_iter(found.fetches().leased());
        let mut known = BTreeSet::from_iter(found.known_pages(..));
        let mut newest = None;
        known.retain(|index| {
            let page = self.objects.stored(&found.page_key(*index));
            newest = newest.max(page.as_ref().map(|it| it.version()));
            page.is_some()
        });
        let newest = newest.filter(|_| known.len() as u64 == record.pages());
        known.extend(leased);
        Ok(Declared {
            missing: record.pages().saturating_sub(known.len() as u64),
            newest,
            is_pinned: self.objects.retention().is_pinned(key),
            record,
        })
    }

    /// Returns whether a mirrored file has pages or may get some soon: one of its pages is being
    /// fetched, or it was declared within [`KEEP_RESPONSES_WITHOUT_PAGES`].
    pub(crate) fn expects_supplied_pages(&self) -> bool {
        let records = &self.shared.records;
        let keys = records.keys(|key| Database::of(key) == Database::MIRRORS);
        let mut files = keys.iter().filter_map(|key| records.current(key));
        files.any(|file| {
            let declared_ms = file.expires_at().unwrap_or(0).saturating_sub(KEEP_EMPTY_MS);
            let idle = Duration::from_millis(self.objects.now_ms().saturating_sub(declared_ms));
            // A fetch ends its lease after it has stored its page, so look at the leases first.
            let is_fetching = file.fetches().leased().len() > 0;
            idle < KEEP_RESPONSES_WITHOUT_PAGES
                || is_fetching
                || self.shared.origins.has_bytes(&file)
        })
    }

    /// Names the declared object with the stored key `key`.
    pub fn set_label(&self, key: &[u8], label: &FileLabel) {
        if let Some(record) = self.shared.records.current(key) {
            record.set_label(label);
        }
    }

    /// Returns the attributes for the object with the stored `key`, if it is a page of a named file.
    pub fn page_attributes(&self, key: &[u8]) -> Option<Attributes> {
        let owner = page_key::owner(key)?;
        let owner_key = Database::of(key).encode(owner.key);
        let record = self.shared.records.find(&owner_key, owner.id)?;
        let label = record.label()?;
        let model = self.shared.models.add(&label, record.record.size);
        let attributes = models::page_attributes(&label, model.bytes());
        record.keep_model(model);
        attributes
    }

    /// Retires the record `id` of the stored key `key`. Its pages are deleted in the background.
    pub fn discard(&self, key: &[u8], id: Version) {
        self.shared.records.retire_if(key, |it| {
            it.record.source() == PageSource::Readers && it.record.id == id
        });
    }
}

#[cfg(test)]
mod tests {
    use infinicache_objects::fixture::OneNode;

    use super::*;
    use crate::{
        fixture::read_through,
        heads,
        page_lease::{Claim, PageLease},
    };

    /// Puts page `index` of `key` in the catalog, and returns its version.
    fn store(one: &OneNode, cache: &ReadThrough, key: &[u8], index: u64, sequence: u64) -> Version {
        let record = cache.shared.records.current(key).unwrap();
        record.add_pages([index]);
        let page = one.object_of(&record.page_key(index), sequence, 5);
        one.insert(page.clone());
        page.version()
    }

    #[tokio::test]
    async fn pages_are_expected_after_a_declaration_and_during_a_fetch() {
        let one = OneNode::new().await;
        let cache = &read_through(&one);
        let key = Database::MIRRORS.encode(b"key");
        cache.declare(&key, 1, 5, None).unwrap();
        assert!(cache.expects_supplied_pages());

        let record = cache.shared.records.current(&key).unwrap();
        record.set_expiry(Some(cache.objects.now_ms()));
        assert!(!cache.expects_supplied_pages());
        let lease = PageLease::claim(cache, &record, 0);
        assert!(cache.expects_supplied_pages());
        store(&one, cache, &key, 0, 1);
        drop(lease);
        assert!(cache.expects_supplied_pages());
    }

    #[tokio::test]
    async fn declaration_identifies_the_stored_bytes() {
        let one = OneNode::new().await;
        let cache = &read_through(&one);
        let size = cache.shared.policies.page_bytes() + 5;
        let state = || cache.declare(b"key", 1, size, None).unwrap();
        let first = state();
        assert_eq!((first.missing, first.newest), (2, None));
        assert!(cache.declare(b"key", 1, size + 1, None).is_err());

        let record = cache.shared.records.current(b"key").unwrap();
        let lease = PageLease::claim(cache, &record, 1);
        assert!(matches!(lease, Claim::Granted(_)));
        store(&one, cache, b"key", 0, 1);
        assert_eq!((state().missing, state().newest), (0, None));
        drop(lease);
        assert_eq!(state().missing, 1);
        // The second is a page that is fetched again.
        for (index, sequence) in [(1, 2), (0, 3)] {
            let version = store(&one, cache, b"key", index, sequence);
            assert_eq!(state().newest, Some(version));
        }

        cache.discard(b"key", Version::default());
        assert_eq!(state().record, first.record);
        cache.discard(b"key", first.record.id);
        assert_ne!(state().record.id, first.record.id);
        assert_eq!(state().missing, 2);
    }

    #[tokio::test]
    async fn record_lives_while_it_is_declared_or_has_pages() {
        let one = OneNode::new().await;
        let cache = &read_through(&one);
        for key in [b"empty", b"fresh", b"paged"] {
            cache.declare(key, 1, 5, None).unwrap();
        }
        store(&one, cache, b"paged", 0, 1);
        for key in [b"empty", b"paged"] {
            cache
                .shared
                .records
                .current(key)
                .unwrap()
                .set_expiry(Some(0));
        }
        heads::retire_abandoned(cache);
        let mut kept = cache.shared.records.keys(|_| true);
        kept.sort();
        assert_eq!(kept, ["fresh", "paged"]);
    }
}
