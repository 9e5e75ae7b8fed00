//! Rebuilds lists of extents, records of pages and flushes from the internal objects that an earlier
//! leader left.

use std::{
    collections::BTreeSet,
    ops::Bound::{Included, Unbounded},
    sync::{Arc, OnceLock},
};

use bytes::Bytes;
use infinicache_host::{
    fail_point,
    hash::{HashMap, HashSet},
};
use infinicache_membership::{
    label::Kind, list_label::ListLabel, recovered_state::RecoveredObject,
};
use infinicache_wire::{MemberId, Version};

use crate::{
    keys::backlog_key::backlog_of,
    keys::{
        database::Database,
        internal_key::{InternalKey, PieceId},
        page_key,
    },
    metadata::{
        Metadata,
        catalog::{flushes::Flush, object::Content},
        extent_list::ExtentList,
        extents::Slice,
        written_label::WrittenLabel,
    },
};

type Recovered = RecoveredObject<MemberId>;

/// The recovered heads and internal objects that are still needed.
#[derive(Default)]
pub(super) struct RecoveredInternal {
    /// The content of the heads whose extents were all found or that have a page, and of those
    /// extents, by key.
    contents: HashMap<Bytes, Content>,
    /// The keys of flush markers.
    markers: HashSet<Bytes>,
    /// The keys of the values that are fetched again instead.
    outdated: HashSet<Bytes>,
    /// The prefixes of the keys of completed uploads.
    consumed: BTreeSet<Vec<u8>>,
}

/// All of each extent that was found.
#[derive(Default)]
struct FoundExtents {
    by_id: HashMap<Version, Slice>,
    /// By the key of their value and their ID.
    pieces: HashMap<(Bytes, u64), (PieceId, Slice)>,
}

impl RecoveredInternal {
    /// Registers the flushes and the complete lists among `recovered` in `metadata`.
    pub(super) fn resume(metadata: &Metadata, recovered: &[Recovered]) -> Self {
        metadata.backlogs.recover(recovered);
        let mut this = Self::default();
        let mut found = FoundExtents::default();
        for object in recovered.iter().filter(|it| it.kind == Kind::Internal) {
            let whole = |offset: u64, id| Slice {
                range: offset..offset.saturating_add(object.geometry.size()),
                extent: metadata.extents.add(object.key.to_vec().into(), id),
                skip: 0,
            };
            match InternalKey::decode(&object.key) {
                Some(InternalKey::Extent(_, id)) => {
                    found.by_id.insert(id, whole(0, Some(id)));
                }
                Some(InternalKey::Piece(owner, piece)) => {
                    let slice = whole(piece.offset, None);
                    found.pieces.insert((owner, piece.id), (piece, slice));
                }
                Some(InternalKey::Flush(scope, version)) => {
                    this.markers.insert(Bytes::copy_from_slice(&object.key));
                    metadata.catalog.resume_flush(Flush {
                        scope,
                        version,
                        is_recovered: true,
                        marker: OnceLock::new(),
                    });
                }
                Some(InternalKey::ScriptLock(_)) | None => {}
            }
        }
        for head in recovered {
            if let Kind::Listed(list) = &head.kind
                && !fail_point("completion_ends_upload")
            {
                this.consumed
                    .extend(list.consumed().into_iter().map(Vec::from));
            }
        }
        metadata.recover_pages(recovered.iter().map(|it| (&it.key[..], it.geometry.size())));
        for head in recovered {
            let content = match &head.kind {
                Kind::Internal => None,
                // An earlier release has merged a flushed object, and nothing would revalidate that.
                Kind::Value
                    if written_label(head).is_some()
                        && metadata.policies.origin(&head.key).is_some() =>
                {
                    this.outdated.insert(Bytes::copy_from_slice(&head.key));
                    None
                }
                Kind::Value => None,
                _ if let Some(label) = written_label(head) => {
                    this.written(metadata, head, label, &found)
                }
                _ if this.is_consumed(&head.key) => None,
                Kind::Listed(list) => this.composed(metadata, &head.key, list, &found),
                Kind::Head(last) => this.growing(metadata, &head.key, *last, &mut found),
                Kind::Paged(counter) => paged(metadata, head, *counter),
            };
            let entry = content.map(|it| (Bytes::copy_from_slice(&head.key), it));
            this.contents.extend(entry);
        }
        this
    }

    /// Returns the record of an object that this cache wrote, with those of its extents that are left.
    fn written(
        &mut self,
        metadata: &Metadata,
        head: &Recovered,
        label: WrittenLabel<'_>,
        found: &FoundExtents,
    ) -> Option<Content> {
        let records = &metadata.origin_records;
        // Pages of a later record show that the origin had another version.
        if records
            .current(&head.key)
            .is_some_and(|newest| newest.record.id > label.id.max(head.version))
        {
            return None;
        }
        let mut slices = Vec::new();
        let mut size = 0;
        if let Kind::Listed(list) = &head.kind {
            for entry in list.entries() {
                if let Some(whole) = found.by_id.get(&entry.extent)
                    && entry.skip + entry.length <= whole.len()
                {
                    slices.push(Slice {
                        range: size..size + entry.length,
                        extent: whole.extent.clone(),
                        skip: entry.skip,
                    });
                }
                size += entry.length;
            }
        }
        let paged = records.find(&head.key, label.id);
        let layout = paged.as_ref().map(|paged| paged.record.clone());
        let key = Bytes::copy_from_slice(&head.key);
        let origin = Arc::new(label.into_record(&metadata.policies, key, size, slices, layout)?);
        {
            let mut state = origin.state();
            state.expires_at = head.expires_at.or(state.expires_at);
            if let Some(paged) = paged {
                state.pages.clone_from(&paged.state().pages);
            }
        }
        origin
            .slices_from(0)
            .iter()
            .for_each(|slice| self.keep(slice));
        // It takes the place of the record of its pages, which has the same ID.
        records.install(&origin);
        metadata.remember_write(&origin);
        Some(Content::Paged(origin))
    }

    /// Returns the list in a label, unless one of its extents is missing.
    fn composed(
        &mut self,
        metadata: &Metadata,
        key: &[u8],
        label: &ListLabel,
        found: &FoundExtents,
    ) -> Option<Content> {
        let mut slices = Vec::new();
        for entry in label.entries() {
            let whole = found.by_id.get(&entry.extent);
            let Some(whole) = whole.filter(|it| entry.skip + entry.length <= it.len()) else {
                if fail_point("lists_are_complete") {
                    continue;
                }
                return None;
            };
            slices.push(Slice {
                range: 0..entry.length,
                extent: whole.extent.clone(),
                skip: entry.skip,
            });
        }
        slices.iter().for_each(|it| self.keep(it));
        let is_part = Database::of(key) == Database::UPLOADS;
        let upload = is_part.then(|| metadata.uploads.of_part(key));
        ExtentList::compose(&metadata.extents, key, slices, &label.consumed(), upload)
            .map(Content::Listed)
    }

    /// Returns the list that ends with the piece `id`, unless one of its pieces is missing.
    fn growing(
        &mut self,
        metadata: &Metadata,
        key: &[u8],
        mut id: u64,
        found: &mut FoundExtents,
    ) -> Option<Content> {
        let (key, mut pieces) = (Bytes::copy_from_slice(key), Vec::new());
        while id != 0 {
            let (piece, slice) = found.pieces.remove(&(key.clone(), id))?;
            pieces.push((id, slice));
            id = piece.previous;
        }
        pieces.iter().for_each(|(_, slice)| self.keep(slice));
        let (id, base) = pieces.pop()?;
        let base = ExtentList::with_base(&metadata.extents, &key, id, base);
        let push = |list: ExtentList, (id, piece)| list.push(id, piece);
        Some(Content::Listed(pieces.into_iter().rfold(base, push)))
    }

    fn keep(&mut self, slice: &Slice) {
        let content = Content::Extent(Arc::downgrade(&slice.extent));
        self.contents.insert(slice.extent.key().clone(), content);
    }

    /// Returns whether `key` belongs to an upload that was completed before the leader could
    /// delete it.
    fn is_consumed(&self, key: &[u8]) -> bool {
        let mut before = self.consumed.range::<[u8], _>((Unbounded, Included(key)));
        Database::of(key) == Database::UPLOADS
            && before.next_back().is_some_and(|it| key.starts_with(it))
    }

    /// Returns whether `object` belongs in the catalog.
    pub(super) fn is_needed(&self, object: &Recovered) -> bool {
        let key = &object.key[..];
        match object.kind {
            // An entry that lacks an extent still names what is lost.
            _ if backlog_of(key).is_some() => true,
            Kind::Value if self.outdated.contains(key) => false,
            Kind::Value => self.consumed.is_empty() || !self.is_consumed(key),
            Kind::Internal if self.markers.contains(key) || page_key::decode(key).is_some() => true,
            _ => self.contents.contains_key(key),
        }
    }

    /// Returns the content of `object` if it is a head or an extent.
    pub(super) fn content_of(&self, object: &Recovered) -> Option<Content> {
        (object.kind != Kind::Value).then(|| self.contents.get(&object.key[..]).cloned())?
    }
}

fn written_label(head: &Recovered) -> Option<WrittenLabel<'_>> {
    if Database::is_internal(&head.key) || Database::of(&head.key).is_hidden() {
        return None;
    }
    WrittenLabel::decode(head.attributes.as_ref()?, head.version)
}

/// Returns the record of a head. A head that is older than the newest pages has none, so its object
/// is revalidated.
fn paged(metadata: &Metadata, head: &Recovered, counter: u64) -> Option<Content> {
    let record = metadata.origin_records.current(&head.key);
    let record = record.filter(|it| it.record.id.counter == counter)?;
    {
        let mut state = record.state();
        (state.expires_at, state.is_confirmed) = (head.expires_at, true);
        state.attributes.clone_from(&head.attributes);
    }
    Some(Content::Paged(record))
}
