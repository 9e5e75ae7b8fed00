//! What the clients know about each key, and what excuses a miss.
//!
//! The ledger does not predict what is evicted. It only knows whether the content has exceeded the room that the cache
//! states, and errs toward more content. Each key that is written belongs to one client, so its history is a sequence.

use std::{collections::BTreeMap, num::NonZero, ops::Range};

use bytes::Bytes;
use infinicache_wire::footprint;

use crate::{
    history::{Millis, now},
    scenario::Feature,
    settings::{Content, Settings},
};

/// The room for the head, the records and the labels of a value.
const OVERHEAD: u64 = 2 << 10;

/// The bytes of a value for each data chunk, as the proxies are configured.
const UNIT_MIN: NonZero<u64> = NonZero::new(16 << 10).unwrap();

/// What is known about a key.
#[derive(Clone, Debug, Default)]
pub(super) struct Entry {
    /// The last acknowledged value, or that of the origin.
    pub(super) value: Option<Bytes>,
    /// The time from the beginning to the end of its write.
    pub(super) written: Range<Millis>,
    /// The results of the changes that are running, or whose outcome is unknown. `None` is a delete.
    pub(super) doubtful: Vec<Option<Bytes>>,
    /// The time from the beginning to the end of the last request, if there has been one.
    pub(super) used: Option<Range<Millis>>,
    /// True if the key's bytes may be pinned or unflushed.
    pub(super) is_kept: bool,
}

/// The state of a run.
#[derive(Debug, Default)]
pub(super) struct Ledger {
    /// The keys of buckets, which start with their name, and the mirror's files.
    pub(super) keys: BTreeMap<String, Entry>,
    /// The least room that the cache has stated.
    pub(super) room: u64,
    /// When the content that can displace a value last exceeded the room.
    pub(super) values_exceeded_at: Option<Millis>,
    /// When the content that is never evicted last did.
    pub(super) kept_exceeded_at: Option<Millis>,
    /// When each bucket last exceeded its quota.
    quotas_exceeded_at: BTreeMap<&'static str, Millis>,
    /// True if all content together has ever exceeded the room or a quota.
    pub(super) was_full: bool,
    /// True if it has ever exceeded the room of the disks.
    pub(super) were_disks_full: bool,
    /// True from the first fault of a round until the pool is healthy again.
    pub(super) is_failing: bool,
    /// True if there has been any fault.
    pub(super) has_failed: bool,
    /// When the pool was healthy again after it had lost more nodes than its parity.
    pub(super) lost_nodes_until: Option<Millis>,
}

impl Entry {
    /// Returns the sizes of the versions that the cache may have.
    fn sizes(&self) -> impl Iterator<Item = u64> {
        let is_cached = self.used.is_some() || self.is_kept;
        let versions = self.value.iter().chain(self.doubtful.iter().flatten());
        versions
            .filter(move |_| is_cached)
            .map(|value| value.len() as u64)
    }
}

impl Ledger {
    pub(super) fn new() -> Self {
        Self {
            room: u64::MAX,
            ..Self::default()
        }
    }

    pub(super) fn entry(&mut self, key: &str) -> &mut Entry {
        self.keys.entry(key.into()).or_default()
    }

    /// Returns the entry of the key that a logged stored key belongs to. No key is a part of another.
    pub(super) fn owner_of(&self, stored: &str) -> Option<(&String, &Entry)> {
        self.keys.iter().find(|(key, _)| stored.contains(*key))
    }

    /// Returns the room that the keys take which `counts` selects by their bucket's content. A mirror has none.
    pub(super) fn taken(
        &self,
        settings: &Settings,
        counts: impl Fn(Option<Content>, &Entry) -> bool,
    ) -> u64 {
        let mut taken = 0;
        for (key, entry) in &self.keys {
            if counts(settings.bucket_of(key).map(|bucket| bucket.content), entry) {
                taken += entry.sizes().map(|size| cost(settings, size)).sum::<u64>();
            }
        }
        taken
    }

    /// Returns the room that the content takes which can displace a value.
    pub(super) fn taken_from_values(&self, settings: &Settings) -> u64 {
        self.taken(settings, |content, entry| {
            matches!(content, Some(Content::Values | Content::KeptValues))
                || entry.is_kept
                || !settings.protects_values
        })
    }

    /// Returns the bytes that count toward the quota of the bucket `name`.
    pub(super) fn bytes_in(&self, settings: &Settings, name: &str) -> u64 {
        let is_within = |key: &str| settings.bucket_of(key).is_some_and(|it| it.name == name);
        let entries = self.keys.iter().filter(|(key, _)| is_within(key));
        entries.flat_map(|(_, entry)| entry.sizes()).sum()
    }

    /// Records what is exceeded now. Call it after the content has grown, and before it shrinks.
    pub(super) fn record_pressure(&mut self, settings: &Settings) {
        // The room is stated for pins and `evict=never`. Anything else may get whole copies while a host is nearly full.
        let code = settings.code();
        let usable = |room: u64| {
            if settings.has(Feature::Hosts) {
                room / (code.data() * (code.parity() + 1)) as u64 * code.width() as u64
            } else {
                room
            }
        };
        let all = self.taken(settings, |_, _| true);
        // A page without parity is whole on one node, which is chosen by how full it is, and not by the size of the page.
        let has_coarse_pages = settings.page_bytes * 4 > settings.swarm.node_memory;
        let pages = self.taken(settings, |content, _| {
            matches!(content, None | Some(Content::Origin))
        });
        self.was_full |= all > usable(self.room) || has_coarse_pages && pages > 0;
        self.were_disks_full |= settings.swarm.disks > 0 && all > usable(settings.disk_room());
        let mut room = self.room;
        // A write with `class=disk` evicts there, however empty the memory is.
        if settings.buckets.iter().any(|it| it.class == Some("disk")) {
            room = room.min(settings.disk_room());
        }
        // A write evicts if the disks take nothing for a while.
        if self.is_failing {
            room = room.min(settings.memory_room());
        }
        if self.taken_from_values(settings) > usable(room) {
            self.values_exceeded_at = Some(now());
        }
        let kept = self.taken(settings, |content, entry| {
            content == Some(Content::KeptValues) || entry.is_kept
        });
        if kept > self.room {
            self.kept_exceeded_at = Some(now());
        }
        for bucket in &settings.buckets {
            if bucket
                .quota
                .is_some_and(|quota| self.bytes_in(settings, bucket.name) > quota)
            {
                self.quotas_exceeded_at.insert(bucket.name, now());
                self.was_full = true;
            }
        }
    }

    /// Returns whether the bucket `name` has exceeded its quota at `since` or later.
    pub(super) fn has_exceeded_quota(&self, name: &str, since: Millis) -> bool {
        self.quotas_exceeded_at.get(name) >= Some(&since)
    }
}

/// Returns the room that `size` bytes take at most, in bytes of large values. They may be stored in pages or two parts.
pub(super) fn cost(settings: &Settings, size: u64) -> u64 {
    let full = settings.code();
    let piece = size.div_ceil(2).min(settings.page_bytes);
    let code = full.for_size(Some(piece), UNIT_MIN);
    let chunk = piece.div_ceil(code.data() as u64);
    let on_nodes = footprint(chunk, chunk, 0) * code.width() as u64 * size.div_ceil(piece);
    on_nodes * full.data() as u64 / full.width() as u64 + OVERHEAD
}
