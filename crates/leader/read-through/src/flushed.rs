//! Remembers which versions this cache wrote, so that they keep their writer's ETag after they have
//! been evicted entirely.

use std::collections::{BTreeMap, VecDeque};

use infinicache_objects::{OriginRecord, WritePath};
use infinicache_origin::is_placeholder_etag;
use parking_lot::Mutex;
use twox_hash::XxHash3_64;

use crate::origin_source::validator;

/// The number of objects that are remembered.
const CAPACITY: usize = 1 << 16;

/// The objects of write-back buckets that have most recently reached their origins.
#[derive(Default)]
pub(crate) struct FlushedObjects {
    known: Mutex<Known>,
}

/// Keys and ETags are hashed, because they would take most of the memory. A wrong answer needs both hashes to collide.
#[derive(Default)]
struct Known {
    /// Each with the origin's ETag.
    by_key: BTreeMap<u64, (u64, WritePath)>,
    /// Oldest first.
    keys: VecDeque<u64>,
}

impl FlushedObjects {
    /// Remembers beyond the life of `origin` how it was written.
    pub(crate) fn remember(&self, origin: &OriginRecord) {
        let (Some(written), Some(origin_etag)) = (&origin.written, validator::etag(&origin.record))
        else {
            return;
        };
        let key = XxHash3_64::oneshot(&origin.key);
        let mut known = self.known.lock();
        let version = (etag_hash(origin_etag), written.path.clone());
        if known.by_key.insert(key, version).is_none() {
            known.keys.push_back(key);
        }
        if known.keys.len() > CAPACITY
            && let Some(oldest) = known.keys.pop_front()
        {
            known.by_key.remove(&oldest);
        }
    }

    /// Returns how the version of a stored key that has `origin_etag` was written, if that is known.
    pub(crate) fn path(&self, key: &[u8], origin_etag: &str) -> Option<WritePath> {
        let known = self.known.lock();
        let (etag, path) = known.by_key.get(&XxHash3_64::oneshot(key))?;
        let is_placeholder = is_placeholder_etag(origin_etag.trim_matches('"'));
        (*etag == etag_hash(origin_etag) && !is_placeholder).then(|| path.clone())
    }
}

fn etag_hash(etag: &str) -> u64 {
    XxHash3_64::oneshot(etag.trim_matches('"').as_bytes())
}
