//! Rebuilds lists of extents and flushes from the internal objects that an earlier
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
use infinicache_keys::{
    database::Database,
    internal_key::{InternalKey, PieceId},
    page_key,
    role::Role,
};
use infinicache_membership::{
    label::Kind, list_label::ListLabel, recovered_state::RecoveredObject,
};
use infinicache_wire::{MemberId, Version};

use crate::{
    metadata::{Metadata, catalog::flushes::Flush},
    object::{Content, ExtentList, Slice},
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
    /// The keys of the heads that their owners do not want.
    rejected: HashSet<Bytes>,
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
        let mut claims = metadata
            .owners
            .recover(recovered, &found.by_id, metadata.now_ms());
        for head in recovered
            .iter()
            .filter(|object| object.kind != Kind::Internal)
        {
            let content = match (claims.remove(&head.key[..]), &head.kind) {
                (Some(Some(record)), _) => {
                    record
                        .slices_from(0)
                        .iter()
                        .for_each(|slice| this.keep(slice));
                    Some(Content::Paged(record))
                }
                (Some(None), _) => {
                    this.rejected.insert(Bytes::copy_from_slice(&head.key));
                    None
                }
                _ if this.is_consumed(&head.key) => None,
                (None, Kind::Listed(list)) => this.composed(metadata, &head.key, list, &found),
                (None, Kind::Head(last)) => this.growing(metadata, &head.key, *last, &mut found),
                (None, Kind::Value | Kind::Paged(_) | Kind::Internal) => None,
            };
            this.contents
                .extend(content.map(|content| (Bytes::copy_from_slice(&head.key), content)));
        }
        this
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
    pub(super) fn is_needed(&self, object: &Recovered, role: Role) -> bool {
        let key = &object.key[..];
        match object.kind {
            // A journal's entry that lacks an extent still names what is lost.
            _ if role.is_journal() => true,
            Kind::Value if self.rejected.contains(key) => false,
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
