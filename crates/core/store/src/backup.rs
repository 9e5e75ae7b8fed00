//! Tracks the lifetime of a value's blob, from its upload until it can be deleted.

use std::{
    fmt,
    ops::Range,
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering::Relaxed},
    },
};

use bytes::Bytes;
use futures_util::Stream;
use infinicache_host::fail_point;
use infinicache_wire::{Attributes, Version, inventory::Expiry};

use crate::{
    batch::{IndexEntry, LogRecord},
    blob::Blob,
    blob_reader::BlobReader,
    error::StoreError,
    log::{Log, LogState, Withdrawal, checkpoint_share},
};

/// The log position of a record that does not exist.
const NEVER: u64 = u64::MAX;

/// The copy of a value in the backing store. It stays readable while this handle exists. After the
/// handle is dropped, the blob is deleted unless the log references it.
pub struct Backup {
    log: Arc<Log>,
    blob: Blob,
    attributes: Option<Attributes>,
    /// The log positions of the first put record and of the withdrawal. They change only under the
    /// log's lock.
    put: AtomicU64,
    withdrawn: AtomicU64,
}

impl Backup {
    /// Allocates a backup for a value of `size` bytes. Returns `None` until the log is open.
    pub fn begin(log: &Arc<Log>, size: u64) -> Option<Self> {
        let (term, sequence) = (*log.term.get()?, log.blobs.fetch_add(1, Relaxed));
        Some(Self::new(
            log,
            Blob {
                term,
                sequence,
                size,
            },
            NEVER,
        ))
    }

    /// Creates the handle for a blob that the log referenced when it was opened.
    pub fn recovered(log: &Arc<Log>, blob: Blob) -> Self {
        Self::new(log, blob, 0)
    }

    fn new(log: &Arc<Log>, blob: Blob, put: u64) -> Self {
        let usage = &mut log.state().usage;
        usage.objects += 1;
        usage.bytes += blob.size;
        Self {
            log: log.clone(),
            blob,
            attributes: None,
            put: put.into(),
            withdrawn: NEVER.into(),
        }
    }

    /// Sets the [attributes](IndexEntry::attributes) that every record of this backup has.
    #[must_use]
    pub fn with_attributes(mut self, attributes: Option<Attributes>) -> Self {
        self.attributes = attributes;
        self
    }

    /// Uploads the blob.
    ///
    /// # Errors
    ///
    /// Errors from the store or from `value`, or [`StoreError::Gone`] if `value` ends early.
    pub async fn write(
        &self,
        value: impl Stream<Item = Result<Bytes, StoreError>> + Send + Unpin,
    ) -> Result<(), StoreError> {
        let written = self.blob.write(&*self.log.bucket, value).await;
        self.log.reserve.record_blob(self.blob.size, &written);
        written
    }

    /// Logs this backup as the value of `key`. Later calls log a change of its expiry. Does nothing
    /// after the backup is withdrawn.
    pub fn record(&self, key: &[u8], version: Version, expiry: Expiry) {
        let entry = IndexEntry {
            version,
            blob: self.blob,
            expiry,
            attributes: self.attributes.clone(),
        };
        let record = LogRecord::Put(Bytes::copy_from_slice(key), entry);
        let mut state = self.log.state();
        if self.withdrawn.load(Relaxed) == NEVER {
            let is_change = self.put.load(Relaxed) != NEVER;
            if !is_change {
                state.checkpoint_bytes += checkpoint_share(key, self.attributes.as_ref());
            }
            self.put
                .fetch_min(self.log.record(&mut state, record, is_change), Relaxed);
        }
    }

    /// Logs that this backup is no longer the value of `key`.
    pub fn withdraw(&self, key: &[u8], version: Version) {
        let record = LogRecord::Withdraw(Bytes::copy_from_slice(key), version);
        let mut state = self.log.state();
        if self.withdrawn.load(Relaxed) == NEVER {
            let key = record.key().clone();
            let position = self.log.record(&mut state, record, true);
            self.withdrawn.store(position, Relaxed);
            state.checkpoint_bytes = state
                .checkpoint_bytes
                .saturating_sub(checkpoint_share(&key, self.attributes.as_ref()));
            let blob = self.blob;
            state.withdrawals.push_back(Withdrawal {
                position,
                key,
                blob,
            });
            self.subtract_usage(&mut state);
        }
    }

    /// Returns whether the first record is durable, so that the value survives loss of the pool.
    pub fn is_durable(&self) -> bool {
        self.put.load(Relaxed) <= self.log.durable.borrow() || fail_point("parked_when_durable")
    }

    /// Waits until its first record is durable. Returns `false` if the log stalls first.
    pub async fn until_durable(&self) -> bool {
        let put = self.put.load(Relaxed);
        put != NEVER && self.log.until_durable_or(put, |_| false).await.is_ok()
    }

    /// Returns the length of the value in bytes.
    pub fn size(&self) -> u64 {
        self.blob.size
    }

    /// Returns a reader for the part of `range` that lies within the value. Keep this handle until
    /// the read is over, or the blob may be deleted.
    pub fn read_range(&self, range: Range<u64>) -> BlobReader {
        BlobReader::new(self.log.bucket.clone(), self.blob, range)
    }

    fn subtract_usage(&self, state: &mut LogState) {
        state.usage.objects -= 1;
        state.usage.bytes -= self.blob.size;
    }
}

impl Drop for Backup {
    fn drop(&mut self) {
        let mut state = self.log.state();
        match (self.put.load(Relaxed), self.withdrawn.load(Relaxed)) {
            (NEVER, NEVER) => {
                self.subtract_usage(&mut state);
                state.garbage.push((0, self.blob));
            }
            (_, NEVER) => {}
            _ if fail_point("blobs_outlive_records") => state.garbage.push((0, self.blob)),
            (_, withdrawn) => state.garbage.push((withdrawn, self.blob)),
        }
    }
}

impl fmt::Debug for Backup {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.blob.name())
    }
}
