//! Remembers which versions this cache wrote, so that they keep their writer's ETag after they have
//! been evicted entirely.

use std::collections::{BTreeMap, VecDeque};

use bytes::Bytes;
use infinicache_objects::{OriginRecord, WritePath};
use infinicache_origin::is_placeholder_etag;
use parking_lot::Mutex;

use crate::origin_source::validator;

/// The number of objects that are remembered.
const CAPACITY: usize = 1 << 16;

/// The objects of write-back buckets that have most recently reached their origins.
#[derive(Default)]
pub(crate) struct FlushedObjects {
    known: Mutex<Known>,
}

#[derive(Default)]
struct Known {
    /// Each with the origin's ETag, without quotes.
    by_key: BTreeMap<Bytes, (String, WritePath)>,
    /// Oldest first.
    keys: VecDeque<Bytes>,
}

impl FlushedObjects {
    /// Remembers beyond the life of `origin` how it was written.
    pub(crate) fn remember(&self, origin: &OriginRecord) {
        let (Some(written), Some(origin_etag)) = (&origin.written, validator::etag(&origin.record))
        else {
            return;
        };
        let key = &origin.key;
        let mut known = self.known.lock();
        let version = (
            origin_etag.trim_matches('"').to_owned(),
            written.path.clone(),
        );
        if known.by_key.insert(key.clone(), version).is_none() {
            known.keys.push_back(key.clone());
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
        let (etag, path) = known.by_key.get(key)?;
        (etag == origin_etag.trim_matches('"') && !is_placeholder_etag(etag)).then(|| path.clone())
    }
}
