//! Remembers the ETag that the writer of a flushed object got, and when its origin last confirmed it.

use std::{
    collections::{BTreeMap, VecDeque},
    sync::Arc,
    time::Instant,
};

use bytes::Bytes;
use infinicache_host::clock;
use infinicache_wire::{Attributes, attributes::ETAG, write_back::ORIGIN_ETAG};
use parking_lot::Mutex;

/// The number of objects that are remembered.
const CAPACITY: usize = 1 << 16;

type Listener = Box<dyn Fn(&[u8]) + Send + Sync>;

/// The most recently flushed objects.
#[derive(Default)]
pub(crate) struct FlushedObjects {
    known: Mutex<Known>,
    listeners: Mutex<Vec<Listener>>,
}

#[derive(Default)]
struct Known {
    by_key: BTreeMap<Bytes, Arc<Flushed>>,
    /// Oldest first.
    keys: VecDeque<Bytes>,
}

/// One version of a flushed object.
pub(crate) struct Flushed {
    etag: String,
    origin_etag: String,
    /// When this leader flushed it, or first used its cached copy.
    pub(crate) since: Instant,
    /// When the last request that confirmed it began.
    pub(crate) confirmed_at: Mutex<Option<Instant>>,
    /// Held during such a request.
    pub(crate) check: tokio::sync::Mutex<()>,
}

impl FlushedObjects {
    /// Returns the record of the version of `key` that has `attributes`, if that was flushed.
    pub(crate) fn record(&self, key: &[u8], attributes: &Attributes) -> Option<Arc<Flushed>> {
        let origin_etag = attributes.get(ORIGIN_ETAG)?;
        let etag = attributes.get(ETAG).unwrap_or(origin_etag);
        let mut known = self.known.lock();
        let is_same = |it: &&Arc<Flushed>| it.is_at_origin(Some(origin_etag)) && it.etag == etag;
        if let Some(flushed) = known.by_key.get(key).filter(is_same) {
            return Some(flushed.clone());
        }
        let flushed = Arc::new(Flushed {
            etag: etag.into(),
            origin_etag: origin_etag.into(),
            since: clock::now(),
            confirmed_at: Mutex::default(),
            check: tokio::sync::Mutex::default(),
        });
        let key = Bytes::copy_from_slice(key);
        if known.by_key.insert(key.clone(), flushed.clone()).is_none() {
            known.keys.push_back(key);
        }
        if known.keys.len() > CAPACITY
            && let Some(oldest) = known.keys.pop_front()
        {
            known.by_key.remove(&oldest);
        }
        Some(flushed)
    }

    /// Returns the origin's `attributes` of `key` with the ETag that its writer got, if that is known.
    pub(crate) fn as_written(&self, key: &[u8], attributes: &Attributes) -> Option<Attributes> {
        let flushed = self.known.lock().by_key.get(key).cloned();
        let flushed = flushed.filter(|it| it.is_at_origin(attributes.get(ETAG)))?;
        let etags = [
            (ETAG, &flushed.etag[..]),
            (ORIGIN_ETAG, &flushed.origin_etag),
        ];
        Attributes::new(attributes.iter().filter(|it| it.0 != ETAG).chain(etags)).ok()
    }

    /// Has `listener` called with each stored key that a flush has changed at its origin.
    pub(crate) fn listen(&self, listener: impl Fn(&[u8]) + Send + Sync + 'static) {
        self.listeners.lock().push(Box::new(listener));
    }

    pub(crate) fn announce(&self, key: &[u8]) {
        self.listeners.lock().iter().for_each(|it| it(key));
    }
}

impl Flushed {
    /// Returns whether this is the version that has `etag` at the origin.
    pub(crate) fn is_at_origin(&self, etag: Option<&str>) -> bool {
        etag.is_some_and(|it| it.trim_matches('"') == self.origin_etag.trim_matches('"'))
    }
}
