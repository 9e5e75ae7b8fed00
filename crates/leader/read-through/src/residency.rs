//! Says which bytes of an origin's object are cached, for pins, preloads and mirrors.

use std::{ops::Range, sync::Arc, time::Duration};

use infinicache_host::{boxed, clock};
use infinicache_objects::{Database, Object, OriginRecord, PageOwner};
use infinicache_wire::{contents::FileLabel, pages::LEASE_TIME, transfers::Warming};
use tokio::time;

use crate::{models::stored_label, prefetch, read_through::ReadThrough};

impl ReadThrough {
    /// Waits for the pages of an origin's object that are being stored or restored. Returns whether all
    /// are on the nodes.
    #[boxed]
    pub async fn until_stored(&self, key: &[u8]) -> bool {
        let database = Database::default();
        let Some(origin) = self.shared.records.current(&database.encode(key)) else {
            return false;
        };
        let is_busy = || {
            let mut pages = origin.page_keys().filter_map(|it| self.objects.stored(&it));
            pages.any(|it| it.residence.is_being_restored()) || origin.fetches().leased().len() > 0
        };
        let deadline = clock::now() + LEASE_TIME;
        while is_busy() && clock::now() < deadline {
            time::sleep(Duration::from_millis(10)).await;
        }
        self.missing_ranges(database, key)
            .is_some_and(|it| it.is_empty())
    }

    /// Returns the ranges of the current version of a paged object that are not on the nodes, or
    /// `None` if the leader knows no such object.
    pub fn missing_ranges(&self, database: Database, key: &[u8]) -> Option<Vec<Range<u64>>> {
        let origin = self.shared.records.current(&database.encode(key))?;
        Some(self.shared.origins.missing_on_nodes(&origin))
    }

    /// Returns whether each byte of the current version of a paged object is on the nodes or parked.
    pub fn has_all_pages(&self, database: Database, key: &[u8]) -> bool {
        let origin = self.shared.records.current(&database.encode(key));
        origin.is_some_and(|origin| self.shared.origins.has_all(&origin))
    }

    /// Starts to fetch `ranges` of an origin's object, and reports how much of all of it is not on the nodes.
    pub fn warm_ranges(&self, record: &Arc<OriginRecord>, ranges: &[Range<u64>]) -> Warming {
        // All releases of `warm` leave the end open. A reader knows the size, and names its ranges.
        match ranges.last() {
            Some(range) if range.end == u64::MAX => record.unread().begin_preload(),
            Some(_) => record.unread().end_preload(),
            None => {}
        }
        prefetch::announce(self, record, ranges);
        // First, because a page is stored before its lease ends.
        let is_running = {
            let mut fetches = record.fetches();
            fetches.has_announced() || fetches.leased().len() > 0
        };
        Warming {
            missing: self.shared.origins.bytes_missing_on_nodes(record),
            is_running,
        }
    }

    /// Returns the current record of a stored key.
    pub fn current_record(&self, key: &[u8]) -> Option<Arc<OriginRecord>> {
        self.shared.records.current(key)
    }

    /// Returns the size of the files that have been stored of the model `name`.
    pub fn model_bytes(&self, name: &str) -> u64 {
        self.shared.models.bytes(name)
    }

    /// Forgets the files of the models whose name `matches`.
    pub fn forget_models(&self, matches: impl Fn(&str) -> bool) {
        self.shared.models.forget(matches);
    }

    /// Returns the label of the file that `page` belongs to. That of its last reader is the more recent.
    pub fn label_of(&self, page: &Object, owner: &PageOwner<'_>) -> Option<FileLabel> {
        let key = Database::MIRRORS.encode(owner.key);
        let record = self.shared.records.find(&key, owner.id);
        let declared = record.and_then(|record| record.label());
        declared.or_else(|| stored_label(page.attributes()?))
    }
}
