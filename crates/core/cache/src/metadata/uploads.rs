//! Unfinished multipart uploads, as eviction sees them.
//!
//! The size of an upload is unknown until it is completed, so one that cannot fit would evict the
//! whole cache, and then its own parts. Two rules prevent that:
//!
//! - The parts of an active upload are not evicted.
//! - An upload stops evicting recently used values that exist nowhere else once it has evicted a
//!   quarter of the pool or the quota. Its next part is then refused.

use std::{
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering::Relaxed},
    },
    time::{Duration, Instant},
};

use bytes::Bytes;
use infinicache_host::{clock, hash::DashMap};
use parking_lot::Mutex;

/// How long an upload stays active after it has received bytes. This is short, because the parts of
/// a client that was killed must make room for its next attempt.
const ACTIVE_FOR: Duration = Duration::from_secs(60);

/// The uploads that have parts or open writes, by the start of their parts' stored keys.
#[derive(Debug, Default)]
pub(crate) struct Uploads(DashMap<Bytes, Arc<UnfinishedUpload>>);

/// The state of one upload under this leader.
#[derive(Debug)]
pub(crate) struct UnfinishedUpload {
    active_until: Mutex<Instant>,
    /// The total size of the recently used only copies that it has evicted.
    displaced: AtomicU64,
}

impl Uploads {
    /// Returns the upload of the part with the stored `key`, and marks it as active.
    pub(crate) fn of_part(&self, key: &[u8]) -> Arc<UnfinishedUpload> {
        let end = key.iter().rposition(|it| *it == b'/').unwrap_or(key.len());
        let new = || UnfinishedUpload {
            active_until: Mutex::new(clock::now()),
            displaced: AtomicU64::new(0),
        };
        let entry = self.0.entry(Bytes::copy_from_slice(&key[..end]));
        let upload = entry.or_insert_with(|| Arc::new(new())).clone();
        upload.touch();
        upload
    }

    /// Forgets the inactive uploads that have neither parts nor open writes.
    pub(crate) fn sweep(&self) {
        self.0
            .retain(|_, it| Arc::strong_count(it) > 1 || it.is_active());
    }
}

impl UnfinishedUpload {
    /// Records that it has received bytes.
    pub(crate) fn touch(&self) {
        *self.active_until.lock() = clock::now() + ACTIVE_FOR;
    }

    pub(crate) fn is_active(&self) -> bool {
        clock::now() < *self.active_until.lock()
    }

    /// Returns whether it may evict another recently used only copy from a pool or quota that holds
    /// `capacity` bytes of values.
    pub(crate) fn may_displace(&self, capacity: u64) -> bool {
        self.displaced.load(Relaxed) < capacity / 4
    }

    pub(crate) fn count_displaced(&self, bytes: u64) {
        self.displaced.fetch_add(bytes, Relaxed);
    }
}
