//! Flushes that have taken effect, but whose values are still being deleted.

use std::sync::{
    Arc, OnceLock,
    atomic::{AtomicBool, Ordering::SeqCst},
};

use bytes::Bytes;
use infinicache_keys::internal_key::{FlushScope, InternalKey};
use infinicache_wire::Version;
use parking_lot::{RwLock, RwLockReadGuard};

use crate::object::Object;

/// The removal of all values in a scope that are older than a version.
#[derive(Debug)]
pub(crate) struct Flush {
    pub(crate) scope: FlushScope,
    pub(crate) version: Version,
    /// True if a previous leader started the flush.
    pub(crate) is_recovered: bool,
    /// The internal object that records it on the nodes. Holding it prevents its eviction.
    pub(crate) marker: OnceLock<Arc<Object>>,
}

impl Flush {
    fn covers(&self, object: &Object) -> bool {
        let version = object.version();
        // A value from the backing store may have a higher epoch, from a proxy whose clock was
        // ahead.
        let is_inherited = !self.is_recovered && version.epoch != self.version.epoch;
        (version < self.version || is_inherited) && self.scope.contains(object.key())
    }

    /// Returns the key of the object that records this flush.
    pub(crate) fn marker_key(&self) -> Bytes {
        InternalKey::Flush(self.scope.clone(), self.version).encode()
    }
}

/// The flushes in progress. They change only under the ring lock, because the ring's counts depend
/// on them.
#[derive(Debug, Default)]
pub(super) struct Flushes {
    /// True if the list is not empty. Lets reads skip the lock in the common case.
    has_any: AtomicBool,
    all: RwLock<Vec<Arc<Flush>>>,
}

impl Flushes {
    /// Returns whether a flush has removed the value of `object`.
    pub(super) fn cover(&self, object: &Object) -> bool {
        self.has_any.load(SeqCst) && self.all().iter().any(|flush| flush.covers(object))
    }

    /// Returns whether clients see `object`: it is neither internal nor flushed.
    pub(super) fn show(&self, object: &Object) -> bool {
        !object.is_internal() && !self.cover(object)
    }

    pub(super) fn all(&self) -> RwLockReadGuard<'_, Vec<Arc<Flush>>> {
        self.all.read()
    }

    pub(super) fn change(&self, change: impl FnOnce(&mut Vec<Arc<Flush>>)) {
        let mut all = self.all.write();
        change(&mut all);
        self.has_any.store(!all.is_empty(), SeqCst);
    }
}
