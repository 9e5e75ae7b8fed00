//! Says which objects must stay, and which can be fetched again.

use std::{
    collections::{BTreeMap, BTreeSet},
    ops::Bound::{Included, Unbounded},
    time::Duration,
};

use bytes::Bytes;
use infinicache_host::fail_point;
use infinicache_keys::{
    database::Database,
    role::{ObjectKey, Role},
    tenant::Prefix,
};

use crate::object::Object;

/// The default of `--protect-recent`.
pub(crate) const PROTECT_RECENT: Duration = Duration::from_secs(600);

/// What the eviction of an object costs.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Worth {
    /// Another fetch from its source.
    Refetchable,
    /// The value, unless it has a backup.
    #[default]
    Value,
    /// It is in a journal, is pinned or has `evict=never`, so it is not evicted.
    Kept,
}

/// The settings that protect objects from eviction.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Retention {
    /// How long a value without another copy is protected from those that have one.
    pub recent: Duration,
    /// The prefixes with `evict=never`. They apply in all databases.
    pub never: BTreeSet<Prefix>,
    /// `None` until the leader has read the list of pins.
    pub(crate) pinned: Option<Pinned>,
}

/// The prefixes of the keys whose pages are pinned. In the database of the mirrors, their values are pinned too.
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

impl Worth {
    /// Returns the worth of bytes that an origin has too.
    fn of_copy(is_pinned: bool) -> Self {
        if is_pinned {
            Self::Kept
        } else {
            Self::Refetchable
        }
    }
}

impl Retention {
    /// Returns what the eviction of `object` costs. This is where a reason to keep an object takes effect.
    pub fn worth(&self, object: &Object) -> Worth {
        if let Some(extent) = object.as_extent()
            && object.is_copy()
        {
            // Not by its own key, which is outdated after a rename.
            let mut owners = extent.owners().into_iter();
            Worth::of_copy(owners.any(|owner| owner.may_pin() && self.is_pinned(&owner.key)))
        } else if object.origin_record().is_some() {
            Worth::of_copy(self.is_pinned(object.key()))
        } else {
            self.worth_of_key(object.object_key())
        }
    }

    /// Returns whether `object` is in a journal or has `evict=never`, and exists nowhere else.
    pub fn is_irreplaceable(&self, object: &Object) -> bool {
        let is_of_pin =
            object.role() == Role::PinList || Database::of(object.key()) == Database::MIRRORS;
        self.worth(object) == Worth::Kept && !object.has_other_copy() && !is_of_pin
    }

    /// Returns the worth of an object with `key` that has bytes of its own.
    pub(crate) fn worth_of_key(&self, key: ObjectKey<'_>) -> Worth {
        let has_prefix = |prefix: &Prefix| prefix.strip(Database::key(key.bytes)).is_some();
        let is_of_mirror = Database::of(key.bytes) == Database::MIRRORS;
        match key.role {
            Role::Journal(_) if !fail_point("journal_is_kept") => Worth::Kept,
            Role::PinList => Worth::Kept,
            Role::Page => Worth::of_copy(self.is_pinned(key.bytes)),
            Role::Staged => Worth::Refetchable,
            _ if is_of_mirror && self.is_pinned(key.bytes) => Worth::Kept,
            _ if !is_of_mirror && self.never.iter().any(has_prefix) => Worth::Kept,
            _ => Worth::Value,
        }
    }

    /// Returns whether every object has the same worth under `other`, so that no object has to be visited.
    pub(super) fn keeps_same_as(&self, other: &Self) -> bool {
        // Without `..`, so that a new reason cannot be forgotten here.
        let Self {
            recent: _,
            never,
            pinned,
        } = self;
        let no_pins = Pinned::default();
        *never == other.never
            && pinned.as_ref().unwrap_or(&no_pins) == other.pinned.as_ref().unwrap_or(&no_pins)
    }

    /// Returns whether all values that count toward `quota` are kept, so that none can make room for another.
    pub(crate) fn keeps_all_of(&self, quota: &Prefix) -> bool {
        self.never.contains(quota)
    }

    /// Returns whether the stored `key` is that of a pinned object, or of one of its pages.
    pub fn is_pinned(&self, key: &[u8]) -> bool {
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

    fn covers(&self, stored: &[u8]) -> bool {
        let prefixes = self.0.get(&Database::of(stored));
        prefixes.is_some_and(|it| has_prefix_of(it, Database::key(stored)))
    }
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
