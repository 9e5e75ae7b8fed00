//! Writes a piece of a value at a cost that does not depend on the value's size.
//!
//! [`crate::object::extent_list`] describes the layout.

use std::time::Duration;

use bytes::Bytes;
use infinicache_engine::{Error, Expiry, Upload, WriteOptions};
use infinicache_host::boxed;
use infinicache_keys::internal_key::{InternalKey, PieceId};

use super::{Objects, value_reader::ValueReader};
use crate::object::{ExtentList, ObjectRef, Slice, extent_list::MIN_PIECE_COST};

impl Objects {
    /// How long after its last piece a value is merged into one object.
    pub(crate) const MERGE_AFTER: Duration = Duration::from_secs(60);

    /// Writes `bytes` at `offset` of the value `current`, whose key the caller has locked.
    ///
    /// Returns `false`, with the value unchanged, if the caller should rewrite the value instead.
    ///
    /// # Errors
    ///
    /// Fails like an upload and its commit.
    #[boxed]
    pub async fn write_piece(
        &self,
        current: &ObjectRef,
        offset: u64,
        bytes: &Bytes,
    ) -> Result<bool, Error> {
        let ObjectRef(object) = current;
        let (size, length) = (object.size(), bytes.len() as u64);
        let end = offset.saturating_add(length);
        // A rewrite costs little more than the piece if the value is small, or at least doubles. A
        // single change of an old value would have to be merged later anyway.
        let is_cheap = self.is_small(size) || size <= length.max(MIN_PIECE_COST) || end > 2 * size;
        let is_old =
            object.extents().is_none() && self.shared.metadata.age(object) >= Self::MERGE_AFTER;
        // Leave a value over its quota to the rewrite, which refuses it with the usual error.
        let mut quotas = self.shared.metadata.quotas.of(object.key());
        let catalog = self.catalog();
        let is_too_large = quotas.any(|quota| {
            // With evict=never, the other values cannot make room afterwards.
            let others = if catalog.retention().keeps_all_of(&quota.prefix) {
                catalog.tally(&quota.prefix).bytes.saturating_sub(size) + quota.incoming()
            } else {
                0
            };
            quota.max_bytes.is_some_and(|most| others + end > most)
        });
        if is_cheap || is_old || is_too_large || object.residence.is_parked() {
            return Ok(false);
        }
        self.writes().check_length(end)?;
        self.held.requester().confirm().await?;
        self.shared.metadata.admit_change(object.key()).await?;
        let growing = object.extents();
        let (list, last) = match growing.and_then(|it| Some((it.clone(), it.last_piece()?))) {
            Some(growing) => growing,
            None => match self.begin_list(current).await {
                Ok(growing) => growing,
                // The rewrite already handles a full pool and a lost value.
                Err(Error::OutOfMemory(_) | Error::Lost { .. }) => return Ok(false),
                Err(error) => return Err(error),
            },
        };
        let (id, piece) = self.next_piece(object.key(), last, offset, length);
        // Added before it is stored, so that it is deleted with the list even if storing fails.
        let list = list.push(id, piece.clone());
        let upload = self.upload(piece.extent.key(), length, false, bytes.clone());
        self.commit_piece(upload.await?, &piece).await?;
        let options = WriteOptions {
            expiry: Expiry::Keep,
            ..WriteOptions::default()
        };
        let head = self.upload_head(object.key(), Some(list), None).await?;
        Self::commit_upload(head, &options).await?;
        self.shared.writes.reservations.enforce_quotas(object.key());
        Ok(true)
    }

    /// Copies a value into the base of a new list. Also returns the ID of the base.
    async fn begin_list(&self, value: &ObjectRef) -> Result<(ExtentList, u64), Error> {
        let ObjectRef(object) = value;
        let (id, base) = self.next_piece(object.key(), 0, 0, object.size());
        let list = ExtentList::with_base(
            &self.shared.metadata.extents,
            object.key(),
            id,
            base.clone(),
        );
        let key = base.extent.key();
        let upload = match self.duplicate(value, key).await {
            Some(upload) => upload,
            None => {
                let source = ValueReader::new(self, object, base.range.clone())?.into_source();
                self.upload(key, base.len(), false, source).await?
            }
        };
        self.commit_piece(upload, &base).await?;
        Ok((list, id))
    }

    /// Returns a new piece of the value of `key`, and its ID.
    fn next_piece(&self, key: &[u8], previous: u64, offset: u64, length: u64) -> (u64, Slice) {
        let id = self.next_version().counter;
        let piece = PieceId {
            id,
            previous,
            offset,
        };
        let key = InternalKey::Piece(Bytes::copy_from_slice(key), piece).encode();
        let slice = Slice {
            range: offset..offset + length,
            extent: self.shared.metadata.extents.add(key, None),
            skip: 0,
        };
        (id, slice)
    }

    async fn commit_piece(&self, upload: Upload<Self>, piece: &Slice) -> Result<(), Error> {
        self.writes()
            .write_as_extent(upload.write(), &piece.extent)?;
        Self::commit_upload(upload, &WriteOptions::default())
            .await
            .map(drop)
    }
}
