//! Turns a key into an object that a client may see, and reads its bytes from whichever tier has them.

use std::{ops::Range, sync::Arc};

use bytes::Bytes;
use futures_util::{StreamExt, TryStreamExt};
use infinicache_engine::{Error, ReadError};
use infinicache_host::boxed;
use infinicache_objects::{FlushScope, ObjectReader, ObjectRef, Objects, OriginRecord};
use infinicache_pages::{Chunks, PageError};
use infinicache_wire::pages::Offsets;

use crate::{
    counting::Counting,
    download, fill, heads,
    origin_pages::OriginPages,
    origin_source::{OriginSource, busy_keys::Change},
    read_through::ReadThrough,
    revalidation::{self, Freshness},
};

impl ReadThrough {
    /// Fills a miss of a stored key from its origin, and revalidates what was `found` of that origin if that is due.
    /// The caller will read `offsets`.
    ///
    /// # Errors
    ///
    /// Fails if the origin does not respond.
    pub async fn resolve(
        &self,
        caller: &Objects,
        key: &[u8],
        found: Option<ObjectRef>,
        offsets: Offsets,
    ) -> Result<Option<ObjectRef>, Error> {
        let record = match found.as_ref().map(|found| found.origin_record()) {
            // An ordinary value.
            Some(None) => return Ok(found),
            record => record
                .flatten()
                .filter(|record| fill::is_usable(self, record)),
        };
        let Some((source, _)) = self.shared.sources.of(key) else {
            return Ok(record.is_some().then_some(found).flatten());
        };
        let freshness = Freshness::of(&source);
        if record.is_some_and(|record| revalidation::is_recent(record, freshness)) {
            return Ok(found);
        }
        let cached = record.cloned().zip(found);
        self.with(caller.clone())
            .ask_origin(&source, key, cached, offsets, freshness)
            .await
    }

    #[boxed]
    async fn ask_origin(
        &self,
        source: &OriginSource,
        key: &[u8],
        cached: Option<(Arc<OriginRecord>, ObjectRef)>,
        offsets: Offsets,
        freshness: Freshness,
    ) -> Result<Option<ObjectRef>, Error> {
        if let Some((record, found)) = cached
            && revalidation::confirm(self, source, &record, freshness).await
        {
            return Ok(Some(found));
        }
        self.shared
            .fills
            .read_through(self, source, key, offsets, freshness)
            .await
    }

    /// Asks the origin of a stored key whether the cached version is current, and expires it if not. Also forgets a
    /// remembered miss.
    pub async fn revalidate(&self, caller: &Objects, key: &Bytes) -> Result<(), PageError> {
        self.shared.fills.forget_miss(key);
        revalidation::revalidate(&self.with(caller.clone()), key).await
    }

    /// Prevents the fills that have begun within `scope` from being stored.
    pub async fn revoke_fills(&self, caller: &Objects, scope: &FlushScope) {
        self.shared
            .fills
            .revoke_all(caller, |key| scope.contains(key))
            .await;
    }

    /// Forgets what is known about a key at its origin, apart from its value. The caller must
    /// delete that next.
    pub fn invalidate(&self, key: &[u8]) {
        self.shared.fills.revoke(key);
        if let Some((source, name)) = self.shared.sources.of(key) {
            source.record_change(name, Change::Invalidated);
            source.invalidate_listings(name);
        }
    }

    /// Starts reading a range of a value from the nodes, falling back to its external copy. The
    /// result has the same meaning as for [`Objects::read`].
    pub async fn read(
        &self,
        caller: &Objects,
        found: &ObjectRef,
        range: Range<u64>,
    ) -> Result<Option<ObjectReader>, ReadError> {
        let ObjectRef(object) = found;
        if object.is_outside() {
            return self.read_pages(caller, found, range).await;
        }
        let read = caller.read(found, range.clone()).await;
        if !object.residence.is_backed_up() {
            return read;
        }
        let Ok(Some(reader)) = read else {
            return self.read_pages(caller, found, range).await;
        };
        let (parking, object) = (self.shared.parking.clone(), Arc::downgrade(object));
        let rest =
            move |sent| parking.read_backup(&object.upgrade()?, range.start + sent..range.end);
        Ok(Some(reader.or_else(rest)))
    }

    #[boxed]
    async fn read_pages(
        &self,
        caller: &Objects,
        found: &ObjectRef,
        range: Range<u64>,
    ) -> Result<Option<ObjectReader>, ReadError> {
        let length = range.end - range.start;
        let chunks = match found.origin_record() {
            Some(record) => {
                self.count_read(record, &range, Counting::AtLookup);
                if let Some(page) = self.only_page(record)
                    && let Ok(Some(reader)) = caller.read(&page, range.clone()).await
                {
                    let (cache, record) = (self.without_locks(), record.clone());
                    let rest = move |sent| {
                        Some(cache.read_origin(&record, range.start + sent..range.end, false))
                    };
                    return Ok(Some(reader.or_else(rest)));
                }
                Some(self.read_origin(record, range, false))
            }
            None => self.shared.parking.read_backup(&found.0, range),
        };
        // A full store may have just dropped the backup of a value on nodes.
        let Some(chunks) = chunks else {
            return Ok(None);
        };
        match self.objects.read_chunks(chunks, length).await {
            Ok(reader) => Ok(Some(reader)),
            Err(error @ PageError::Changed) => Err(ReadError::Replaced(error.into())),
            Err(error) => Err(ReadError::Final(error.into())),
        }
    }

    /// Starts to read `range` of an origin's object. With `bypass`, the nodes are not used.
    pub async fn read_record(
        &self,
        record: &Arc<OriginRecord>,
        range: Range<u64>,
        bypass: bool,
    ) -> Result<ObjectReader, PageError> {
        let length = range.end - range.start;
        self.objects
            .read_chunks(self.read_origin(record, range, bypass), length)
            .await
    }

    /// Starts to read `range` of a parked value.
    pub async fn read_parked(
        &self,
        found: &ObjectRef,
        range: Range<u64>,
    ) -> Result<ObjectReader, PageError> {
        let length = range.end - range.start;
        let chunks = self.shared.parking.read_backup(&found.0, range);
        self.objects
            .read_chunks(chunks.ok_or(PageError::Changed)?, length)
            .await
    }

    /// Returns `range` of an origin's object. With `bypass`, the nodes are not used.
    fn read_origin(&self, record: &Arc<OriginRecord>, range: Range<u64>, bypass: bool) -> Chunks {
        let directory = OriginPages {
            cache: self.without_locks(),

            record: record.clone(),
            bypass,
            has_started_pass: false.into(),
        };
        // Fail before the first byte if the read is certain to fail later.
        let is_doomed = !download::is_repeatable(record)
            && self.shared.origins.missing_bytes(record, &range) > 0;
        let chunks = if is_doomed {
            futures_util::stream::iter([Err(PageError::Changed)]).boxed()
        } else {
            self.shared.pages.read(Arc::new(directory), range)
        };
        let (cache, record) = (self.without_locks(), record.clone());
        let on_error = move |error: &PageError| {
            if *error == PageError::Changed {
                heads::remove_changed(&cache, &record);
            }
        };
        chunks.inspect_err(on_error).boxed()
    }

    /// Returns an object on the nodes with the bytes of `found`, for a client that cannot read
    /// pages. It is the key's current value if `found` had to be restored.
    ///
    /// # Errors
    ///
    /// [`Error::Unreachable`] if that takes too long, [`Error::OutOfMemory`] if it does not fit.
    pub async fn on_nodes(&self, found: ObjectRef) -> Result<Option<ObjectRef>, Error> {
        let Some(record) = found.origin_record().cloned() else {
            return self.shared.parking.restore(found).await;
        };
        if found.size() == 0 {
            return Ok(Some(found));
        }
        let bytes = self.read_origin(&record, 0..found.size(), false);
        let records = self.shared.records.clone();
        // The copy has taken the place of the pages.
        let retire =
            move || records.retire_if(&record.key, |current| Arc::ptr_eq(current, &record));
        self.shared
            .parking
            .replace_on_nodes(&found, bytes, Box::new(retire))
            .await
    }
}

/// The number of pages of one report that count as used. A holder knows no more locations.
const MAX_REPORTED_PAGES: usize = 128;

impl ReadThrough {
    /// Returns `range` of a small object of an origin if it is in the hot cache, and counts the read.
    pub fn cached_bytes(&self, record: &OriginRecord, range: Range<u64>) -> Option<Bytes> {
        if !self.objects.is_small(record.record.size) || !self.is_hit(record, &range) {
            return None;
        }
        let bytes = self.objects.cached_bytes(&self.only_page(record)?, range)?;
        self.count_hot_read(record, bytes.len() as u64);
        Some(bytes)
    }

    /// Counts `count` hits of `range` of a stored key, and marks its bytes as used.
    pub fn count_leased_reads(
        &self,
        key: &[u8],
        range: &Range<u64>,
        count: u64,
        counting: Counting,
    ) {
        let found = self.objects.find(key);
        self.shared.traffic.add_leased_reads(count);
        if range.is_empty() {
            return;
        }
        self.count_hits(key, found.as_ref(), range, count, counting);
        if let Some(origin) = found.as_ref().and_then(|it| it.origin_record()) {
            let range = range.start..range.end.min(origin.record.size);
            for index in origin.record.pages_of(&range).take(MAX_REPORTED_PAGES) {
                self.objects.find(&origin.page_key(index));
            }
            let slices = origin
                .slices_from(range.start)
                .iter()
                .take(MAX_REPORTED_PAGES);
            for slice in slices.take_while(|slice| slice.range.start < range.end) {
                self.objects.find(slice.extent.key());
            }
        }
    }

    /// Returns the page or extent on the nodes that is all of an object of one page. Counts an access.
    pub fn only_page(&self, record: &OriginRecord) -> Option<ObjectRef> {
        let size = record.record.size;
        let stored = (record.record.pages() == 1).then(|| self.find_on_nodes(record, 0))??;
        let is_whole = stored.range.end == size && stored.extent.size() == size;
        is_whole.then_some(stored.extent)
    }
}
