//! Remembers which versions this cache wrote, so that they keep their writer's ETag after they have
//! been evicted entirely.

use std::collections::{BTreeMap, VecDeque};

use bytes::Bytes;
use infinicache_origin::is_placeholder_etag;
use parking_lot::Mutex;

use crate::metadata::written::WritePath;

/// The number of objects that are remembered.
const CAPACITY: usize = 1 << 16;

type Listener = Box<dyn Fn(&[u8]) + Send + Sync>;

/// The objects of write-back buckets that have most recently reached their origins.
#[derive(Default)]
pub(crate) struct FlushedObjects {
    known: Mutex<Known>,
    listeners: Mutex<Vec<Listener>>,
}

#[derive(Default)]
struct Known {
    /// Each with the origin's ETag, without quotes.
    by_key: BTreeMap<Bytes, (String, WritePath)>,
    /// Oldest first.
    keys: VecDeque<Bytes>,
}

impl FlushedObjects {
    /// Records how the version of a stored key that has `origin_etag` was written.
    pub(crate) fn record(&self, key: &Bytes, origin_etag: &str, path: WritePath) {
        let mut known = self.known.lock();
        let version = (origin_etag.trim_matches('"').to_owned(), path);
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

    /// Has `listener` called with each stored key that a flush has changed at its origin.
    pub(crate) fn listen(&self, listener: impl Fn(&[u8]) + Send + Sync + 'static) {
        self.listeners.lock().push(Box::new(listener));
    }

    pub(crate) fn announce(&self, key: &[u8]) {
        self.listeners
            .lock()
            .iter()
            .for_each(|listener| listener(key));
    }
}
