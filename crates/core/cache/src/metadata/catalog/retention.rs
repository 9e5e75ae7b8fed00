//! Says which objects must stay, and which can be fetched again.

use std::{
    collections::{BTreeMap, BTreeSet},
    ops::Bound::{Included, Unbounded},
    time::Duration,
};

use bytes::Bytes;
use infinicache_host::fail_point;
use infinicache_wire::hidden_database::PINS_KEY;

use super::object::Object;
use crate::keys::{database::Database, page_key::is_page, tenant::Prefix};

/// The default of `--protect-recent`.
pub(crate) const PROTECT_RECENT: Duration = Duration::from_secs(600);

/// What the eviction of an object costs.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) enum Worth {
    /// Another fetch from its source.
    Refetchable,
    /// The value, unless it has a backup.
    #[default]
    Value,
    /// It is unflushed, is pinned or has `evict=never`, so it is not evicted.
    Kept,
}

/// The settings that protect objects from eviction.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Retention {
    /// How long a value without another copy is protected from those that have one.
    pub(crate) recent: Duration,
    /// The prefixes with `evict=never`. They apply in all databases.
    pub(crate) never: BTreeSet<Prefix>,
    /// `None` until the leader has read the list of pins.
    pub(crate) pinned: Option<Pinned>,
}

/// The prefixes of the keys whose pages are pinned.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Pinned(BTreeMap<Database, BTreeSet<Bytes>>);

impl Default for Retention {
    fn default() -> Self {
        Self {
            recent: PROTECT_RECENT,
            never: BTreeSet::new(),
            pinned: None,
        }
    }
}

impl Retention {
    pub(crate) fn worth(&self, object: &Object) -> Worth {
        if object.is_in_backlog() && !fail_point("backlog_is_kept") {
            Worth::Kept
        } else if let Some(extent) = object.as_extent()
            && (object.has_origin_bytes() || extent.is_staged())
        {
            // Not by its own key, which is outdated after a rename.
            let mut owners = extent.owners().into_iter();
            if owners.any(|owner| owner.may_pin() && self.is_pinned(&owner.key)) {
                Worth::Kept
            } else {
                Worth::Refetchable
            }
        } else {
            self.worth_of_key(object.key(), object.origin_record().is_some())
        }
    }

    /// Returns the worth of an object with the stored `key`.
    pub(crate) fn worth_of_key(&self, key: &[u8], is_origin_head: bool) -> Worth {
        let (database, name) = (Database::of(key), Database::key(key));
        if is_origin_head || is_page(key) {
            return if self.is_pinned(key) {
                Worth::Kept
            } else {
                Worth::Refetchable
            };
        }
        let has_prefix = |it: &Prefix| name.starts_with(it.as_str().as_bytes());
        if Database::is_staged(key) {
            Worth::Refetchable
        } else if is_pin_list(key)
            || database != Database::MIRRORS && self.never.iter().any(has_prefix)
        {
            Worth::Kept
        } else {
            Worth::Value
        }
    }

    /// Returns whether the stored `key` is that of a pinned object, or of one of its pages.
    pub(crate) fn is_pinned(&self, key: &[u8]) -> bool {
        self.pinned.as_ref().is_some_and(|it| it.covers(key))
    }
}

impl Pinned {
    /// Adds the keys of `database` that start with `prefix`.
    pub fn add(&mut self, database: Database, prefix: Bytes) {
        let prefixes = self.0.entry(database).or_default();
        if has_prefix_of(prefixes, &prefix) {
            return;
        }
        // No prefix may start with another, or the lookup would miss the shorter one.
        let longer = prefixes.range(prefix.clone()..);
        let longer = Vec::from_iter(longer.take_while(|it| it.starts_with(&prefix)).cloned());
        for covered in longer {
            prefixes.remove(&covered);
        }
        prefixes.insert(prefix);
    }

    pub(super) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    fn covers(&self, stored: &[u8]) -> bool {
        let prefixes = self.0.get(&Database::of(stored));
        prefixes.is_some_and(|it| has_prefix_of(it, Database::key(stored)))
    }
}

/// Returns whether a stored key is that of the list of pins.
pub(crate) fn is_pin_list(key: &[u8]) -> bool {
    Database::of(key) == Database::UPLOADS && Database::key(key) == PINS_KEY.as_bytes()
}

fn has_prefix_of(prefixes: &BTreeSet<Bytes>, key: &[u8]) -> bool {
    let mut before = prefixes.range::<[u8], _>((Unbounded, Included(key)));
    before.next_back().is_some_and(|it| key.starts_with(it))
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    proptest! {
        #[test]
        fn key_is_pinned_if_any_prefix_matches(
            prefixes in prop::collection::vec("[ab]{1,4}", 0..8),
            key in "[ab]{0,6}",
        ) {
            let mut pinned = Pinned::default();
            for prefix in &prefixes {
                pinned.add(Database::default(), prefix.clone().into());
            }
            let expected = prefixes.iter().any(|it| key.starts_with(it));
            prop_assert_eq!(pinned.covers(key.as_bytes()), expected);
            prop_assert!(!pinned.covers(&Database::MIRRORS.encode(key.as_bytes())));
        }
    }
}
