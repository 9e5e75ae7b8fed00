//! Where an object's bytes are, and what else refers to them.

use std::{
    ops::Range,
    sync::{Arc, atomic::Ordering::Relaxed},
};

use bytes::Bytes;
use infinicache_host::fail_point;
use infinicache_keys::{
    page_key::{self, PageOwner},
    role::Role,
};
use infinicache_wire::{Version, hidden_database::SEGMENTS_RECORD};

use super::{Content, Extent, ExtentList, Object, OriginRecord, Owner, Slice};
use crate::loss::whole_value_size;

/// Where the bytes of a value are.
#[derive(Clone, Copy, Debug)]
pub enum Layout<'a> {
    /// In the object's own chunks.
    Whole,
    /// In the backing store.
    Parked,
    /// In extents on the nodes.
    Listed(&'a ExtentList),
    /// In pages, each of which is on the nodes, in the backing store or at its source.
    Paged(&'a Arc<OriginRecord>),
}

impl Object {
    /// Notices that an origin's object has taken over this extent. That changes its bytes in the
    /// tallies, so the ring calls it only while it does not count the object.
    pub(crate) fn classify(&self) {
        if !self.owners().is_empty() {
            self.is_adopted.store(true, Relaxed);
        }
    }

    /// Returns whether this is a page or a written extent of an origin's object.
    pub fn has_origin_bytes(&self) -> bool {
        self.is_page() || self.is_adopted.load(Relaxed)
    }

    /// Returns whether an origin has the bytes of this page or extent, or is getting them from a write through.
    pub(crate) fn is_copy(&self) -> bool {
        self.has_origin_bytes() || self.as_extent().is_some_and(|extent| extent.is_staged())
    }

    /// Returns the version of an origin's object that this is a page of.
    pub fn page_owner(&self) -> Option<PageOwner<'_>> {
        self.is_page().then(|| page_key::owner(&self.key))?
    }

    /// Returns the objects of origins that have taken over this extent.
    pub fn owners(&self) -> Vec<Arc<Owner>> {
        self.as_extent()
            .map_or_else(Vec::new, |extent| extent.owners())
    }

    /// Returns the heads of the lists that have this extent. See [`Extent::heads`].
    pub(crate) fn heads(&self) -> Vec<Option<Arc<Self>>> {
        self.as_extent()
            .map_or_else(Vec::new, |extent| extent.heads())
    }

    /// Returns whether this is an extent that a value, a part or an unflushed write needs.
    pub fn is_listed(&self) -> bool {
        self.as_extent().is_some_and(|extent| extent.is_listed())
    }

    /// Returns the first `limit` slices that this head lists for `range`. Any other object lists none.
    pub fn slices(&self, range: Range<u64>, limit: usize) -> Vec<Slice> {
        self.extents()
            .map_or_else(Vec::new, |list| list.slices(range, limit))
    }

    /// Returns the stored keys of the extents that this head lists.
    pub fn extent_keys(&self) -> Vec<Bytes> {
        let slices = self.slices(0..self.size(), usize::MAX);
        slices
            .iter()
            .map(|slice| slice.extent.key().clone())
            .collect()
    }

    /// Returns the version that clients see. A revalidation gives an origin's object a new head,
    /// but does not change this.
    pub fn value_version(&self) -> Version {
        self.origin_record().map_or(self.version, |it| it.record.id)
    }

    /// Returns the length of the value.
    pub fn size(&self) -> u64 {
        match self.head_content() {
            Some(Content::Listed(list)) => list.size(),
            Some(Content::Paged(origin)) => origin.record.size,
            _ => self.stored_size(),
        }
    }

    /// Returns the length of the whole value that this object belongs to, or `None` while that value is incomplete.
    pub(crate) fn value_size(&self) -> Option<u64> {
        if fail_point("short_parts_move") {
            return Some(self.size());
        }
        match self.as_extent() {
            // Part of it may be all that a small value lists.
            Some(extent) => extent.value_size().map(|size| size.max(self.size())),
            None => whole_value_size(self.role, self.size()),
        }
    }

    /// Returns the bytes that count toward quotas. Extents count through each value that lists them.
    /// Those of an origin's object count by themselves, like its pages, because
    /// they come and go one by one.
    pub fn quota_bytes(&self) -> u64 {
        match self.origin_record() {
            None if self.counts_for_quotas() => self.size(),
            _ => 0,
        }
    }

    /// Makes a head the one whose use counts for its extents. It must be complete by then.
    pub(crate) fn claim_extents(self: &Arc<Self>) {
        if let Some(list) = self.extents() {
            list.set_head(Arc::downgrade(self));
        }
    }

    pub(crate) fn content(&self) -> Option<&Content> {
        self.content.as_deref()
    }

    fn head_content(&self) -> Option<&Content> {
        // Checking the size first keeps ordinary reads within the first two cache lines.
        (self.stored_size() == 0).then(|| self.content())?
    }

    /// Returns where the bytes of the value are.
    pub fn layout(&self) -> Layout<'_> {
        match self.head_content() {
            Some(Content::Listed(list)) => Layout::Listed(list),
            Some(Content::Paged(record)) => Layout::Paged(record),
            _ if self.residence.is_parked() => Layout::Parked,
            _ => Layout::Whole,
        }
    }

    /// Returns whether the value is parked or an origin's, so that it is read page by page.
    pub fn is_outside(&self) -> bool {
        matches!(self.layout(), Layout::Parked | Layout::Paged(_))
    }

    /// Returns whether this is an empty object whose value is in extents or pages.
    pub fn is_head(&self) -> bool {
        matches!(self.layout(), Layout::Listed(_) | Layout::Paged(_))
    }

    /// Returns the list if this is the head of a listed value.
    pub fn extents(&self) -> Option<&ExtentList> {
        match self.head_content()? {
            Content::Listed(list) => Some(list),
            _ => None,
        }
    }

    /// Returns the record if this is the head of an origin's object.
    pub fn origin_record(&self) -> Option<&Arc<OriginRecord>> {
        match self.head_content()? {
            Content::Paged(record) => Some(record),
            _ => None,
        }
    }

    /// Returns the extent that this object stores, unless no value needs it.
    pub fn as_extent(&self) -> Option<Arc<Extent>> {
        match self.content()? {
            Content::Extent(extent) => extent.upgrade(),
            _ => None,
        }
    }

    /// Returns whether a client has written this value, as opposed to the cache itself or an origin.
    pub(crate) fn is_from_client(&self) -> bool {
        !self.is_internal() && self.origin_record().is_none()
    }

    /// Returns whether this is the empty value which shows that a large put is in progress.
    pub(crate) fn is_record_of_segments(&self) -> bool {
        self.role == Role::Segment && self.key().ends_with(SEGMENTS_RECORD.as_bytes())
    }

    /// Returns its place in the eviction order. An extent is used whenever one of its values is.
    pub fn last_use(&self) -> u64 {
        if self.is_copy() {
            return self.reference_bit.stamp();
        }
        for head in self.heads().iter().flatten() {
            self.reference_bit.raise(&head.reference_bit);
        }
        self.reference_bit.stamp()
    }

    /// Returns whether this is a value or has bytes of an origin, which quotas count and evict.
    pub(crate) fn counts_for_quotas(&self) -> bool {
        !self.role.is_internal() && self.role != Role::Segment || self.has_origin_bytes()
    }

    /// Returns the end of its time to live in Unix milliseconds. The head of a
    /// [written](super::Written) object stays beyond that.
    pub fn valid_until(&self) -> Option<u64> {
        let of_record = || self.origin_record()?.expires_at();
        self.expiration.at_ms().or_else(of_record)
    }

    /// Returns whether this is in a journal, or is an extent that one lists or is about to list.
    pub(crate) fn is_journaled(&self) -> bool {
        let is_entry = |head: &Option<Arc<Self>>| match head {
            Some(head) => head.role != Role::Value,
            // The head is still being written.
            None => true,
        };
        self.role.is_journal() || self.heads().iter().any(is_entry)
    }
}
