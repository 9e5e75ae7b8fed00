//! Writes a piece of a value at a cost that does not depend on the value's size.
//!
//! [`crate::metadata::parts`] describes the layout.

use std::{slice, time::Duration};

use bytes::Bytes;
use infinicache_engine::{Error, Expiry, WriteOptions};

use super::{
    Cache, duplicate::duplicate_value, migration::commit_in_place, value_reader::ValueReader,
};
use crate::{
    keys::internal_key::PartId,
    metadata::{
        catalog::ObjectRef,
        parts::{MIN_PIECE_COST, Part, Parts},
    },
};

impl Cache {
    /// How long after its last piece a value is merged into one object.
    pub(crate) const MERGE_AFTER: Duration = Duration::from_secs(60);

    /// Writes `bytes` at `offset` of the value `current`, whose key the caller has locked.
    ///
    /// Returns `false`, with the value unchanged, if the caller should rewrite the value instead.
    ///
    /// # Errors
    ///
    /// Fails like an upload and its commit.
    pub(crate) async fn write_piece(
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
        let is_old = object.parts().is_none() && self.metadata().age(object) >= Self::MERGE_AFTER;
        // Leave a value over its quota to the rewrite, which refuses it with the usual error.
        let mut quotas = self.metadata().quotas.of(object.key());
        let is_too_large = quotas.any(|quota| quota.max_bytes.is_some_and(|most| end > most));
        if is_cheap || is_old || is_too_large || object.residence.is_parked() {
            return Ok(false);
        }
        self.writes().check_length(end)?;
        self.metadata().admit_change(object.key()).await?;
        let parts = match object.parts().filter(|parts| parts.may_grow()) {
            Some(parts) => parts.clone(),
            None => match self.begin_chain(current).await {
                Ok(parts) => parts,
                // The rewrite already handles a full pool and a lost value.
                Err(Error::OutOfMemory(_) | Error::Lost { .. }) => return Ok(false),
                Err(error) => return Err(error),
            },
        };
        let piece = self.next_part(parts.last(), offset, length);
        // Added before it is stored, so that it is deleted with the chain even if storing fails.
        let parts = parts.push(piece);
        let key = parts.chain().key_of(piece.id);
        self.put(&key, bytes.clone(), &WriteOptions::default())
            .await?;
        self.commit_head(parts).await?;
        self.writes().reservations.enforce_quotas(object.key());
        Ok(true)
    }

    /// Returns the value of `key` as a single object, which a client can read from the nodes.
    ///
    /// Merging keeps the version and the expiry.
    ///
    /// # Errors
    ///
    /// Fails if the parts cannot be read or the result cannot be stored. The value is unchanged.
    pub(crate) async fn merge_parts(&self, key: &Bytes) -> Result<Option<ObjectRef>, Error> {
        let held = self.lock(slice::from_ref(key)).await;
        let found = self.metadata().peek(key);
        let Some(ObjectRef(head)) = found.as_ref().filter(|it| it.0.parts().is_some()) else {
            return Ok(found);
        };
        let Ok(reader) = ValueReader::new(self, head, 0..head.size()) else {
            drop(held);
            self.holders().drop_incomplete(head);
            return Ok(self
                .metadata()
                .peek(key)
                .filter(|it| it.0.parts().is_none()));
        };
        let upload = held.upload(key, head.size(), false, reader.into_source());
        commit_in_place(&held, upload.await?, head).await?;
        Ok(self.metadata().peek(key))
    }

    /// Copies a value into the base of a new chain.
    async fn begin_chain(&self, value: &ObjectRef) -> Result<Parts, Error> {
        let ObjectRef(object) = value;
        let base = self.next_part(0, 0, object.size());
        let parts = self.metadata().chains.begin(object.key(), base);
        let key = parts.chain().key_of(base.id);
        let upload = match duplicate_value(self, value, &key).await {
            Some(upload) => upload,
            None => {
                let source = ValueReader::new(self, object, 0..base.length)?.into_source();
                self.upload(&key, base.length, false, source).await?
            }
        };
        upload.commit(&WriteOptions::default()).await?;
        Ok(parts)
    }

    fn next_part(&self, previous: u64, offset: u64, length: u64) -> Part {
        let id = self.next_version().counter;
        let id = PartId {
            id,
            previous,
            offset,
        };
        Part { id, length }
    }

    /// Makes `parts` the value of their key, which keeps its expiry.
    async fn commit_head(&self, parts: Parts) -> Result<(), Error> {
        let upload = self
            .upload(parts.chain().key(), 0, false, Bytes::new())
            .await?;
        let write = self.writes().open().get(upload.write());
        write.ok_or(Error::NoWrite)?.state().parts = Some(parts);
        let options = WriteOptions {
            expiry: Expiry::Keep,
            ..WriteOptions::default()
        };
        upload.commit(&options).await.map(drop)
    }
}
