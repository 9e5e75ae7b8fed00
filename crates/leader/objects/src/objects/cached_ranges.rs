//! Says which bytes of an origin's object are cached, whether in pages or in written extents.

use std::{ops::Range, sync::Arc};

use infinicache_wire::read_sources::ReadSource;

use super::{Objects, origin_objects::OriginObjects};
use crate::{
    metadata::catalog::Catalog,
    object::{Object, OriginRecord, Slice},
};

impl OriginObjects {
    /// Returns whether any of the object is on the nodes or in the backing store.
    pub fn has_bytes(&self, origin: &OriginRecord) -> bool {
        let catalog = &self.metadata.catalog;
        // From the end, because the first extents are evicted first.
        let mut slices = origin.slices_from(0).iter().rev();
        // The head is all that there is to store of an empty write, and an empty file belongs to its pinned model.
        origin.record.size == 0
            && (origin.written.is_some() || catalog.retention().is_pinned(&origin.key))
            || slices.any(|slice| self.has_extent(slice))
            || origin.page_keys().any(|key| catalog.peek(&key).is_some())
    }

    /// Returns the parts of the object that are not on the nodes.
    pub fn missing_on_nodes(&self, origin: &OriginRecord) -> Vec<Range<u64>> {
        self.gaps(origin, &(0..origin.record.size), Catalog::peek_on_nodes)
    }

    /// Returns how many bytes of the object are not on the nodes.
    pub fn bytes_missing_on_nodes(&self, origin: &OriginRecord) -> u64 {
        total_length(&self.missing_on_nodes(origin))
    }

    /// Returns how many bytes of `range` are neither on the nodes nor in the backing store.
    pub fn missing_bytes(&self, origin: &OriginRecord, range: &Range<u64>) -> u64 {
        total_length(&self.gaps(origin, range, Catalog::peek))
    }

    /// Returns where the byte at `offset` is cached, if it is. Does not count as an access.
    pub fn source_at(&self, origin: &OriginRecord, offset: u64) -> Option<ReadSource> {
        let catalog = &self.metadata.catalog;
        let slice = origin.slices_from(offset).first();
        let extent = slice
            .filter(|slice| slice.range.contains(&offset))
            .and_then(|slice| catalog.peek(slice.extent.key()));
        let page = || catalog.peek(&origin.page_key(origin.record.page_of(offset)));
        Some(extent.or_else(page)?.residence.read_source())
    }

    /// Returns the parts of `range` that are neither in an extent nor in a page that `find_page` returns.
    fn gaps(
        &self,
        origin: &OriginRecord,
        range: &Range<u64>,
        find_page: fn(&Catalog, &[u8]) -> Option<Arc<Object>>,
    ) -> Vec<Range<u64>> {
        let catalog = &self.metadata.catalog;
        let record = &origin.record;
        let known = origin.known_pages(record.pages_of(range));
        let has_page = |index: &u64| find_page(catalog, &origin.page_key(*index)).is_some();
        let pages = known
            .into_iter()
            .filter(has_page)
            .map(|index| record.page(index));
        let extents = origin
            .slices_from(range.start)
            .iter()
            .take_while(|slice| slice.range.start < range.end)
            .filter(|slice| self.has_extent(slice))
            .map(|slice| slice.range.clone());
        let mut cached = Vec::from_iter(pages.chain(extents));
        cached.sort_by_key(|part| part.start);
        cached.push(range.end..range.end);
        let mut gaps = Vec::new();
        let mut offset = range.start;
        for part in cached {
            if offset < part.start {
                gaps.push(offset..part.start);
            }
            offset = offset.max(part.end);
        }
        gaps
    }

    /// Returns whether all of `range` is on the nodes or in the backing store.
    pub fn has_range(&self, origin: &OriginRecord, range: &Range<u64>) -> bool {
        self.gaps(origin, range, Catalog::peek).is_empty()
    }

    /// Returns whether every byte of the object is on the nodes or in the backing store.
    pub fn has_all(&self, origin: &OriginRecord) -> bool {
        self.has_range(origin, &(0..origin.record.size))
    }

    fn has_extent(&self, slice: &Slice) -> bool {
        self.metadata.catalog.peek(slice.extent.key()).is_some()
    }
}

impl Objects {
    /// Returns the extents that another value can list to get `range` of `object`, or `None` unless
    /// extents have all of those bytes.
    pub fn shared_slices(&self, object: &Object, range: Range<u64>) -> Option<Vec<Slice>> {
        let Some(origin) = object.origin_record() else {
            let list = object.extents().filter(|list| list.is_composed())?;
            return Some(list.slices(range, usize::MAX));
        };
        let gaps = self.shared.origins.gaps(origin, &range, |_, _| None);
        if !gaps.is_empty() {
            return None;
        }
        let slices = origin.slices_from(range.start).iter();
        let within = slices.take_while(|slice| slice.range.start < range.end);
        Some(within.map(|slice| slice.clip(&range)).collect())
    }
}

fn total_length(ranges: &[Range<u64>]) -> u64 {
    ranges.iter().map(|range| range.end - range.start).sum()
}
