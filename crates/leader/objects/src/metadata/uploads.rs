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
use infinicache_keys::role::Role;
use parking_lot::Mutex;

/// How long an upload stays active after it has received bytes. This is short, because the parts of
/// a client that was killed must make room for its next attempt.
const ACTIVE_FOR: Duration = Duration::from_secs(60);

/// The uploads that have parts or open writes. The stored key of a part is `GROUP/ID/NUMBER`, where
/// the group stands for a bucket.
#[derive(Debug, Default)]
pub(crate) struct Uploads {
    by_prefix: DashMap<Bytes, Arc<UnfinishedUpload>>,
    /// The size of the parts of each group's active uploads.
    active_bytes: DashMap<Bytes, Arc<AtomicU64>>,
}

/// The state of one upload under this leader.
#[derive(Debug)]
pub struct UnfinishedUpload {
    activity: Mutex<Activity>,
    /// Its group's sum in [`Uploads::active_bytes`].
    group_bytes: Arc<AtomicU64>,
    /// The total size of the recently used only copies that it has evicted.
    displaced: AtomicU64,
    /// The role of its parts.
    role: Role,
}

#[derive(Debug)]
struct Activity {
    until: Instant,
    /// The size of its parts.
    bytes: u64,
    /// The bytes that it has added to its group's sum.
    counted: u64,
}

impl Uploads {
    /// Returns the upload of the part with the stored `key`, and marks it as active.
    pub(crate) fn of_part(&self, key: &[u8]) -> Arc<UnfinishedUpload> {
        let prefix = Bytes::copy_from_slice(parent(key));
        let group = prefix.slice_ref(parent(&prefix));
        let new = || UnfinishedUpload {
            activity: Mutex::new(Activity {
                until: clock::now(),
                bytes: 0,
                counted: 0,
            }),
            group_bytes: self.active_bytes.entry(group).or_default().clone(),
            displaced: AtomicU64::new(0),
            role: Role::of(key),
        };
        let upload = self
            .by_prefix
            .entry(prefix)
            .or_insert_with(|| Arc::new(new()))
            .clone();
        upload.touch();
        upload
    }

    /// Returns whether the part with the stored `key` belongs to an active upload.
    pub(crate) fn is_active(&self, key: &[u8]) -> bool {
        self.by_prefix
            .get(parent(key))
            .is_some_and(|upload| upload.is_active())
    }

    /// Returns the size of the parts of all active uploads in the group of the stored `key`.
    pub(crate) fn active_bytes(&self, key: &[u8]) -> u64 {
        self.active_bytes
            .get(parent(parent(key)))
            .map_or(0, |sum| sum.load(Relaxed))
    }

    /// Stops counting the inactive uploads, and forgets those that have neither parts nor open writes.
    pub(crate) fn sweep(&self) {
        self.by_prefix.retain(|_, upload| {
            upload.update(|_| ());
            Arc::strong_count(upload) > 1 || upload.is_active()
        });
        self.active_bytes
            .retain(|_, sum| Arc::strong_count(sum) > 1);
    }
}

/// Returns what precedes the last slash.
fn parent(key: &[u8]) -> &[u8] {
    &key[..key
        .iter()
        .rposition(|byte| *byte == b'/')
        .unwrap_or(key.len())]
}

impl UnfinishedUpload {
    /// Returns whether its parts are also on their way to an origin.
    pub fn is_staged(&self) -> bool {
        self.role == Role::Staged
    }

    /// Returns whether its parts are the segments of one put, whose size is known and counts toward quotas at the end.
    pub(crate) fn is_one_put(&self) -> bool {
        self.role == Role::Segment
    }

    /// Records that it has received bytes.
    pub(crate) fn touch(&self) {
        self.update(|activity| activity.until = clock::now() + ACTIVE_FOR);
    }

    /// Returns the size of its parts.
    pub(crate) fn bytes(&self) -> u64 {
        self.activity.lock().bytes
    }

    pub(crate) fn add_part(&self, bytes: u64) {
        self.update(|activity| activity.bytes += bytes);
    }

    pub(crate) fn remove_part(&self, bytes: u64) {
        self.update(|activity| activity.bytes -= bytes);
    }

    /// Applies `change`, and corrects the sum of its group.
    fn update(&self, change: impl FnOnce(&mut Activity)) {
        let mut activity = self.activity.lock();
        change(&mut activity);
        let counted = if clock::now() < activity.until {
            activity.bytes
        } else {
            0
        };
        // The addition wraps too, so that this can lower the sum.
        self.group_bytes
            .fetch_add(counted.wrapping_sub(activity.counted), Relaxed);
        activity.counted = counted;
    }

    pub(crate) fn is_active(&self) -> bool {
        clock::now() < self.activity.lock().until
    }

    /// Returns whether it may evict another recently used only copy from a pool or quota that holds
    /// `capacity` bytes of values.
    pub(crate) fn may_displace(&self, capacity: u64) -> bool {
        // The size of a put is known to fit.
        self.is_one_put() || self.displaced.load(Relaxed) < capacity / 4
    }

    pub(crate) fn count_displaced(&self, bytes: u64) {
        self.displaced.fetch_add(bytes, Relaxed);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn sum_of_a_bucket_follows_its_active_uploads() {
        let uploads = Uploads::default();
        let sum = || uploads.active_bytes(b"a/p/0/");
        let first = uploads.of_part(b"a/p/1/00001");
        first.add_part(5);
        uploads.of_part(b"a/p/2/00001").add_part(7);
        uploads.of_part(b"b/p/3/00001").add_part(100);
        assert_eq!(sum(), 12);
        first.activity.lock().until = clock::now();
        uploads.sweep();
        assert_eq!(sum(), 7);
        first.touch();
        assert_eq!(sum(), 12);
        first.remove_part(5);
        assert_eq!(sum(), 7);
    }
}
