//! The eviction policy for written extents that their origin has.
//!
//! Most checkpoints are never read, and the one that is read is the newest. So the newest extents
//! have their place in the LRU order, and the earlier ones that nobody has read go before everything
//! else, oldest first. Any number of saves thus displaces at most a window's worth of other data.

use std::{
    collections::{BTreeMap, VecDeque},
    sync::{Arc, Weak},
};

use infinicache_objects::{Extent, Objects, Prefix};
use parking_lot::Mutex;

use crate::probation::Arena;

/// The window has this fraction of the pool or quota, like the widest window of pages.
const WINDOW_DIVISOR: u64 = 4;

/// The maximum number of extents in a window. A quarter of 1 TB has 32,000 of 8 MiB.
const MAX_EXTENTS: usize = 1 << 18;

/// The window of each arena.
#[derive(Debug, Default)]
pub(crate) struct RecentWrites(Mutex<BTreeMap<Prefix, Window>>);

#[derive(Debug, Default)]
struct Window {
    extents: VecDeque<NewExtent>,
    bytes: u64,
}

#[derive(Debug)]
struct NewExtent {
    extent: Weak<Extent>,
    bytes: u64,
    /// Its stamp when it entered. A read changes that.
    stamp: u64,
}

impl RecentWrites {
    /// Makes `extent` the newest, and decides about those that leave the window.
    pub(crate) fn enter(&self, objects: &Objects, arena: &Arena, extent: &Arc<Extent>) {
        let Some(object) = objects.stored(extent.key()) else {
            return;
        };
        // So far, only its flush may have read it.
        object.reference_bit().set_unread();
        let mut windows = self.0.lock();
        let window = windows.entry(arena.prefix.clone()).or_default();
        window.bytes += object.stored_size();
        while (window.bytes > arena.capacity / WINDOW_DIVISOR
            || window.extents.len() >= MAX_EXTENTS)
            && let Some(leaving) = window.extents.pop_front()
        {
            window.bytes -= leaving.bytes;
            if let Some(extent) = leaving.extent.upgrade()
                && let Some(unread) = objects.stored(extent.key())
                && unread.reference_bit().stamp() == leaving.stamp
            {
                unread.reference_bit().rank_first();
                objects.catalog().reindex(extent.key());
            }
        }
        window.extents.push_back(NewExtent {
            extent: Arc::downgrade(extent),
            bytes: object.stored_size(),
            stamp: object.reference_bit().stamp(),
        });
    }
}
