//! A backup: a blob, from its upload until nothing needs it.

use std::{
    fmt,
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering::Relaxed},
    },
};

use bytes::Bytes;
use futures_util::Stream;
use infinicache_host::fail_point;
use infinicache_wire::{Version, inventory::Expiry};

use crate::{
    batch::{self, IndexEntry, LogRecord},
    blob::Blob,
    error::TierError,
    log::{Log, LogState, Withdrawal, checkpoint_share},
    replay::{LOG, name},
};

/// The position of a record that was not made.
const NEVER: u64 = u64::MAX;

/// The copy of a value in the backing store. It can be read for as long as this is held. Then its
/// blob is deleted, unless the log names it.
pub struct Backup {
    log: Arc<Log>,
    blob: Blob,
    /// The positions of the records that put it into the log, and took it out. They change under the
    /// log's lock.
    put: AtomicU64,
    withdrawn: AtomicU64,
}

impl Backup {
    /// One of `size` bytes that is about to be written; none before the log is open.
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

    /// One that the log named when it was opened.
    pub fn found(log: &Arc<Log>, blob: Blob) -> Self {
        Self::new(log, blob, 0)
    }

    fn new(log: &Arc<Log>, blob: Blob, put: u64) -> Self {
        let usage = &mut log.state().usage;
        usage.objects += 1;
        usage.bytes += blob.size;
        Self {
            log: log.clone(),
            blob,
            put: put.into(),
            withdrawn: NEVER.into(),
        }
    }

    /// Writes its blob.
    ///
    /// # Errors
    ///
    /// Those of the store and of `value`; [`TierError::Gone`] if that ends early.
    pub async fn write(
        &self,
        value: impl Stream<Item = Result<Bytes, TierError>> + Send + Unpin,
    ) -> Result<(), TierError> {
        let written = self.blob.write(&*self.log.bucket, value).await;
        self.log.reserve.record_blob(self.blob.size, &written);
        written
    }

    /// Records that it is the value of `key`; from the second time on, that its expiry has changed.
    /// Nothing, once it is withdrawn.
    pub fn record(&self, key: &[u8], version: Version, expiry: Expiry) {
        let entry = IndexEntry {
            version,
            blob: self.blob,
            expiry,
        };
        let record = LogRecord::Put(Bytes::copy_from_slice(key), entry);
        let mut state = self.log.state();
        if self.withdrawn.load(Relaxed) == NEVER {
            let is_change = self.put.load(Relaxed) != NEVER;
            if !is_change {
                state.checkpoint_bytes += checkpoint_share(key);
            }
            self.put
                .fetch_min(self.log.record(&mut state, record, is_change), Relaxed);
        }
    }

    /// Records that it is the value of `key` no more.
    pub fn withdraw(&self, key: &[u8], version: Version) {
        let record = LogRecord::Withdraw(Bytes::copy_from_slice(key), version);
        let mut state = self.log.state();
        if self.withdrawn.load(Relaxed) == NEVER {
            let key = record.key().clone();
            let position = self.log.record(&mut state, record, true);
            self.withdrawn.store(position, Relaxed);
            state.checkpoint_bytes = state
                .checkpoint_bytes
                .saturating_sub(checkpoint_share(&key));
            let blob = self.blob;
            state.withdrawals.push_back(Withdrawal {
                position,
                key,
                blob,
            });
            self.uncount(&mut state);
        }
    }

    /// Whether the store has its first record: from then on the value outlives the pool.
    pub fn is_durable(&self) -> bool {
        self.put.load(Relaxed) <= self.log.durable.borrow() || fail_point("parked_when_durable")
    }

    /// Waits until its first record is durable. Returns `false` if the log stalls first.
    pub async fn until_durable(&self) -> bool {
        let put = self.put.load(Relaxed);
        put != NEVER && self.log.until_durable_or(put, |_| false).await.is_ok()
    }

    pub(crate) fn size(&self) -> u64 {
        self.blob.size
    }

    pub(crate) async fn read(&self, block: u64) -> Result<Bytes, TierError> {
        let read = self.blob.read(&*self.log.bucket, block).await;
        if let Err(TierError::Gone | TierError::Corrupt(_)) = read {
            // So answers a volume that is not mounted, or a gateway without its server.
            let opening = self.log.bucket.get(&name(LOG, self.blob.term), None).await;
            if opening
                .ok()
                .and_then(|it| batch::decode(it, drop))
                .is_none()
            {
                return Err(TierError::Unavailable(
                    "the store has neither a blob nor its log".into(),
                ));
            }
        }
        read
    }

    fn uncount(&self, state: &mut LogState) {
        state.usage.objects -= 1;
        state.usage.bytes -= self.blob.size;
    }
}

impl Drop for Backup {
    fn drop(&mut self) {
        let mut state = self.log.state();
        match (self.put.load(Relaxed), self.withdrawn.load(Relaxed)) {
            (NEVER, NEVER) => {
                self.uncount(&mut state);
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
