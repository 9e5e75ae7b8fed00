//! Stores the parts of multipart uploads, and makes values that share their extents.

use bytes::Bytes;
use infinicache_engine::{CommitOutcome, Error, Pool, WriteOptions};
use infinicache_host::boxed;
use infinicache_membership::label;
use infinicache_objects::{Database, Objects, PartWrite, Slice};
use infinicache_wire::{
    Attributes, WriteId,
    compose::{ComposeReply, Composition},
    control::CommitReply,
};

use super::Keyspace;

impl Keyspace {
    /// Returns the extent for the part `key` of an upload of `object`, whose policy and quotas then apply to it.
    /// Returns `None` if the part has to be a plain value.
    pub(super) fn new_part(&self, key: &Bytes, object: &[u8]) -> Option<PartWrite> {
        if self.database() != Database::UPLOADS || !self.objects.peers_recover(label::LISTED) {
            return None;
        }
        Some(PartWrite {
            key: key.clone(),
            extent: self.objects.new_extent(&self.keys.encode(object)),
            upload: self.objects.upload_of_part(key),
        })
    }

    /// Commits the extent of a part, and then the part.
    pub(super) async fn commit_part(
        &self,
        write: WriteId,
        part: PartWrite,
        size: u64,
        options: &WriteOptions,
        attributes: Option<&Attributes>,
    ) -> Result<CommitReply, Error> {
        self.objects.writes().write_as_extent(write, &part.extent)?;
        let whole = Slice {
            range: 0..size,
            extent: part.extent.clone(),
            skip: 0,
        };
        let list = self
            .objects
            .list_extents(&part.key, vec![whole], &[], Some(part.upload));
        let stored = self
            .objects
            .commit(write, size, &WriteOptions::default())
            .await?;
        if !matches!(stored, CommitOutcome::Stored { .. }) {
            return Ok(stored.into());
        }
        if part.extent.is_staged() {
            self.features.read_through.stage(&part.extent);
        }
        let head = self
            .objects
            .upload_head(&part.key, list, attributes)
            .await?;
        let outcome = Objects::commit_upload(head, options).await?;
        Ok(match outcome {
            CommitOutcome::Stored { version, .. } => CommitReply::Stored { version },
            CommitOutcome::ConditionFailed { .. } => CommitReply::ConditionFailed,
        })
    }

    /// Makes the bytes of `composition` the value of `key`, without transferring them.
    ///
    /// # Errors
    ///
    /// Fails like an upload and its commit.
    #[boxed]
    pub async fn compose(
        &self,
        key: &Bytes,
        composition: &Composition,
        options: &WriteOptions,
        attributes: Option<&Attributes>,
    ) -> Result<ComposeReply, Error> {
        let key = match composition {
            Composition::Range(..) => self.keys.with_database(Database::UPLOADS).encode_owned(key),
            _ => self.keys.encode_owned(key),
        };
        let write_back = &self.features.write_back;
        if write_back.takes_writes(&key) {
            return write_back
                .compose(
                    &self.objects,
                    &self.keys,
                    &key,
                    composition,
                    options,
                    attributes,
                )
                .await;
        }
        self.objects.check_writable(&key)?;
        self.objects
            .compose(&self.keys, key, composition, options, attributes)
            .await
    }
}
