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

use crate::{loss::Loss, object::Object};

/// The default of `--protect-recent`.
pub(crate) const PROTECT_RECENT: Duration = Duration::from_secs(600);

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

/// Returns the rank of bytes that an origin has too.
fn loss_of_copy(is_pinned: bool) -> Loss {
    if is_pinned {
        Loss::Pinned
    } else {
        Loss::Refetchable
    }
}

impl Retention {
    /// Returns the rank of `object` if it had no backup and no value listed it. Unlike the whole rank, that changes only
    /// when the catalog queues the object again. This is where a reason to keep an object takes effect.
    pub(crate) fn base_loss(&self, object: &Object) -> Loss {
        if let Some(extent) = object.as_extent()
            && object.is_copy()
        {
            // Not by its own key, which is outdated after a rename.
            let mut owners = extent.owners().into_iter();
            loss_of_copy(owners.any(|owner| owner.may_pin() && self.is_pinned(&owner.key)))
        } else if object.origin_record().is_some() {
            loss_of_copy(self.is_pinned(object.key()))
        } else {
            self.loss_of_key(object.object_key())
        }
    }

    /// Returns the rank that an object with `key` and bytes of its own has without a backup.
    pub fn loss_of_key(&self, key: ObjectKey<'_>) -> Loss {
        let has_prefix = |prefix: &Prefix| prefix.strip(Database::key(key.bytes)).is_some();
        let is_of_mirror = Database::of(key.bytes) == Database::MIRRORS;
        match key.role {
            Role::Journal(_) if !fail_point("journal_is_kept") => Loss::Unflushed,
            // The leader writes it again. With a higher rank, it would keep a preempted node from exiting.
            Role::PinList => Loss::Pinned,
            Role::Staged => Loss::Refetchable,
            role if role == Role::Page || is_of_mirror => loss_of_copy(self.is_pinned(key.bytes)),
            _ if self.never.iter().any(has_prefix) => Loss::NeverEvicted,
            _ => Loss::OnlyCopy,
        }
    }

    /// Returns whether every object has the same rank under `other`, so that no object has to be visited.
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

/// The keys of the pins that the leader could not fetch again now.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct UnrestorablePins {
    /// Those that need a user's token.
    pub need_token: Pinned,
    /// Those whose origin fails.
    pub origin_fails: Pinned,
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

    /// Returns whether it has the key of `object`, or that of an object whose bytes `object` holds.
    pub(crate) fn includes(&self, object: &Object) -> bool {
        match object.as_extent() {
            Some(extent) => extent.owners().iter().any(|owner| self.covers(&owner.key)),
            None => self.covers(object.key()),
        }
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
