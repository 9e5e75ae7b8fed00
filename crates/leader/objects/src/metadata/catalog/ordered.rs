//! Indexes the keys under listed prefixes in byte order.
//!
//! A prefix is indexed from its first listing until the leader's term ends, so changes to other
//! keys cost almost nothing. The index maps keys to ring slots, and holds no object: eviction
//! counts references. It has every live key of its prefixes, and may lack expired and flushed ones.

use std::{collections::BTreeMap, mem, sync::Arc};

use infinicache_keys::{database::Database, internal_key::FlushScope};

use crate::object::Object;

/// The maximum number of indexed prefixes in a database. Every change is compared with each, so
/// beyond that the whole database is indexed.
const MAX_PREFIXES: usize = 64;

/// The maximum length of an indexed prefix in bytes.
const MAX_PREFIX_LEN: usize = 256;

/// The slot of each key, without its database prefix.
pub(super) type SlotsByKey = BTreeMap<Box<[u8]>, u32>;

/// The ordered keys of each database that has been listed.
#[derive(Debug, Default)]
pub(super) struct OrderedKeys(BTreeMap<Database, DatabaseIndex>);

#[derive(Debug, Default)]
struct DatabaseIndex {
    prefixes: Vec<IndexedPrefix>,
    slots: SlotsByKey,
}

#[derive(Debug)]
struct IndexedPrefix {
    prefix: Box<[u8]>,
    /// The next slot to search for keys that existed before the prefix was added. `None` once all
    /// have been found.
    next_slot: Option<usize>,
}

impl OrderedKeys {
    /// Records that the newest object of its key is in `slot`.
    pub(super) fn set(&mut self, object: &Object, slot: u32) {
        let Some((slots, key)) = self.slots_for(object) else {
            return;
        };
        match slots.get_mut(key) {
            Some(known) => *known = slot,
            None => _ = slots.insert(key.into(), slot),
        }
    }

    /// Records that `object` has left `slot`. Its key stays if it has a newer object.
    pub(super) fn remove(&mut self, object: &Object, slot: u32) {
        if let Some((slots, key)) = self.slots_for(object)
            && slots.get(key) == Some(&slot)
        {
            slots.remove(key);
        }
    }

    fn slots_for<'a>(&mut self, object: &'a Object) -> Option<(&mut SlotsByKey, &'a [u8])> {
        if self.0.is_empty() || object.is_internal() {
            return None;
        }
        let index = self.0.get_mut(&Database::of(object.key()))?;
        let key = Database::key(object.key());
        let is_indexed = index.prefixes.iter().any(|it| key.starts_with(&it.prefix));
        is_indexed.then_some((&mut index.slots, key))
    }

    /// Removes the keys of the databases that are wholly in `scope`, and returns them. Dropping
    /// them takes time.
    pub(super) fn flush(&mut self, scope: &FlushScope) -> Vec<SlotsByKey> {
        let is_flushed =
            |it: Database| scope.prefix.is_empty() && scope.database.is_none_or(|own| own == it);
        let flushed = self.0.iter_mut().filter(|(it, _)| is_flushed(**it));
        flushed.map(|(_, it)| mem::take(&mut it.slots)).collect()
    }

    /// Returns the keys of `database` if they include all that start with `prefix`. Otherwise
    /// searches `count` more of the ring's `objects` for those.
    pub(super) fn prepare(
        &mut self,
        database: Database,
        prefix: &[u8],
        objects: &[Option<Arc<Object>>],
        count: usize,
    ) -> Option<&mut SlotsByKey> {
        let index = self.0.entry(database).or_default();
        let at = index.position_for(prefix);
        let IndexedPrefix { prefix, next_slot } = &mut index.prefixes[at];
        let Some(from) = *next_slot else {
            return Some(&mut index.slots);
        };
        let to = objects.len().min(from + count);
        for (slot, object) in (from..).zip(&objects[from..to]) {
            let Some(object) = object else { continue };
            let key = Database::key(object.key());
            if key.starts_with(prefix)
                && Database::of(object.key()) == database
                && !object.is_internal()
            {
                let known = index.slots.entry(key.into()).or_insert(slot as u32);
                // While a value is being replaced, both objects are in the ring.
                let other = objects[*known as usize].as_ref();
                if other.is_none_or(|it| it.version() < object.version()) {
                    *known = slot as u32;
                }
            }
        }
        *next_slot = (to < objects.len()).then_some(to);
        if next_slot.is_none() {
            let complete = prefix.clone();
            let is_within = |it: &[u8]| it.len() > complete.len() && it.starts_with(&complete);
            index.prefixes.retain(|it| !is_within(&it.prefix));
        }
        None
    }
}

impl DatabaseIndex {
    /// Returns the position of the most complete indexed prefix that covers `prefix`. If there is
    /// none, adds its first path segment.
    fn position_for(&mut self, prefix: &[u8]) -> usize {
        let all = self.prefixes.iter().enumerate();
        let covering = all.filter(|(_, it)| prefix.starts_with(&it.prefix));
        if let Some((at, _)) = covering.max_by_key(|(_, it)| it.next_slot.unwrap_or(usize::MAX)) {
            return at;
        }
        let segment = prefix.split_inclusive(|it| *it == b'/').next();
        let segment = segment.filter(|_| self.prefixes.len() < MAX_PREFIXES);
        let segment = segment.unwrap_or_default();
        self.prefixes.push(IndexedPrefix {
            prefix: segment[..segment.len().min(MAX_PREFIX_LEN)].into(),
            next_slot: Some(0),
        });
        self.prefixes.len() - 1
    }
}
